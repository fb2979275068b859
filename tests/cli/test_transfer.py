"""dump and load: what goes out comes back, from a directory or over a server."""

from __future__ import annotations

import gzip
import io
import itertools
import json
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import marram
from marram.api.client import ack_levels
from marram.api.client.blocking import _BlockingSource
from marram.cli import load, sink, transfer
from marram.cli.app import run
from marram.cli.imports import rdb as rdb_import
from marram.commands.spec import SYNTAX, CommandError
from marram.foundation.coding.collections import ADD, HASH
from marram.foundation.coding.live import made_by
from marram.foundation.native.elements import op
from marram.foundation.protocol.replies import OK
from marram.server.control import changes, info
from marram.server.node.features.feeds import Feeds
from marram.storage.interchange.dump import dump_lines, read_rows
from marram.storage.interchange.rdb import payload_of
from marram.storage.interchange.rdb_file import pieces_of_file
from tests.cli.running import Cli, piped
from tests.server.serving import Running, serving, wire


@pytest.fixture
def cli(monkeypatch: Any, capfdbinary: Any) -> Cli:
    return Cli(monkeypatch, capfdbinary)


@pytest.fixture
def store(tmp_path: Path) -> Path:
    directory = tmp_path / "d"
    with marram.open(directory) as db:
        db.put_many({b"%05d" % number: b"v" * (number % 50) for number in range(2500)})
        db.put(b"ttl", b"x", ttl=1000)
        db.put(b"\xff", b"\xfe")
        db.hash(b"hash")[b"field"] = b"v"
        db.keyspace(7).put(b"seven", "sieben ☃".encode(), ttl=500)
        db.keyspace(9).put(b"nine", b"9")
    return directory


def address_of(running: Running) -> str:
    return ":".join(map(str, running.address()))


def contents(directory: Path) -> dict[int, list[Any]]:
    with marram.open(directory, create=False) as db:
        found = {}
        for number in range(16):
            with db.keyspace(number).watch(snapshot=True, timeout=0) as events:
                found[number] = [(each.key, each.value, each.deadline_ms) for each in events]
        return found


def test_a_dump_to_a_file_loads_as_an_equal_store(cli, store, tmp_path):
    dumped = tmp_path / "dump.jsonl"
    assert cli.ok("dump", "--dir", store, dumped) == ""
    assert dumped.read_bytes().count(b"\n") == 2505
    assert cli.ok("load", "--dir", tmp_path / "new", dumped) == "OK (2505 records)\n"
    assert contents(tmp_path / "new") == contents(store)


def test_a_dump_piped_between_two_servers_gives_an_equal_store(cli, store, tmp_path):
    with serving(tmp_path / "one") as one, serving(tmp_path / "two") as two:
        first, second = (address_of(running) for running in (one, two))
        done = cli("dump", "--dir", store)
        assert cli.ok("load", "--connect", first, stdin=done.out) == "OK (2505 records)\n"
        again = cli("dump", "--connect", first)
        assert again.out == done.out
        report = cli.ok("load", "--connect", second, "--json", stdin=again.out)
        assert json.loads(report) == {"ok": True, "records": 2505, "expired": 0}
        directory = Path(two.server.directory)
    assert contents(directory) == contents(store)


def test_a_servers_users_are_in_no_dump(cli, tmp_path):
    with serving(tmp_path) as running:
        directory = running.server.directory
        with running.connect() as client:
            client.ask(b"SET", b"k", b"v")
            client.ask(b"ACL", b"SETUSER", b"bob")
    dumped = cli("dump", "--dir", directory)
    assert json.loads(dumped.out) == {"key": "k", "value": "v"}
    assert cli.ok("load", "--dir", tmp_path / "new", stdin=dumped.out) == "OK (1 records)\n"
    other = ("--to", tmp_path / "lsm", "--engine", "lsm")
    assert json.loads(cli.ok("convert", "--dir", directory, *other, "--json"))["keys"] == 1


def test_one_keyspace_can_be_dumped_alone(cli, store, tmp_path):
    (line,) = cli.ok("dump", "--dir", store, "-n", "9").splitlines()
    assert json.loads(line) == {"key": "nine", "value": "9", "keyspace": 9}
    with serving(tmp_path) as running:
        address = address_of(running)
        cli.ok("load", "--connect", address, stdin=cli("dump", "--dir", store).out)
        assert cli.ok("dump", "--connect", address, "-n", "9").splitlines() == [line]
        assert cli.ok("dump", "--connect", address, "-n", "10") == "\n"


@pytest.mark.slow
def test_a_copy_has_the_keyspaces_that_the_server_does_not_list(cli, store, tmp_path, monkeypatch):
    whole = cli("dump", "--dir", store).out
    with serving(tmp_path) as running:
        address = address_of(running)
        cli.ok("load", "--connect", address, stdin=whole)
        monkeypatch.setitem(info._SECTIONS, "Keyspace", (lambda node: {}, True))
        with running.connect() as client:
            assert b"db" not in client.ask(b"INFO", b"keyspace")
        dumped = cli("dump", "--connect", address).out
        cli.ok("import", f"redis://{address}", "--dir", tmp_path / "imported")
        migrated = cli("migrate", f"marram://{address}", "--dir", tmp_path / "migrated")

    def keys(lines: bytes) -> list[tuple[int, str | None]]:
        return [
            (row.get("keyspace", 0), row.get("key")) for row in map(json.loads, lines.splitlines())
        ]

    assert keys(dumped) == keys(cli("dump", "--dir", tmp_path / "imported").out) == keys(whole)
    assert migrated.code == 1
    assert "2 in another keyspace" in migrated.error


def test_a_dump_waits_for_a_write_that_is_not_committed_yet(cli, tmp_path, monkeypatch):
    with serving(tmp_path) as running, running.connect() as client:
        levels, answer = running.server.node.replication.levels, Feeds._answer
        answers = itertools.count(1)

        def commit_after_some_empty_answers(*arguments: Any) -> None:
            answer(*arguments)
            if next(answers) == 3:
                levels.release()

        monkeypatch.setattr(ack_levels, "_WAIT_MS", 1)  # how long the server waits with an answer
        assert client.ask(b"SET", b"old", b"v") == OK
        monkeypatch.setattr(Feeds, "_answer", commit_after_some_empty_answers)
        running.call(lambda server: levels.hold_after(server.store.last))
        running.in_one_turn([(client, wire(b"SET", b"new", b"v"))])
        lines = cli.ok("dump", "--connect", address_of(running)).splitlines()
    assert [json.loads(line)["key"] for line in lines] == ["new", "old"]


def test_a_dump_of_a_cluster_asks_for_no_other_keyspace(cli, tmp_path):
    with serving(tmp_path, cluster="new", frame_port=0) as running:
        address = address_of(running)
        with marram.connect(f"marram://{address}") as db:
            db.put(b"k", b"v")
        assert json.loads(cli.ok("dump", "--connect", address)) == {"key": "k", "value": "v"}
        assert "1 key copied" in cli.ok("import", f"redis://{address}", "--dir", tmp_path / "copy")


def test_a_dump_whose_feed_ends_early_fails(cli, tmp_path, monkeypatch):
    with serving(tmp_path) as running:
        monkeypatch.setattr(_BlockingSource, "more", lambda self, wait_s, on_quiet: [])
        done = cli("dump", "--connect", address_of(running), tmp_path / "file")
    assert "ended early" in done.error
    assert not (tmp_path / "file").exists()


def rows_beside_a_swap(running: Running) -> list[tuple[int, bytes]]:
    """Return the keys of a dump during which two keyspaces are swapped."""
    with marram.connect(f"marram://{address_of(running)}") as db, running.connect() as client:
        db.put_many({b"%d" % number: b"" for number in range(2500)})
        db.keyspace(15).put(b"other", b"")
        slices = transfer.all_rows(db, None, None)
        first = next(slices)
        assert client.ask(b"SWAPDB", b"0", b"15") == OK
        return [row[:2] for rows in (first, *slices) for row in rows]


@pytest.mark.parametrize("engine", ["memory", "lsm"])
def test_a_dump_of_a_server_is_one_snapshot_of_all_keyspaces(tmp_path, engine):
    with serving(tmp_path, engine=engine) as running:
        *rows, last = rows_beside_a_swap(running)
    assert (rows, last) == (sorted((0, b"%d" % at) for at in range(2500)), (15, b"other"))


def test_a_server_without_such_snapshots_is_dumped_only_at_rest(cli, store, tmp_path, monkeypatch):
    def refuse(context: Any) -> None:
        raise CommandError(SYNTAX)

    monkeypatch.setattr(changes, "_check_may_select", refuse)
    whole = cli("dump", "--dir", store).out
    with serving(tmp_path) as running:
        cli.ok("load", "--connect", address_of(running), stdin=whole)
        assert cli("dump", "--connect", address_of(running)).out == whole
        with pytest.raises(marram.Unsupported, match="--keyspace"):
            rows_beside_a_swap(running)


def test_such_a_server_keeps_the_only_keyspace_that_has_keys(tmp_path, monkeypatch):
    def refuse(context: Any) -> None:
        raise CommandError(SYNTAX)

    def copy_and_swap(*arguments: Any, **options: Any) -> Any:
        yield from copy(*arguments, **options)
        if swaps:
            assert client.ask(*swaps.pop()) == OK

    copy, swaps = transfer._copy, [(b"SWAPDB", b"0", b"3")]
    monkeypatch.setattr(changes, "_check_may_select", refuse)
    monkeypatch.setattr(transfer, "_copy", copy_and_swap)
    with (
        serving(tmp_path) as running,
        marram.connect(f"marram://{address_of(running)}") as db,
        running.connect() as client,
    ):
        db.keyspace(3).put(b"k", b"v")
        with pytest.raises(marram.Unsupported, match="--keyspace"):
            list(transfer.all_rows(db, None, None))


def test_a_user_that_may_not_select_gets_no_other_keyspace(cli, tmp_path):
    with serving(tmp_path) as running, running.connect() as client:
        assert client.ask(*b"ACL SETUSER bob on >pw ~* +@all -select".split()) == OK
        place = ("--connect", f"marram://bob:pw@{address_of(running)}")
        done = cli("dump", *place)
        assert done.code == 1 and "'select'" in done.error
        cli.ok("dump", *place, "-n", 0)


def test_a_dump_with_a_prefix_restores_one_dict_with_its_times_to_live(cli, tmp_path):
    with marram.open(tmp_path / "d") as db:
        db.dict("users").put("ada", {"n": 1}, ttl=1000)
        db.keyspace(2).dict("users")["bob"] = 2
        db.put_many({b"users": b"", b"users0": b""})
    part = cli("dump", "--dir", tmp_path / "d", "--prefix", "users/").out
    assert cli.ok("load", "--dir", tmp_path / "new", stdin=part) == "OK (2 records)\n"
    with marram.open(tmp_path / "new") as db:
        assert db.dict("users")["ada"] == {"n": 1} and 900 < db.dict("users").ttl("ada") <= 1000
    with serving(tmp_path) as running:
        place = ("--connect", address_of(running))
        cli.ok("load", *place, stdin=cli("dump", "--dir", tmp_path / "d").out)
        assert cli("dump", *place, "--prefix", "users/").out == part


def test_no_write_but_the_last_leaves_a_dump_that_loads(monkeypatch):
    pieces = [dump_lines([(0, b"k", b"v} }" * at, 0, 0)] * 9) for at in range(20)]
    writes: list[bytes] = []
    target = SimpleNamespace(
        write=lambda data: writes.append(data) or len(data), flush=lambda: None
    )
    monkeypatch.setattr(transfer, "can_reread", lambda _: False)
    monkeypatch.setattr(transfer, "_PIPE_BYTES", 64)
    monkeypatch.setattr("sys.stdout", SimpleNamespace(buffer=target))
    transfer._write_to_stdout(pieces)
    assert b"".join(writes) == b"".join(pieces) and max(map(len, writes)) <= 64
    for so_far in itertools.accumulate(writes[:-1]):
        # `load` looks at this byte before it writes anything.
        assert not so_far.rstrip().endswith(b"}")
        with pytest.raises(marram.InvalidArgument, match="unfinished"):
            list(read_rows(io.BytesIO(so_far[-1000:].rpartition(b"\n")[2])))


@pytest.mark.parametrize("mode", ["wb", "ab"])
@pytest.mark.parametrize("wrap", [io.BufferedWriter, nullcontext], ids=["buffered", "unbuffered"])
def test_a_redirected_dump_that_fills_the_disk_is_unfinished(tmp_path, monkeypatch, mode, wrap):
    class Full(io.FileIO):
        def write(self, data: Any) -> int:
            if (free := space - path.stat().st_size) <= 0:
                raise OSError("no space left")
            return super().write(data[:free])

    lines = dump_lines([(0, b"k", b'{"a":{}}', 0, 0)] * 4)
    monkeypatch.setattr(transfer, "_PIPE_BYTES", 64)
    for space in range(1, 2 * len(lines)):
        path = tmp_path / str(space)
        with pytest.raises(OSError, match="no space"), Full(path, mode) as raw, wrap(raw) as file:
            monkeypatch.setattr("sys.stdout", SimpleNamespace(buffer=file))
            transfer._write_to_stdout([lines, lines])
        assert path.read_bytes().rstrip()[-1:] not in (b"}", b""), space
        assert (lines * 2).startswith(path.read_bytes()), space


@pytest.mark.parametrize("taken", [0, 3])
def test_a_dump_that_fills_the_disk_keeps_what_others_have_appended(tmp_path, monkeypatch, taken):
    class Full(io.FileIO):
        def write(self, data: Any) -> int:
            if self.tell() < len(b"old\n{") + taken:
                return super().write(data[:taken] or data)
            with path.open("ab") as other:
                other.write(b"new\n")
            raise OSError("no space left")

    path, lines = tmp_path / "log", dump_lines([(0, b"k", b"v", 0, 0)])
    path.write_bytes(b"old\n")
    with pytest.raises(OSError, match="no space"), Full(path, "ab") as file:
        monkeypatch.setattr("sys.stdout", SimpleNamespace(buffer=file))
        transfer._write_to_stdout([lines])
    assert path.read_bytes() == b"old\n" + lines[: 1 + taken] + b"new\n"


@pytest.mark.parametrize("mode", ["wb", "ab"])
@pytest.mark.parametrize("lines", [b"", b'{"key": "k", "value": "v"}\n'])
def test_a_redirected_dump_is_unfinished_before_its_store_opens(tmp_path, monkeypatch, mode, lines):
    def pieces() -> Any:
        assert path.read_bytes() == b"before\n{"
        yield from filter(None, [lines])

    path = tmp_path / "out"
    with open(path, mode) as file:
        file.write(b"before\n")
        monkeypatch.setattr("sys.stdout", SimpleNamespace(buffer=file))
        transfer._write_to_stdout(pieces())
        file.write(b"after\n")
    assert path.read_bytes() == b"before\n%bafter\n" % (lines or b"\n")


@pytest.mark.parametrize("command", ["load", "import"])
def test_a_batch_that_a_server_refuses_in_part_is_reported_as_in_doubt(cli, tmp_path, command):
    rows = [(0, b"%d" % at, made_by(HASH, op(ADD, [b"f", b"v"])), 0, HASH) for at in range(9)]
    data = dump_lines(rows) if command == "load" else b"".join(pieces_of_file([], rows))
    with serving(tmp_path) as running, running.connect() as client:
        assert client.ask(b"ACL", b"SETUSER", b"u", b"on", b">p", b"~[0-5]", b"+@all") == OK
        done = cli(command, "-", "--connect", f"marram://u:p@{address_of(running)}", stdin=data)
        assert client.ask(b"DBSIZE") == 6
    assert done.code == 1 and "NOPERM" in done.error and "some of the next 9" in done.error


@pytest.mark.parametrize("slices", [None, 0, 2])
def test_a_dump_that_has_failed_does_not_load(cli, store, tmp_path, monkeypatch, slices):
    all_rows = transfer.all_rows

    def failing(*arguments: Any) -> Any:
        yield from itertools.islice(all_rows(*arguments), slices)
        raise marram.Corruption("a table is damaged")

    monkeypatch.setattr(transfer, "all_rows", failing)
    dumped = cli("dump", "--dir", tmp_path / "none" if slices is None else store)
    loaded = cli("load", "--dir", tmp_path / "new", stdin=dumped.out)
    assert (dumped.code, loaded.code, "dump is unfinished" in loaded.error) == (1, 1, True)


@pytest.mark.parametrize("source", ["dump", "file", "kept", "server"])
def test_collections_share_the_servers_syncs(cli, tmp_path, source):
    rows = [(0, b"%d" % at, made_by(HASH, op(ADD, [b"f", b"v"])), 0, HASH) for at in range(1000)]
    with serving(tmp_path / "one") as one, serving(tmp_path / "two") as two:
        place = ("--connect", address_of(one))
        if source == "dump":
            cli.ok("load", *place, stdin=dump_lines(rows))
        elif source == "server":
            cli.ok("load", "--connect", address_of(two), stdin=dump_lines(rows))
            cli.ok("import", f"redis://{address_of(two)}", *place)
        else:
            way = "--keep-existing" if source == "kept" else "--replace"
            cli.ok("import", "-", *place, way, stdin=b"".join(pieces_of_file([], rows)))
        with marram.connect(f"marram://{address_of(one)}") as db:
            assert (len(db), dict(db.hash(b"999"))) == (1000, {b"f": b"v"})
            assert db.stats()["sync"]["count"] < 100


def test_the_last_line_of_a_key_counts_whatever_its_type(cli, tmp_path):
    text, fields = (b"v", 0, 0), (made_by(HASH, op(ADD, [b"f", b"v"])), 0, HASH)
    rows = [(0, b"a", *text), (0, b"b", *fields), (0, b"a", *fields), (0, b"b", *text)]
    with serving(tmp_path) as running:
        cli.ok("load", "--connect", address_of(running), stdin=dump_lines(rows))
        assert cli("dump", "--connect", address_of(running)).out == dump_lines(rows[2:])


def test_existing_keys_are_kept_whenever_they_come(cli, tmp_path, monkeypatch):
    fields = made_by(HASH, op(ADD, [b"f", b"v"]))
    rows = [(0, b"a", fields, 0, HASH), (0, b"b", b"", 0, 0), (0, b"c", fields, 0, HASH)]
    rdb = b"".join(pieces_of_file([], rows))
    with serving(tmp_path) as running, marram.connect(f"marram://{address_of(running)}") as db:

        def write_first(*row: Any) -> bytes:
            db.put_many({b"a": b"ours", b"b": b"ours"})
            return payload_of(*row)

        monkeypatch.setattr(sink, "payload_of", write_first)
        out = cli.ok("import", "-", "--keep-existing", "--connect", address_of(running), stdin=rdb)
        assert out.startswith("OK (1 key copied") and "2 kept" in out
        assert (db[b"a"], db[b"b"], db.hash(b"c")[b"f"]) == (b"ours", b"ours", b"v")


@pytest.mark.parametrize("command", ["load", "migrate", "import"])
def test_a_worker_finds_no_job_without_its_value(cli, tmp_path, monkeypatch, command):
    with marram.open(tmp_path / "from") as db:
        for number in range(5):
            db.queue("q").put(number, delay=number * 1000)
        rows = [row for some in transfer.all_rows(db, None, None) for row in some]
    for module in (sink, rdb_import):
        monkeypatch.setattr(module, "BATCH_ROWS", 2)
    written: list[bytes] = []
    monkeypatch.setattr(sink.StoreSink, "apply", lambda _, some: written.extend(r[1] for r in some))
    # Redis keeps its keys in no order.
    data = b"".join(pieces_of_file([], rows[::-1])) if command == "import" else dump_lines(rows)
    source = tmp_path / "from" if command == "migrate" else "-"
    assert cli.ok(command, source, "--dir", tmp_path / "to", stdin=data).startswith("OK (10 ")
    assert [b"/job/" in key for key in written] == [True] * 5 + [False] * 5


def test_the_keyspace_of_a_url_is_used_or_refused(cli, tmp_path):
    row, rdb = b'{"key": "k", "value": "v"}\n', b"".join(pieces_of_file([], [(0, b"r", b"", 0, 0)]))
    cli.ok("put", "m", "v", "--dir", tmp_path / "d")
    with serving(tmp_path) as running:
        url = f"marram://{address_of(running)}/5"
        at = "--connect", url
        for words, data in (
            (("load", *at), row),
            (("load", "--key", "key", "-n", "0", *at), row),
            (("import", "-", *at), rdb),
            (("dump", *at), b""),
            (("dump", "-n", "4", *at), b""),
            (("migrate", url, "--dir", tmp_path / "d"), b""),
        ):
            done = cli(*words, stdin=data)
            assert done.code == 2 and "the URL names" in done.error, words
        cli.ok("load", "--key", "key", *at, stdin=row)
        cli.ok("import", "-", "--db", "0", *at, stdin=rdb)
        cli.ok("migrate", tmp_path / "d", *at)
        dump = cli.ok("dump", "--connect", address_of(running))
        assert dump == cli.ok("dump", "-n", "5", *at) and dump.count('"keyspace": 5') == 3


def test_a_damaged_rdb_file_changes_nothing(cli, tmp_path):
    rows = [(0, b"%d" % at, b"balance=100" * 5, 0, 0) for at in range(2500)]
    whole = b"".join(pieces_of_file([], rows))
    place = ("--dir", tmp_path / "d")
    for data in (whole.replace(b"=100", b"=900", 1), whole[:-20]):
        with piped(data) as path, open(path) as pipe, pytest.MonkeyPatch.context() as patched:
            patched.setattr("sys.stdin", pipe)
            assert run(["import", "-", *map(str, place)]) == 1
        assert "nothing was copied" in cli("import", "-", *place, stdin=data).error
        assert not (tmp_path / "d").exists()
    with piped(whole) as path, open(path) as pipe, pytest.MonkeyPatch.context() as patched:
        patched.setattr("sys.stdin", pipe)
        assert run(["import", "-", *map(str, place)]) == 0
    assert cli("dump", *place).out == dump_lines(sorted(rows))


def test_a_key_with_keydbs_expiring_members_is_reported(cli, tmp_path):
    deadline = b"\xfa\x13keydb-subexpire-key\1m\xfa\x14keydb-subexpire-when\0011"
    file = b"REDIS0009\2\1s\1\1m%b\0\1k\1v\xff%b" % (deadline, bytes(8))
    done = cli("import", "-", "--dir", tmp_path / "d", stdin=file)
    assert done.code == 1 and "1 with KeyDB's expiring members (s)" in done.error
    assert cli.ok("scan", "--dir", tmp_path / "d", "--keys") == "k\n"


def test_only_its_owner_can_read_a_dump(cli, store, tmp_path):
    (tmp_path / "resumed.part").touch(0o644)
    for name in ("new", "resumed"):
        cli.ok("dump", "--dir", store, tmp_path / name)
        assert (tmp_path / name).stat().st_mode & 0o777 == 0o600


def test_a_dump_is_what_its_name_says_or_says_what_it_is(cli, store, tmp_path):
    lines = cli("dump", "--dir", store).out
    cli.ok("dump", "--dir", store, tmp_path / "all.jsonl.GZ")
    assert gzip.decompress((tmp_path / "all.jsonl.GZ").read_bytes()) == lines
    for name in ("all.csv", "all.csv.gz", "all.jsonl.xz"):
        done = cli("dump", "--dir", store, tmp_path / name)
        assert (done.code, done.out) == (0, b"") and "has JSON Lines" in done.error
    assert (tmp_path / "all.csv").read_bytes() == lines


def test_a_dump_replaces_no_file(cli, store, tmp_path):
    (tmp_path / "there").write_text("precious")
    done = cli("dump", "--dir", store, tmp_path / "there")
    assert done.code == 2
    assert "exists" in done.error
    assert (tmp_path / "there").read_text() == "precious"


def test_a_partial_dump_never_has_the_final_name(cli, store, tmp_path, monkeypatch):
    (tmp_path / "file.part").write_text("left by a crash")

    def fail(row: Any) -> bytes:
        assert not (tmp_path / "file").exists()
        raise OSError(28, "No space left on device")

    with monkeypatch.context() as patched:
        patched.setattr(transfer, "dump_lines", fail)
        done = cli("dump", "--dir", store, tmp_path / "file")
    assert done.code == 1
    assert done.error == "Error: No space left on device"
    assert list(tmp_path.iterdir()) == [store]
    cli.ok("dump", "--dir", store, tmp_path / "file")
    assert set(tmp_path.iterdir()) == {store, tmp_path / "file"}


def test_load_overwrites_its_keys_keeps_others_and_skips_expired_records(cli, tmp_path):
    directory = tmp_path / "d"
    with marram.open(directory) as db:
        db.put_many({b"a": b"old", b"b": b"stays"})
    lines = b'{"key":"a","value":"new"}\n\n{"key":"c","value":"x","deadline_ms":1000}\n'
    assert cli.ok("load", "--dir", directory, stdin=lines) == "OK (1 records, 1 expired)\n"
    with marram.open(directory) as db:
        assert dict(db) == {b"a": b"new", b"b": b"stays"}


@pytest.mark.parametrize("where", ["directory", "server"])
def test_a_bad_line_stops_before_its_batch(cli, tmp_path, monkeypatch, where):
    monkeypatch.setattr(sink, "BATCH_ROWS", 10)
    good = [b'{"key":"%03d","value":"v"}' % number for number in range(35)]
    lines = b"\n".join([*good, b'{"key":"x"}', b'{"key":"y","value":"z"}'])
    with serving(tmp_path) as running:
        place = (
            ("--dir", tmp_path / "e")
            if where == "directory"
            else ("--connect", address_of(running))
        )
        done = cli("load", *place, stdin=lines)
        assert done.code == 1
        assert done.error == (
            "Error: line 36: give either 'value' or 'value_base64'; lines 1 to 30 were loaded"
        )
        assert len(cli.ok("scan", *place, "--keys").splitlines()) == 30
        done = cli("load", *place, stdin=b"[]\n")
        assert done.error.startswith("Error: line 1: a record is a JSON object; nothing was loaded")


def test_a_batch_is_one_commit(cli, tmp_path, monkeypatch):
    monkeypatch.setattr(sink, "BATCH_ROWS", 10)
    lines = b"".join(b'{"key":"%03d","value":"v"}\n' % number for number in range(35))
    lines += b'{"key":"k","value":"v","keyspace":1}\n'
    cli.ok("load", "--dir", tmp_path / "d", stdin=lines)
    figures = json.loads(cli.ok("stats", "--dir", tmp_path / "d", "--json"))
    assert figures["position"]["sequence"] == 5


def test_a_collection_may_be_longer_than_each_of_its_elements(tmp_path):
    with marram.open(tmp_path / "d", max_value_bytes=100) as db:
        db.hash(b"hash").update({b"%d" % number: b"v" * 90 for number in range(9)})
        lines = b"".join(map(dump_lines, transfer.all_rows(db, None, None)))
        db.clear()
        report = load._Report()
        load._write_dump(read_rows(io.BytesIO(lines)), sink.StoreSink(db), report)
        assert (report.loaded, report.expired) == (1, 0)
        assert len(db.hash(b"hash")) == 9


def test_a_key_that_is_too_long_is_refused_with_its_line(cli, tmp_path):
    line = json.dumps({"key": "k" * 70_000, "value": ""}).encode()
    done = cli("load", "--dir", tmp_path / "d", stdin=b'{"key":"a","value":""}\n' + line)
    assert done.code == 1
    assert "line 2: the key or the value is too long; nothing was loaded" in done.error

"""--backup-to, --restore-from and --replica-of with a URL, on servers in this process.

The bucket is a directory, or an object store in this process. tests/system/bucket has a real one.
"""

from __future__ import annotations

import json
import logging
import os
import re
import threading
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import marram
from marram.errors import InvalidArgument, NotAStore
from marram.foundation.env import posix_env
from marram.foundation.protocol.replies import OK
from marram.server.app import StartFailed
from marram.server.config import ServerConfig
from marram.server.empty_start import restore_if_empty
from marram.storage.bucket import archive, continuous
from marram.storage.bucket.archive import Archive
from marram.storage.bucket.continuous import ContinuousBackup
from marram.storage.bucket.uploader import upload_once
from marram.storage.tools.folder import stores_in
from tests.cli.running import Cli
from tests.polling import until
from tests.server.serving import DEADLINE_S, Running, config_for, serving
from tests.storage.bucket.folders import extend, periodic_backups
from tests.storage.bucket.unreliable import Unreliable

pytestmark = pytest.mark.slow

URL = "file:///no/such/bucket"


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    """Upload and poll every 20 ms, which no option can ask for."""
    start = ContinuousBackup.__init__
    monkeypatch.setattr(
        ContinuousBackup,
        "__init__",
        lambda self, store, where, _, *rest, **more: start(self, store, where, 0.02, *rest, **more),
    )
    monkeypatch.setattr(continuous, "START_WAIT_S", DEADLINE_S)
    monkeypatch.setattr(continuous, "_WATCH_S", 0.05)
    monkeypatch.setattr("marram.server.replication.bucket_link._POLL_S", 0.02)


@pytest.fixture
def objects(monkeypatch: pytest.MonkeyPatch) -> Unreliable:
    """The objects at every URL."""
    made = Unreliable()
    monkeypatch.setattr(archive, "open_objects", lambda env, url: made)
    return made


def ask(running: Running, *words: bytes) -> Any:
    with running.connect() as client:
        return client.ask(*words)


def figures(running: Running) -> dict[str, Any]:
    return running.call(lambda server: server.figures())


def reasons(running: Running) -> set[str]:
    return set(re.findall(r"problem\d+_reason:(\w+)", ask(running, b"INFO", b"problems").decode()))


def wait_uploaded(running: Running) -> None:
    last = running.server.store.last
    until(lambda: figures(running)["backup"]["last_sequence"] >= last)


def test_a_server_without_a_disk_goes_on_and_the_replaced_one_serves_nothing(
    tmp_path: Path,
) -> None:
    (tmp_path / "bucket").mkdir()
    home = {"backup_to": f"file://{tmp_path}/bucket/", "restore_from": str(tmp_path / "bucket")}
    with serving(tmp_path / "first", engine="lsm", **home) as first:
        ask(first, b"SET", b"a", b"1")  # uploaded by the stop at the latest
    with serving(tmp_path / "old", **home) as old:
        assert ask(old, b"GET", b"a") == b"1" and old.server.store.engine.name == "lsm"
        ask(old, b"SET", b"b", b"2")
        wait_uploaded(old)
        with serving(tmp_path / "new", **home) as new:
            assert ask(new, b"MGET", b"a", b"b") == [b"1", b"2"]
            until(lambda: "this server was replaced" in str(ask(old, b"SET", b"b", b"lost")))
            assert "MASTERDOWN this server was replaced" in str(ask(old, b"GET", b"a"))
            assert figures(old)["backup"]["replaced"] and reasons(old) == {"replaced"}
            assert "was replaced" in old.call(lambda server: server.why_not_ready())
    with serving(tmp_path / "old", **home) as again:
        assert "READONLY this server was replaced" in str(ask(again, b"SET", b"c", b"3"))
        assert "empty directory" in str(ask(again, b"GET", b"a"))
        assert "was replaced" in again.call(lambda server: server.why_not_ready(for_reads=True))
        # The refusal of reads must not make the backup forget that it was replaced.
        assert again.server.node.upkeep.backups.continuous._is_leading()
    with serving(tmp_path / "old", backup_to=home["backup_to"]) as not_at_home:
        assert reasons(not_at_home) == {"backup_fails"}
        assert ask(not_at_home, b"INCR", b"n") == 1 and figures(not_at_home)["backup"]["replaced"]
    with serving(tmp_path / "laptop", restore_from=home["backup_to"]) as laptop:
        assert ask(laptop, b"MGET", b"b", b"n") == [b"2", None]


def test_an_idle_server_notices_that_it_was_replaced(tmp_path: Path) -> None:
    (tmp_path / "bucket").mkdir()
    home = {"backup_to": str(tmp_path / "bucket"), "restore_from": str(tmp_path / "bucket")}
    with serving(tmp_path / "old", **home) as old, serving(tmp_path / "new", **home):
        until(lambda: ask(old, b"GET", b"a") is not None)
        assert "READONLY this server was replaced" in str(ask(old, b"SET", b"a", b"lost"))


def test_a_start_that_fails_does_not_take_the_bucket_over(tmp_path: Path) -> None:
    (tmp_path / "bucket").mkdir()
    home = {"backup_to": str(tmp_path / "bucket"), "restore_from": str(tmp_path / "bucket")}
    with serving(tmp_path / "running", **home) as running:
        taken = int(running.server.addresses["resp"].rpartition(":")[2])
        (tmp_path / "invalid").write_text("user ann on +nosuchcommand\n")
        for mistake, why in [
            ({"resp_port": taken}, "cannot listen"),
            ({"users_file": str(tmp_path / "missing")}, "users_file"),
            ({"users_file": str(tmp_path / "invalid")}, "invalid:1"),
        ]:
            with (
                pytest.raises((InvalidArgument, StartFailed), match=why),
                serving(tmp_path / "second", **home, **mistake),
            ):
                pass
        newest = Archive.open(posix_env(), home["backup_to"]).end()
        assert newest is not None and newest.epoch == running.server.store.epoch


def test_clients_are_served_while_the_bucket_hangs_or_fails(
    tmp_path: Path, objects: Unreliable
) -> None:
    hangs, goes_on = threading.Event(), threading.Event()

    def hang(operation: str, name: str) -> str:
        hangs.set()
        assert goes_on.wait(DEADLINE_S)
        return "lost"

    with serving(tmp_path / "a", backup_to=URL) as running:
        objects.fault = hang
        assert ask(running, b"INCR", b"n") == 1 and hangs.wait(DEADLINE_S)
        complete_ms = figures(running)["backup"]["last_ms"]
        assert ask(running, b"INCR", b"n") == 2
        goes_on.set()
        until(lambda: "does not answer" in figures(running)["backup"]["last_error"])
        assert figures(running)["backup"]["last_ms"] == complete_ms
        with (
            pytest.raises(OSError, match="does not answer"),
            serving(tmp_path / "b", restore_from=URL),
        ):
            pass
        assert not (tmp_path / "b").exists()
        objects.fault = lambda *_: None
        until(lambda: not figures(running)["backup"]["last_error"])
    with serving(tmp_path / "b", restore_from=URL) as restored:
        assert ask(restored, b"GET", b"n") == b"2"


def test_a_stop_does_not_wait_for_a_hanging_bucket(tmp_path: Path, objects: Unreliable) -> None:
    goes_on = threading.Event()
    with serving(tmp_path, backup_to=URL, shutdown_timeout_s=0.05) as running:
        objects.fault = lambda *_: goes_on.wait(2 * DEADLINE_S) and "refused"
        ask(running, b"SET", b"a", b"1")
    assert running.server.store.closed is not None and running.server.has_failed
    goes_on.set()


@pytest.mark.parametrize("hung", ["backup_to", "backup_dir", "backup_dir beside a bucket"])
def test_a_server_starts_and_stops_while_the_mount_of_its_backups_hangs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, hung: str
) -> None:
    mount, goes_on, has_waited = str(tmp_path / "mount"), threading.Event(), []

    def hanging(call: Any) -> Any:
        def hang(path: Any = ".", *rest: Any, **more: Any) -> Any:
            if str(path).startswith(mount) and not goes_on.wait(DEADLINE_S):
                has_waited.append(path)
                goes_on.set()
            return call(path, *rest, **more)

        return hang

    (tmp_path / "bucket").mkdir()
    marram.open(tmp_path / "data").close()
    for name in ("stat", "lstat", "access", "open", "listdir", "mkdir"):
        monkeypatch.setattr(os, name, hanging(getattr(os, name)))
    monkeypatch.setattr(continuous, "START_WAIT_S", 0.01)
    options = {hung.partition(" ")[0]: mount, "backup_every": "1h", "shutdown_timeout_s": 0.05}
    if "bucket" in hung:
        options["backup_to"] = str(tmp_path / "bucket")
    try:
        with serving(tmp_path, **options) as running:
            running.call(lambda server: server.node.upkeep.backups.tick())
            assert ask(running, b"INCR", b"n") == 1
    finally:
        goes_on.set()
    assert not has_waited and running.server.store.closed is not None


def test_only_the_real_paths_decide_whether_a_bucket_overlaps_the_store(tmp_path: Path) -> None:
    (tmp_path / "bucket").mkdir()
    (tmp_path / "link").symlink_to(tmp_path / "bucket")
    with (
        pytest.raises(InvalidArgument, match="share a folder"),
        serving(tmp_path / "bucket", backup_to=str(tmp_path / "link")),
    ):
        pass
    assert os.listdir(tmp_path / "bucket") == ["data"]
    (tmp_path / "bucket/away").symlink_to(tmp_path / "elsewhere")
    ServerConfig(dir=str(tmp_path / "bucket/away"), backup_to=str(tmp_path / "bucket"))


def test_a_named_backup_does_not_go_into_the_bucket_through_a_link(tmp_path: Path) -> None:
    (tmp_path / "bucket").mkdir()
    (tmp_path / "link").symlink_to(tmp_path / "bucket")
    for folder in ("link", "link", "elsewhere"):
        places = {"backup_to": str(tmp_path / "bucket"), "backup_dir": str(tmp_path / folder)}
        with serving(tmp_path, **places) as running:
            ask(running, b"INCR", b"n")
            until((tmp_path / "bucket/probe").exists)
            reply = ask(running, b"BACKUP", b"named")
            assert ("share a folder" in str(reply)) == (folder == "link")
    assert not (tmp_path / "bucket/named").exists()
    assert (tmp_path / "elsewhere/named/version").exists()


@pytest.mark.parametrize("returns", [True, False])
def test_a_stop_keeps_trying_an_unavailable_bucket_until_its_timeout(
    tmp_path: Path, objects: Unreliable, returns: bool
) -> None:
    timeout_s, outage = DEADLINE_S if returns else 0.05, iter(["down"] * 3)
    with serving(tmp_path / "a", backup_to=URL, shutdown_timeout_s=timeout_s) as running:
        backup = running.server.node.upkeep.backups.continuous
        is_stopping = backup._closing.is_set
        objects.fault = lambda *_: next(outage, None) if returns and is_stopping() else "down"
        ask(running, b"SET", b"a", b"1")
    assert running.server.has_failed != returns and backup._task.join(DEADLINE_S)
    objects.fault = lambda *_: None
    with serving(tmp_path / "b", restore_from=URL) as restored:
        assert ask(restored, b"GET", b"a") == (b"1" if returns else None)


def test_a_close_without_a_timeout_gives_up_on_an_unavailable_bucket(
    tmp_path: Path, objects: Unreliable
) -> None:
    db = marram.open(tmp_path, backup_to=URL)
    objects.fault = lambda *_: "down"
    with pytest.raises(marram.BackupFailed, match="is down"):
        db.close()


def test_a_replicas_stop_does_not_wait_for_its_request(
    tmp_path: Path, objects: Unreliable, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(continuous, "START_WAIT_S", 0)
    hangs, goes_on = threading.Event(), threading.Event()
    objects.fault = lambda *_: hangs.set() or (goes_on.wait(DEADLINE_S) and "down")
    with marram.open(tmp_path) as db:
        place = Archive.open(posix_env(), URL)
        backup = ContinuousBackup(db._store, place, 1, 0, lambda: continuous.Standing.REPLICA)
        backup.start()
        assert hangs.wait(DEADLINE_S) and backup.begin_close() and not backup.close(0)
        goes_on.set()
        assert backup._task.join(DEADLINE_S)


def test_the_retention_is_recorded_without_waiting_for_the_upkeep(
    tmp_path: Path, objects: Unreliable, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(continuous.Upkeep, "is_due", lambda *_: False)
    with marram.open(tmp_path, backup_to=URL, backup_keep_days=30):
        assert objects.names("keep") == ["keep/2592000"]


def test_a_stop_uploads_the_rest_although_no_thread_can_be_started(
    tmp_path: Path, objects: Unreliable, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(thread: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    with monkeypatch.context() as patched, serving(tmp_path / "a", backup_to=URL) as running:
        ask(running, b"SET", b"a", b"1")
        patched.setattr(threading.Thread, "start", refuse)
    assert running.server.store.closed is not None and not running.server.has_failed
    with serving(tmp_path / "b", restore_from=URL) as restored:
        assert ask(restored, b"GET", b"a") == b"1"


@pytest.mark.parametrize("trouble", ["none", "is emptied", "refuses writes", "cannot be checked"])
def test_a_stop_succeeds_only_if_the_bucket_is_seen_to_have_all_writes(
    tmp_path: Path, objects: Unreliable, trouble: str, caplog: pytest.LogCaptureFixture
) -> None:
    with serving(tmp_path / "a", backup_to=URL) as running:
        ask(running, b"SET", b"a", b"1")
        wait_uploaded(running)
        if trouble == "is emptied":
            objects.objects.clear()
        elif trouble == "refuses writes":
            objects.fault = lambda operation, _: "refused" if operation == "create" else None
            ask(running, b"SET", b"a", b"2")
        elif trouble == "cannot be checked":
            objects.fault = lambda *_: "refused"
    has_failed = trouble in ("refuses writes", "cannot be checked")
    assert running.server.has_failed == has_failed == ("may lack the newest writes" in caplog.text)
    objects.fault = lambda *_: None
    with serving(tmp_path / "b", restore_from=URL) as restored:
        assert ask(restored, b"GET", b"a") == b"1"


def test_a_permanent_error_of_the_bucket_fails_the_start(
    tmp_path: Path, objects: Unreliable
) -> None:
    (tmp_path / "key").write_text("ab" * 32 + "\n")
    (tmp_path / "short").write_text("abab\n")
    with pytest.raises(NotAStore, match="has no backups"), serving(tmp_path / "r", replica_of=URL):
        pass
    with serving(tmp_path / "a", backup_to=URL):
        pass
    for name, key, why in [
        ("b", "", "another store"),
        ("a", "key", "not encrypted"),
        ("a", "short", "64 hex"),
        ("a", "missing", "cannot read"),
    ]:
        options = {"backup_to": URL, "backup_key_file": key and str(tmp_path / key)}
        before = set(threading.enumerate())
        with pytest.raises(InvalidArgument, match=why), serving(tmp_path / name, **options):
            pass
        assert "marram-commit" not in {each.name for each in set(threading.enumerate()) - before}
    for options, why in [
        ({"backup_to": "/b/c", "backup_dir": "/b"}, "share a folder"),
        ({"backup_to": "data/backups"}, "share a folder"),
        ({"backup_key_file": "key", "backup_dir": "/b"}, "needs backup_to"),
        ({"restore_from": "http://b/c"}, "restore_from: .* not a valid URL for backups"),
    ]:
        with pytest.raises(InvalidArgument, match=why):
            ServerConfig(**options)


def test_a_server_below_the_working_directory_may_only_read_a_bucket() -> None:
    assert ServerConfig(dir="data", restore_from="/b").restore_from == "/b"
    assert ServerConfig(dir="data", replica_of=URL).replica_of == URL


def test_a_replica_follows_the_bucket_and_can_be_promoted(
    tmp_path: Path, objects: Unreliable
) -> None:
    with serving(tmp_path / "primary", backup_to=URL) as primary:
        with serving(tmp_path / "replica", replica_of=URL) as replica:  # of an empty store
            assert "READONLY" in str(ask(replica, b"SET", b"a", b"2"))
            ask(primary, b"SET", b"a", b"2")
            until(lambda: ask(replica, b"GET", b"a") == b"2")
            assert ask(replica, b"ROLE")[:4] == [b"slave", URL.encode(), 0, b"connected"]
        ask(primary, b"SET", b"a", b"3")
        with serving(tmp_path / "replica", backup_to=URL) as replica:  # it keeps its role
            until(lambda: ask(replica, b"GET", b"a") == b"3")
            ask(replica, b"REPLICAOF", b"NO", b"ONE")
            ask(replica, b"SET", b"a", b"4")
    with serving(tmp_path / "restored", restore_from=URL) as restored:
        assert ask(restored, b"GET", b"a") == b"4"
    assert len(Archive.open(posix_env(), URL).series()[0]) == 1


def test_a_promotion_first_reads_what_the_bucket_has(tmp_path: Path) -> None:
    (tmp_path / "bucket").mkdir()
    url = f"file://{tmp_path}/bucket"
    with marram.open(tmp_path / "primary") as db:
        db.backup(url)
        with serving(tmp_path / "replica", replica_of=url, backup_every=3600) as replica:
            until(lambda: replica.server.node.replication.bucket_link.is_verified)
            for key in (b"a", b"b"):
                db[key] = b"uploaded"
                db.backup(url)
            assert ask(replica, b"REPLICAOF", b"NO", b"ONE") == OK
            assert ask(replica, b"MGET", b"a", b"b") == [b"uploaded"] * 2


def test_a_promotion_at_the_start_is_refused_while_the_bucket_has_more(tmp_path: Path) -> None:
    (tmp_path / "bucket").mkdir()
    url = f"file://{tmp_path}/bucket"
    with marram.open(tmp_path / "primary") as db:
        db.backup(url)
        with serving(tmp_path / "replica", replica_of=url):
            pass
        db[b"a"] = b"uploaded"
        db.backup(url)
    with (
        pytest.raises(InvalidArgument, match="marram promote"),
        serving(tmp_path / "replica", replica_of="none"),
    ):
        pass
    with serving(tmp_path / "replica") as replica:
        until(lambda: ask(replica, b"GET", b"a") == b"uploaded")
    with serving(tmp_path / "replica", replica_of="none") as promoted:
        assert ask(promoted, b"GETDEL", b"a") == b"uploaded"


@pytest.mark.parametrize("hangs", [False, True])
def test_only_a_promotion_at_the_start_goes_on_without_a_bucket_that_cannot_be_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, hangs: bool
) -> None:
    def fail(*_: object) -> None:
        assert not hangs or is_back.wait(DEADLINE_S)
        raise OSError("the bucket is down")

    (tmp_path / "bucket").mkdir()
    url, is_back = f"file://{tmp_path}/bucket", threading.Event()
    with marram.open(tmp_path / "primary", backup_to=url) as db:
        db[b"a"] = b"1"
    with serving(tmp_path / "replica", replica_of=url) as replica:
        monkeypatch.setattr("marram.server.replication.bucket_link._SILENT_S", 0.2)
        monkeypatch.setattr(Archive, "single", fail)
        assert "--replica-of none" in str(ask(replica, b"REPLICAOF", b"NO", b"ONE"))
        assert "READONLY" in str(ask(replica, b"INCR", b"a"))
    with serving(tmp_path / "replica", replica_of="none") as replica:
        is_back.set()
        assert ask(replica, b"INCR", b"a") == 2 and "may lack writes" in caplog.text


def test_a_replica_goes_on_following_after_a_refused_promotion(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise OSError("the bucket is down")

    (tmp_path / "bucket").mkdir()
    url = f"file://{tmp_path}/bucket"
    monkeypatch.setattr("marram.server.replication.bucket_link._RETRY_S", 0.02)
    with marram.open(tmp_path / "primary") as db:
        db.backup(url)
        with serving(tmp_path / "replica", replica_of=url, backup_every=3600) as replica:
            link = replica.server.node.replication.bucket_link
            until(lambda: link.is_verified and not link._is_fetching)
            with monkeypatch.context() as outage:
                outage.setattr(Archive, "single", fail)
                assert "is down" in str(ask(replica, b"REPLICAOF", b"NO", b"ONE"))
            assert until(lambda: not link.trouble)


def test_a_replica_with_another_engine_is_not_ready_once_it_stops_at_a_gap(
    tmp_path: Path, objects: Unreliable
) -> None:
    with serving(tmp_path / "primary", backup_to=URL) as primary:
        ask(primary, b"SET", b"a", b"1")
    with serving(tmp_path / "replica", replica_of=URL, engine="lsm") as replica:
        assert ask(replica, b"GET", b"a") == b"1" and replica.server.store.engine.name == "lsm"
        assert replica.call(lambda server: server.why_not_ready()) is None
    with serving(tmp_path / "primary") as primary:  # its log is dropped before it is uploaded
        ask(primary, b"SET", b"a", b"2")
        ask(primary, b"SAVE")
        primary.server.store.history.release_for_space()
        upload_once(primary.server.store, Archive.open(posix_env(), URL))
    with serving(tmp_path / "replica") as replica:
        why = until(lambda: replica.call(lambda server: server.why_not_ready(for_reads=True)))
        assert "does not continue" in why and "empty directory" in why
        until(lambda: "MASTERDOWN" in str(ask(replica, b"GET", b"a")))
        assert ask(replica, b"REPLICAOF", b"NO", b"ONE") == OK
        assert ask(replica, b"GET", b"a") == b"1"


@pytest.mark.parametrize("recovers", [True, False])
def test_a_shard_without_a_leader_uploads_the_rest_when_it_stops_or_says_that_it_cannot(
    tmp_path: Path, objects: Unreliable, recovers: bool, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "marram.backup")
    options = {"backup_to": URL, "frame_port": 0}
    with ExitStack() as stack:
        first = stack.enter_context(serving(tmp_path / "1", cluster="new", **options))
        peer = "{}:{}".format(*first.address("frame"))
        nodes = [first]
        nodes += [stack.enter_context(serving(tmp_path / n, cluster=peer, **options)) for n in "23"]
        members = first.server.node.member.membership
        until(lambda: len(members.roster.members.voting) == 3 and not members.roster.members.old)
        last = until(lambda: [n for n in nodes if n.server.node.replication.is_leading])[0]
        until(lambda: figures(last)["backup"]["last_ms"])
        objects.fault = lambda operation, name: (
            "refused" if operation == "create" and name != "probe" else None
        )
        ask(last, b"SET", b"a", b"1")
        until(lambda: figures(last)["backup"]["last_error"])
        for each in set(nodes) - {last}:
            until(lambda: each.server.store.committed >= last.server.store.committed)  # noqa: B023
        for each in set(nodes) - {last}:
            each.stop()
            assert each.server.has_failed
        until(lambda: not last.server.node.replication.is_leading)
        reads = objects.requests["read"]
        until(lambda: objects.requests["read"] > reads)  # it has only watched, which works
        if recovers:
            objects.fault = lambda *_: None
        assert "works again" not in caplog.text and figures(last)["backup"]["last_error"]
    assert last.server.has_failed != recovers
    with serving(tmp_path / "restored", restore_from=URL) as restored:
        assert ask(restored, b"GET", b"a") == (b"1" if recovers else None)


@pytest.mark.parametrize("kept", [0, 1 << 30])
def test_a_node_that_took_a_full_copy_can_continue_the_backup(
    tmp_path: Path, objects: Unreliable, monkeypatch: pytest.MonkeyPatch, kept: int
) -> None:
    monkeypatch.undo()  # the intervals must be long
    monkeypatch.setattr(archive, "open_objects", lambda env, url: objects)
    options = {"backup_to": URL, "backup_every": "1h", "frame_port": 0, "replica_log_bytes": kept}
    with serving(tmp_path / "1", cluster="new", **options) as leader:
        until(lambda: figures(leader)["backup"]["last_ms"])
        ask(leader, b"SET", b"a", b"1")
        peer = "{}:{}".format(*leader.address("frame"))
        with serving(tmp_path / "2", cluster=peer, **options) as follower:
            store = follower.server.store
            copied = until(lambda: store.history.oldest)
            until(lambda: figures(leader)["backup"]["last_sequence"] >= copied)
            until(lambda: min(store.history.stats()["followers"].values()) >= copied)
            ask(leader, b"SET", b"a", b"2")
            until(lambda: store.committed >= leader.server.store.last)
            ask(follower, b"SAVE")
        assert not follower.server.has_failed
        with serving(tmp_path / "restored", restore_from=URL) as restored:
            assert ask(restored, b"GET", b"a") == b"2"


def test_a_cluster_keeps_one_series_and_its_nodes_are_seeded(
    tmp_path: Path, objects: Unreliable
) -> None:
    options = {"backup_to": URL, "restore_from": URL, "frame_port": 0}
    with ExitStack() as stack:
        first = stack.enter_context(serving(tmp_path / "1", cluster="new", **options))
        until(lambda: ask(first, b"SET", b"a", b"1") == "OK" or ask(first, b"GET", b"a") == b"1")
        wait_uploaded(first)
        peer = "{}:{}".format(*first.address("frame"))
        others = [
            stack.enter_context(serving(tmp_path / name, cluster=peer, **options)) for name in "23"
        ]
        members = first.server.node.member.membership
        until(lambda: len(members.roster.members.voting) == 3 and not members.roster.members.old)
        assert [figures(each)["replication"]["upstream"]["full_syncs"] for each in others] == [0, 0]
        ask(first, b"SET", b"b", b"2")
        first.stop()
        leader = until(lambda: [n for n in others if n.server.node.replication.is_leading])[0]
        ask(leader, b"SET", b"c", b"3")
        wait_uploaded(leader)
    with serving(tmp_path / "4", cluster="new", **options) as founder:
        until(lambda: founder.server.node.replication.is_leading)
        assert [ask(founder, b"GET", key) for key in (b"a", b"b", b"c")] == [b"1", b"2", b"3"]
    assert len(Archive.open(posix_env(), URL).series()[0]) == 1


def test_a_wiped_founder_does_not_take_the_bucket_from_its_shard(
    tmp_path: Path, objects: Unreliable
) -> None:
    options = {"backup_to": URL, "restore_from": URL, "frame_port": 0}
    with serving(tmp_path / "1", cluster="new", **options) as leader:
        until(lambda: ask(leader, b"SET", b"a", b"1") == OK)
        wait_uploaded(leader)
        config = config_for(tmp_path / "wiped", cluster="new", **options)
        restore_if_empty(config, posix_env(), config.dir)
        ask(leader, b"SET", b"b", b"2")
        assert leader.server.node.upkeep.backups.continuous.upload_now() == ""


@pytest.mark.parametrize("place", ["backup_dir", "backup_to"])
def test_a_served_backup_does_not_become_the_newest(tmp_path: Path, place: str) -> None:
    """The server has the options of production, as from marram.toml."""
    (root := tmp_path / "backups").mkdir()
    options = {place: str(root), "backup_every": "1h"}
    with marram.open(tmp_path / "data") as db:
        db.put(b"k", b"first")
        db.checkpoint()
        db.backup(tmp_path / "old/data")
        db.put(b"k", b"old")
        extend(db._store, str(tmp_path / "old/data"))
        db.put(b"k", b"new")
    with serving(tmp_path, **options) as running:
        wait_uploaded(running)
    before = sorted(root.rglob("*"))
    with serving(tmp_path / "old", **options) as running:
        running.call(lambda server: server.node.upkeep.backups.tick())
        assert ask(running, b"GET", b"k") == b"old"
        assert not any(figures(running)["backup"][name] for name in ("running", "count"))
        assert "until its first write" in figures(running)["backup"]["last_error"]
    assert sorted(root.rglob("*")) == before
    ((backup,), _) = stores_in(posix_env(), str(tmp_path / "old"))
    assert (backup.start, backup.stop) == (1, 2)


def test_an_upload_erases_no_points_in_time_of_a_backup(
    tmp_path: Path, monkeypatch: Any, capfdbinary: Any
) -> None:
    cli, folder = Cli(monkeypatch, capfdbinary), tmp_path / "backups"
    (tmp_path / "bucket").mkdir()
    with marram.open(tmp_path / "data") as db:
        db.backup(path := f"{folder}/20231114T221320.000Z")
        db.put(b"a", b"1")
        extend(db.store, path)
    (backup,), _ = stores_in(posix_env(), str(folder))
    assert (
        "marram restore" in cli("backup", "--dir", backup.path, f"file://{tmp_path}/bucket").error
    )
    assert stores_in(posix_env(), str(folder))[0] == [backup]


def test_the_commands_take_a_url(tmp_path: Path, monkeypatch: Any, capfdbinary: Any) -> None:
    cli, data, bucket = Cli(monkeypatch, capfdbinary), tmp_path / "data", tmp_path / "bucket"
    (tmp_path / "key").write_text("ab" * 32)
    bucket.mkdir()
    url, key = f"file://{bucket}", ("--backup-key-file", tmp_path / "key")
    assert "write file://" in cli("backup", "--dir", data, *key, bucket).error
    for value in "12":
        cli.ok("put", "--dir", data, "a", value)
        assert f"holds position 1-{value}" in cli.ok("backup", "--dir", data, "--add", *key, url)
    (listed,) = json.loads(cli.ok("backup", "--list", "--json", *key, url))
    assert listed["to_position"] == 2 and listed["size_bytes"] > 0
    assert "is encrypted" in cli("restore", "--dir", tmp_path / "r", url).error
    cli.ok("restore", "--dir", tmp_path / "r", "--to", "1", *key, bucket)
    assert cli.ok("get", "--dir", tmp_path / "r", "a").strip() == "1"
    assert "2 batches" in cli.ok("verify", "--dir", url, *key)
    assert "backup key" in cli.ok("doctor", "--dir", url, *key)
    next(bucket.glob("log/*2")).unlink()
    for command in ("verify", "doctor"):
        done = cli(command, "--dir", url, *key)
        assert done.code == 1 and b"the segment is missing" in done.out + done.err
    done = cli("backup", "--list", *key, url)
    assert done.code == 1 and b"positions 0 to 1" in done.out and b"is missing" in done.err
    repaired = cli("backup", "--dir", data, *key, url)
    assert repaired.code == 0 and "a new series begins" in repaired.error
    cli.ok("restore", "--dir", tmp_path / "whole", *key, url)
    assert cli.ok("get", "--dir", tmp_path / "whole", "a").strip() == "2"


@pytest.mark.parametrize("place", ["backup_dir", "backup_to"])
@pytest.mark.parametrize("kept", [0, 1000])
def test_a_restart_keeps_the_log_that_no_backup_has_yet(
    tmp_path: Path, objects: Unreliable, place: str, kept: int
) -> None:
    root, small = str(tmp_path / "backups"), {"replica_log_bytes": kept, "backup_every": "1h"}
    with serving(tmp_path, **{place: root}, **small) as running:
        until(lambda: figures(running)["backup"]["last_ms"])
        objects.fault = lambda *_: "refused"
        for number in range(3):
            ask(running, b"SET", b"k", b"%d" % number * 100_000)
            ask(running, b"SAVE")
    objects.fault = lambda *_: None
    with serving(tmp_path, **{place: root}, **small) as running:
        wait_uploaded(running)
        history = running.server.store.history
        until(lambda: list(history.stats()["followers"].values()) == [3])
    if place == "backup_dir":
        assert [(each.start, each.stop) for each in periodic_backups(posix_env(), root)] == [(0, 3)]
    else:
        (series,), _ = Archive.open(posix_env(), URL).series()
        assert (series.copies[0].sequence, series.end.mark.sequence) == (0, 3)


@pytest.mark.parametrize("place", ["bucket", "folder"])
def test_a_late_backup_is_one_of_the_servers_problems(
    tmp_path: Path, objects: Unreliable, monkeypatch: Any, capfdbinary: Any, place: str
) -> None:
    cli, goes_on = Cli(monkeypatch, capfdbinary), threading.Event()

    def hang(*_: object, **__: object) -> None:
        assert goes_on.wait(DEADLINE_S)

    monkeypatch.setattr(continuous, "_LATE_S", 0.05)
    if place == "folder":  # for a bucket, this would report the lack before the round is late
        monkeypatch.setattr("marram.server.node.maintenance.backups._LATE_S", -3601)
    monkeypatch.setattr("marram.storage.bucket.folder.record_place", hang)
    folder = {"backup_dir": str(tmp_path / "backups"), "backup_every": "1h"}
    with serving(tmp_path, **({"backup_to": URL} if place == "bucket" else folder)) as running:

        def problems() -> list[str]:
            found = running.call(lambda server: server.node.replication.problems.present())
            return [each.reason for each in found]

        objects.fault = hang
        ask(running, b"INCR", b"n")
        until(lambda: problems() == ["backup_fails"])
        report = cli("doctor", "--connect", "{}:{}".format(*running.address())).text
        assert report.count("it is late") == 1
        goes_on.set()
        until(lambda: not problems())

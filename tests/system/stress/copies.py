"""Each kind of copy: how it is made, and that it equals the models.

Every copy ends as a directory, which is verified and read. A copy that is made while the writers
are at work must show, for each writer, a state that the store had during that time.
"""

from __future__ import annotations

import itertools
import shutil
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import marram
from marram.cli.app import run as run_command
from marram.foundation.env import posix_env
from marram.storage.bucket.archive import Archive
from tests.system.e2e.process import command
from tests.system.stress.feeds import LAST_KEY, NOW, Copy, Follower, Read
from tests.system.stress.handles import content
from tests.system.stress.operations import Entry, State
from tests.system.stress.processes import PATIENCE_S, Caller, Raised, until
from tests.system.stress.servers import Served, Server, Servers
from tests.system.stress.systems import Shared, System
from tests.system.stress.wires import Resp
from tests.system.stress.writers import Writer, check_one_of

COMMANDS = {
    "serve",
    "cluster",
    "backup",
    "restore",
    "verify",
    "convert",
    "dump",
    "load",
    "import",
    "migrate",
}
"""The commands of marram's that make or check the copies."""

_FILLED_COPIES = 3


def check_command(*arguments: object) -> None:
    words = [str(argument) for argument in arguments]
    print("marram", *words, flush=True)
    assert run_command(words) == 0, f"marram {' '.join(words)} has failed"


class Copies:
    """The copies of a run."""

    def __init__(self, system: System, writers: list[Writer]) -> None:
        self._system, self._writers, self._plan = system, writers, system.plan
        self._random = system.plan.random("copies")
        self._numbers = itertools.count()
        self._followers: dict[int, Follower] = {}
        self._bucket_replica: tuple[Servers, Server] | None = None
        self._past: list[tuple[str, dict[Writer, list[State]]]] = []
        self._series = system.folder / "series"
        self._key = ["--backup-key-file", system.key_file] * ("encryption" in self._plan.traits)

    # -- in the order of a run ---------------------------------------------------------------------

    def begin(self) -> None:
        """Start the copies that follow the store."""
        if "feed" not in self._plan.copies:
            return
        has_position = self._plan.system != "shards" and self._random.random() < 0.6
        after = self._position() if has_position else None
        feeds = {w.keyspace: partial(self._changes, Caller(), w.keyspace) for w in self._writers}
        if has_position and self._plan.random("feed").random() < 0.6:
            for changes in feeds.values():
                changes(NOW, 0)
        for writer in self._writers:
            writer.write_aside(LAST_KEY + writer.shape.prefix, b"")
        for keyspace, changes in feeds.items():
            last = {LAST_KEY + w.shape.prefix for w in self._writers if w.keyspace == keyspace}
            changes(after, 0)
            self._followers[keyspace] = follower = Follower(changes, last, after)
            if "late reader" not in self._plan.traits:
                follower.start()

    def after_round(self) -> None:
        if self._has_own_feed() and self._plan.engine == "lsm" and self._plan.bound == "none":
            self._ask("reuse_expired", self._writers[0].keyspace)
        if "bucket replica" in self._plan.copies and self._bucket_replica is None:
            self._start_bucket_replica()
        if "bucket" in self._plan.copies:
            self._past.append((self._position(), {w: [w.state] for w in self._writers}))

    def fill_beside_writers(self) -> None:
        """In a last round without events, fill some copies by watches, as the manual does it."""
        if not self._has_own_feed():
            return
        working = [writer.begin(self._plan.steps, threading.Event()) for writer in self._writers]
        filled = []
        for _ in range(_FILLED_COPIES):
            with self._recording() as states:
                filled.append((states, {n: self._ask("whole_feed", n) for n in self._followers}))
        for future in working:
            future.result()
        for states, feeds in filled:
            target = self._new("snapshot")
            for keyspace, events in feeds.items():
                copy = Copy()
                for event in events:
                    copy.apply(event)
                copy.append_to_dump(target.with_suffix(".jsonl"), keyspace)
            check_command("load", f"{target}.jsonl", "--dir", target)
            _check_directory(target, states)

    def check_running(self) -> None:
        """Check the copies of a store that runs, when the writers have finished."""
        kinds = {"feed": self._feed, "backup": self.backup, "rdb": self.rdb, "import": self._import}
        if self._plan.system != "embedded":
            kinds["dump"] = self.dump
        if self._plan.is_foreign:
            kinds["migrate"] = self._migrate
        if "series" in self._plan.copies and self._plan.system == "server":
            kinds["series"] = self._scheduled_series
        self._make(kinds)

    def check_stopped(self) -> None:
        """Check the directories of a system that has stopped, and the copies made from them."""
        for directory in self._system.directories():
            if self._plan.system == "shards":  # each has only a part of the keys
                check_command("verify", "--dir", directory)
            else:
                self._check(directory)
        kinds = {"bucket": self._bucket, "convert": self._convert}
        kinds["bucket replica"] = self._check_bucket_replica
        if self._plan.system in ("embedded", "shared"):
            kinds |= {"dump": self._dump_stopped, "migrate": self._migrate, "series": self._add}
        self._make(kinds)

    def between_lives(self) -> None:
        """Add to the series, while no process has the store."""
        if "series" in self._plan.copies and self._plan.system == "embedded":
            check_command("backup", "--add", self._series, *self._system.where())

    def _make(self, kinds: dict[str, Callable[[], None]]) -> None:
        for name, make in kinds.items():
            if name in self._plan.copies:
                print(f"copy: {name}", flush=True)
                make()

    # -- copies of one point in time, which may be made while the writers are at work --------------

    def backup(self) -> None:
        system, target = self._system, self._new("backup")
        with self._checking(target):
            if isinstance(system, Served):
                system.call("backup", target.name)
                (made,) = system.folder.glob(f"*/backups/{target.name}")
                check_command("restore", made, "--dir", target)
                shutil.rmtree(made)
            else:
                system.call("backup", str(target))

    def dump(self) -> None:
        system, target = self._system, self._new("dump")
        words = ["dump", f"{target}.jsonl"]
        with self._checking(target):
            if isinstance(system, Shared):  # only a visitor's writes pass through the shim
                visitor = system.new_visitor()
                assert visitor.ask("command", *words, *system.where()) == 0, (
                    "marram dump has failed"
                )
                visitor.kill(spares_children=True)
            else:
                self._from_one_leader(lambda: check_command(*words, *system.where()))
            check_command("load", f"{target}.jsonl", "--dir", target, *self._any_engine())

    def _dump_stopped(self) -> None:
        target = self._new("dump")
        check_command("dump", f"{target}.jsonl", *self._system.where())
        check_command("load", f"{target}.jsonl", "--dir", target, *self._any_engine())
        self._check(target)

    def rdb(self) -> None:
        target = self._new("rdb")
        with self._checking(target):
            self._from_one_leader(lambda: self._fetch_rdb(target.with_suffix(".rdb")))
            check_command("import", f"{target}.rdb", "--dir", target, *self._any_engine())

    def _fetch_rdb(self, path: Path) -> None:
        """Ask for the file as `redis-cli --rdb` does."""
        with closing(Resp(self._system.leader().address)) as connection:
            connection.ask("REPLCONF", "capa", "eof", "rdb-only", 1)
            connection.socket.sendall(command(b"SYNC"))
            stream = connection.socket.makefile("rb")
            head = stream.readline()
            assert head.startswith(b"$EOF:"), head
            mark, data = head[5:].strip(), bytearray()
            while not data.endswith(mark):
                data += (more := stream.read1())
                assert more, "the RDB file ends early"
            path.write_bytes(data.removesuffix(mark))

    def _from_one_leader(self, fetch: Callable[[], None]) -> None:
        """A leader that is replaced ends a transfer with an error. Then ask the new one."""

        def epoch() -> str:
            is_elected = self._plan.system == "cluster"
            return self._system.leader().position().partition("-")[0] if is_elected else ""

        before = epoch()
        try:
            fetch()
        except (AssertionError, OSError, EOFError, marram.Error):
            if epoch() == before:
                raise
            print("an election has ended the transfer", flush=True)
            fetch()

    # -- the others --------------------------------------------------------------------------------

    def _import(self) -> None:
        target, engine = self._new("import"), self._any_engine()

        def fetch() -> None:
            host, port, password, pem = self._system.leader().address
            url = f"redis{'s' * bool(pem)}://{f':{password}@' * bool(password)}{host}:{port}"
            tls = ["--cacert", pem, "--cert", pem, "--key", pem] if pem else []
            check_command("import", url, *tls, "--dir", target, *engine)

        self._from_one_leader(fetch)
        self._check(target)

    def _migrate(self) -> None:
        """It copies the strings of keyspace 0, and fails if there is anything else."""
        target = self._new("migrate")
        is_whole = all(
            not writer.keyspace and entry.kind == "string"
            for writer in self._writers
            for entry in writer.state.values()
        )
        code = run_command(["migrate", self._system.where()[1], "--dir", str(target)])
        assert code == 0 or not is_whole or "keyspaces" in self._plan.traits, "migrate has failed"
        assert code == 1 or is_whole, "migrate has left keys out, and reports success"
        self._check(
            target,
            lambda writer, entry: entry if entry.kind == "string" and not writer.keyspace else None,
        )

    def _convert(self) -> None:
        target, compression = self._new("convert"), self._random.choice(("none", "zlib", "zstd"))
        source = self._system.directories()[0]
        check_command(
            "convert",
            "--dir",
            source,
            "--to",
            target,
            "--compression",
            compression,
            *self._any_engine(),
        )
        self._check(target)

    def _bucket(self) -> None:
        url, target = self._system.bucket.as_uri(), self._new("bucket")
        check_command("verify", "--dir", url, *self._key)
        check_command("restore", url, "--dir", target, *self._key)
        self._check(target)
        # The log that the bucket lacks may be dropped on a full disk, or by a follower.
        may_have_gaps = "full" in self._plan.events or self._system.followers_keep_little_log
        for position, states in () if may_have_gaps else self._past[:-1]:
            target = self._new("past")
            check_command("restore", url, "--dir", target, "--to", position, *self._key)
            _check_directory(target, states)

    def _add(self) -> None:
        check_command("backup", "--add", self._series, *self._system.where())
        self._restore_series(self._series)

    def _scheduled_series(self) -> None:
        system = self._system
        if "bucket" in self._plan.copies:  # which has the schedule
            return
        sequence = system.holder.ask("POSITION")[1]
        line = b"backup_last_sequence:%d\r" % sequence
        until("a backup of the last write", lambda: line in system.holder.ask("INFO", "marram"))
        self._restore_series(system.backups("a"))

    def _restore_series(self, series: Path) -> None:
        target = self._new("series")
        check_command("verify", "--dir", series)
        check_command("restore", series, "--dir", target)
        self._check(target)

    def _start_bucket_replica(self) -> None:
        system, url = self._system, self._system.bucket.as_uri()
        until(
            "the first upload",
            lambda: run_command(["backup", "--list", url, *map(str, self._key)]) == 0,
        )
        servers = system.servers if isinstance(system, Served) else Servers(system)
        role = {"backup_key_file": system.key_file} if self._key else {}
        replica = servers.new("reader", self._any_engine()[1], replica_of=url, **role)
        servers.start(replica)
        self._bucket_replica = servers, replica

    def _check_bucket_replica(self) -> None:
        servers, replica = self._bucket_replica
        with marram.open(self._system.holder.data, read_only=True) as db:
            position = str(db.position)
        until(
            "the bucket's replica to catch up",
            lambda: replica.has_reached(position) or self._restart_at_gap(),
        )
        servers.stop(replica)
        self._check(replica.data)

    def _restart_at_gap(self) -> None:
        """Do what docs/buckets.md says, if the replica reports a full disk's gap."""
        system, (servers, replica) = self._system, self._bucket_replica
        problems = replica.ask("INFO", "problems") or b""
        if "full" not in self._plan.events or b"bucket_gap" not in problems:
            return
        key_file = str(system.key_file) if self._key else ""
        series, _ = Archive.open(posix_env(), system.bucket.as_uri(), key_file).series()
        after_gap = series[-1].copies[0].sequence
        assert replica.ask("POSITION")[1] < after_gap, "the bucket has what its replica needs"
        print("the bucket's replica has stopped at a gap", flush=True)
        servers.stop(replica)
        shutil.rmtree(replica.data)
        servers.start(replica)

    def _position(self) -> str:
        return self._ask("position")

    def _ask(self, *request: Any) -> Any:
        return self._system.persistently(lambda: self._system.program.ask(*request))

    def _has_own_feed(self) -> bool:
        """Whether one store of marram's has a feed that is copied."""
        plan = self._plan
        return "feed" in plan.copies and not plan.is_foreign and plan.system != "shards"

    def _changes(self, caller: Caller, *request: Any) -> Read | None:
        """Return None if the log is gone, where docs/watch.md allows that."""
        system = self._system
        try:
            return system.persistently(lambda: caller.ask(system.program, "changes", *request))
        except Raised as error:
            has_ended, was_full = {"Conflict", "Busy"} & system.allowed, "full" in self._plan.events
            if error.name == "Overtaken" and isinstance(system, Shared):
                has_ended = "restore" in self._plan.events  # no move or kill excuses it
            is_gone = error.name in ("LogGone", "Overtaken")
            if is_gone and (has_ended or was_full or system.keeps_little_log):
                return None
            raise

    def _feed(self) -> None:
        target = self._new("feed")
        for writer in self._writers:
            writer.write_aside(LAST_KEY + writer.shape.prefix, None)
        for keyspace, follower in self._followers.items():
            if "late reader" in self._plan.traits:
                follower.start()
            follower.done.result(PATIENCE_S)
            follower.append_to_dump(target.with_suffix(".jsonl"), keyspace)
        check_command("load", f"{target}.jsonl", "--dir", target)
        # The feeds of etcd and PostgreSQL have no expiry times.
        is_foreign = self._plan.is_foreign
        self._check(target, lambda _, entry: entry._replace(expires=False) if is_foreign else entry)

    # -- checking ----------------------------------------------------------------------------------

    def _new(self, kind: str) -> Path:
        return self._system.folder / f"{kind}-{next(self._numbers)}"

    def _any_engine(self) -> list[str]:
        return ["--engine", self._random.choice(("memory", "lsm"))]

    @contextmanager
    def _checking(self, directory: Path) -> Iterator[None]:
        """Check the copy that the block makes."""
        with self._recording() as states:
            yield
        _check_directory(directory, states)

    @contextmanager
    def _recording(self) -> Iterator[dict[Writer, list[State]]]:
        with ExitStack() as stack:
            yield {writer: stack.enter_context(writer.recording()) for writer in self._writers}

    def _check(
        self,
        directory: Path,
        kept: Callable[[Writer, Entry], Entry | None] = lambda _, entry: entry,
    ) -> None:
        """Check a copy of the final state. kept: what this kind of copy has of an entry."""
        _check_directory(
            directory,
            {
                writer: [
                    {key: e for key, entry in writer.state.items() if (e := kept(writer, entry))}
                ]
                for writer in self._writers
            },
        )


def _check_directory(directory: Path, states: dict[Writer, list[State]]) -> None:
    with marram.open(directory, read_only=True, create=False) as db:
        report = db.verify()
        assert report.ok, f"{directory} is damaged: {report}"
        for writer, possible in states.items():
            found = content(db.keyspace(writer.keyspace), writer.shape.prefix)
            check_one_of(possible, found, f"writer {writer.number} in {directory}")
        for number in range(16):
            own = sum(
                db.keyspace(number).count(w.shape.prefix) for w in states if w.keyspace == number
            )
            assert db.keyspace(number).count(b"{w") == own, f"keyspace {number} has stray keys"

"""The interfaces of the Python handles and of the command line, at a server and in a directory."""

from __future__ import annotations

import io
import json
import shutil
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

import marram
from marram.cli import app
from marram.foundation.coding.position import Position
from marram.storage.interchange.rdb_file import pieces_of_file
from tests.api.client.faces import Blocking, LoopThread, awaited
from tests.ports import free_port
from tests.server.serving import DEADLINE_S
from tests.system.guarantees.cells import (
    BEFORE,
    CHECKPOINTS,
    CHECKS,
    COPIES,
    DIRECTORY,
    EARLY,
    ELEMENT,
    EXPIRED,
    FIRST,
    FOLLOWS,
    FREES,
    JOB,
    KEY,
    KEYLESS,
    LEVEL,
    LOCAL,
    LOCKS,
    NEW,
    NO_JOB,
    NO_KEY,
    ONE_SHARD,
    OPERATES,
    PAIR,
    POSITION,
    QUEUE,
    READS,
    RELAYS,
    REVIVED_JOB,
    SCANS,
    SECOND,
    SHARED,
    TENDS,
    WRITES,
    Failed,
    Interface,
    Subject,
    Trait,
    state_of_queue,
    values_in,
)
from tests.system.guarantees.protocols import values_of_backup
from tests.system.guarantees.trial import PATIENCE_S, Caller

_WRITE = WRITES | LEVEL
_COPY = READS | SCANS | COPIES
_FIGURES = TENDS | KEYLESS


def _row(name: str, traits: Trait, call: Any, subject: Subject | None = None) -> Any:
    return name, traits, call, subject


# -- the Python handles ----------------------------------------------------------------------------
# tests/system/states calls every method. These stand for each way in which a method reaches the
# store.


class Remote(Caller):
    def connect(self) -> None:
        self.db = self.keep(self.opened(self.url, timeout=PATIENCE_S))

    @contextmanager
    def opened(self, place: str | Path, **options: Any) -> Iterator[Any]:
        with marram.open(place, **options) as db:
            yield db

    def queue(self, name: str) -> Any:
        return self.db.queue(name)

    @property
    def view(self) -> Any:
        """A dict of all keys."""
        return self.db.typed(key=bytes, value=bytes)

    @property
    def acks(self) -> marram.Acks | int:
        return self.trial.level_ms and marram.Acks(1, timeout=self.trial.level_ms / 1000)

    @property
    def at_least(self) -> Position | None:
        return Position(*map(int, self.trial.position.split("-"))) if self.trial.position else None


class AsyncRemote(Remote):
    def queue(self, name: str) -> Any:
        """Blocking would take the queue for an iterator."""
        return Blocking(self.db._loop, self.db._thing.queue(name))

    @property
    def view(self) -> Any:
        return Blocking(self.db._loop, super().view)

    @contextmanager
    def opened(self, place: str | Path, **options: Any) -> Iterator[Any]:
        with ExitStack() as stack:
            loop = LoopThread()
            stack.callback(loop.stop)
            db = Blocking(loop, loop.run(awaited(marram.open_async(place, **options))))
            yield stack.enter_context(closing(db))


def _batch(it: Remote) -> None:
    with it.db.batch(acks=it.acks) as batch:
        batch.put(it.key, NEW)
        batch.put(it.other, NEW)


def _transaction(it: Remote, *read: bytes) -> Iterator[None]:
    with it.db.transaction(acks=it.acks) as transaction:
        for key in (it.key, *read):
            transaction.get(key)
        transaction.put(it.key, NEW)
        transaction.put(it.other, NEW)
        yield


def _transaction_with_check(it: Remote) -> Iterator[None]:
    yield from _transaction(it, FIRST)


def _exclusive(it: Remote) -> None:
    with it.db.transaction(acks=it.acks, exclusive=True) as transaction:
        transaction.put(it.key, NEW)
        transaction.put(it.other, NEW)


def _commit_if(it: Remote) -> None:
    if not it.db.commit_if({FIRST: BEFORE}, {it.key: NEW, it.other: NEW}, acks=it.acks):
        raise Failed("the check does not hold")


def _read_in_transaction(it: Remote) -> list[bytes]:
    with it.db.transaction() as transaction:
        return values_in([transaction.get(FIRST), transaction.get(SECOND)])


def _read_expired(it: Remote) -> list[bytes]:
    answers = [it.db.get(EXPIRED), it.db.get_many([EXPIRED]), list(it.db.list(EXPIRED))]
    assert answers == [None, [None], []]
    return []


def _snapshot(it: Remote) -> Iterator[None]:
    with it.db.snapshot() as snapshot:
        first = snapshot.get(FIRST)
        yield
        return values_in([first, snapshot.get(SECOND)])


def _watch(it: Remote, **start: Any) -> list[bytes]:
    events = it.db.watch(SHARED, timeout=DEADLINE_S, **start)
    with closing(events):
        return it.copy_from((event.key, event.value) for event in events)


def _back_up(it: Remote) -> list[bytes]:
    it.db.backup(it.path if isinstance(it, InDirectory) else it.name)
    return values_of_backup(it.path)


_METHODS = [
    _row("put", _WRITE, lambda it: it.db.put(it.key, NEW, acks=it.acks), KEY),
    _row("delete", _WRITE | FREES, lambda it: it.db.delete(it.key, acks=it.acks), NO_KEY),
    _row("batch", _WRITE, _batch, PAIR),
    _row("exclusive transaction", _WRITE | LOCKS, _exclusive, PAIR),
    _row("commit_if", _WRITE | CHECKS, _commit_if, PAIR),
    _row("a list", WRITES, lambda it: it.db.list(it.key).append(NEW), ELEMENT),
    _row("a queue", WRITES, lambda it: it.queue(it.name).put("work"), JOB),
    _row("a dict's update", WRITES, lambda it: it.view.update(it.key, lambda _: NEW), KEY),
    _row("a dict's pop", WRITES | FREES, lambda it: it.view.pop(it.key, None), NO_KEY),
    _row("a dict's pairs", WRITES, lambda it: it.view.put_many({it.key: NEW, it.other: NEW}), PAIR),
    _row("a dict's values", READS, lambda it: values_in(it.view.get_many([FIRST, SECOND]))),
    _row("a dict's scan", READS | SCANS, lambda it: values_in(list(it.view.scan(SHARED)))),
    _row("get", READS | POSITION, lambda it: values_in(it.db.get(FIRST, at_least=it.at_least), 1)),
    _row(
        "scan",
        READS | POSITION | SCANS,
        lambda it: values_in(list(it.db.scan(SHARED, at_least=it.at_least))),
    ),
    _row("reads of an expired key", READS, _read_expired),
    _row("transaction that reads", READS | SCANS, _read_in_transaction),
    _row("counts", READS | SCANS, lambda it: state_of_queue(it.queue(QUEUE).counts().ready)),
    _row("backup", _COPY | KEYLESS, _back_up),
]
_METHODS_THAT_LAST = [
    _row("transaction", _WRITE, _transaction, PAIR),
    _row("transaction that reads and writes", _WRITE | CHECKS, _transaction_with_check, PAIR),
    _row("snapshot", READS | EARLY, _snapshot),
    _row(
        "watch",
        READS | POSITION | SCANS | FOLLOWS | ONE_SHARD,
        lambda it: _watch(it, after=it.trial.start),
    ),
    _row("watch with a copy", READS | SCANS | FOLLOWS, lambda it: _watch(it, snapshot=True)),
]


class InDirectory(Remote):
    def connect(self) -> None:
        """A directory has one owner, so the handle is opened for the call."""

    def using(self, call: Callable[[Remote], Any]) -> Any:
        with self.opened(self.trial.directory) as self.db:
            return call(self)


class AsyncInDirectory(InDirectory, AsyncRemote):
    pass


HANDLES = [
    *(
        Interface(f"{handle}, {name}", traits, caller, call, subject)
        for handle, caller in (("RemoteDB", Remote), ("AsyncRemoteDB", AsyncRemote))
        for name, traits, call, subject in _METHODS + _METHODS_THAT_LAST
    ),
    *(
        Interface(
            f"{handle}, {name}", traits | DIRECTORY, caller, lambda it, c=call: it.using(c), subject
        )
        for handle, caller in (("DB", InDirectory), ("AsyncDB", AsyncInDirectory))
        for name, traits, call, subject in _METHODS
    ),
]


# -- the command line ------------------------------------------------------------------------------

_streams = threading.local()


class _OfThread:
    """Stands in for a standard stream, so that commands can run side by side in this process."""

    def __init__(self, name: str) -> None:
        self._name, self._usual = name, getattr(sys, name)

    def __getattr__(self, attribute: str) -> Any:
        return getattr(getattr(_streams, self._name, self._usual), attribute)

    def __iter__(self) -> Any:
        return self.__getattr__("__iter__")()


class Terminal(Caller):
    def connect(self) -> None:
        for name in ("stdin", "stdout", "stderr"):
            if not isinstance(getattr(sys, name), _OfThread):
                self.keep(patch.object(sys, name, _OfThread(name)))

    @property
    def store(self) -> tuple[str, object]:
        return "--connect", self.url

    def run(self, *words: object, stdin: bytes = b"") -> bytes:
        """Run `marram WORDS` at the store, and return what it prints."""
        return self.run_as_is(*words, *self.store, stdin=stdin)

    def run_as_is(self, *words: object, stdin: bytes = b"") -> bytes:
        printed = io.BytesIO()
        _streams.stdin = io.TextIOWrapper(io.BufferedReader(io.BytesIO(stdin)))
        _streams.stdout = _streams.stderr = io.TextIOWrapper(printed, "utf-8", write_through=True)
        texts = [word.decode() if isinstance(word, bytes) else str(word) for word in words]
        try:
            # Unlike app.run(), this leaves an error its class, which says whether it is in doubt.
            code = app.marram.main(texts, prog_name="marram", standalone_mode=False)
            if code or b"commands failed" in printed.getvalue():
                raise Failed(printed.getvalue().decode())
            return printed.getvalue()
        except app.click.UsageError:
            raise
        except app.click.ClickException as error:
            raise Failed(f"{error.message} {error.__cause__!r}") from None
        finally:
            vars(_streams).clear()

    def source(self) -> Path:
        """A store whose only key is the caller's, with the new value."""
        with marram.open(self.path, durability="none", mapped_log=False) as db:
            db.put(self.key, NEW)
        return self.path

    def copy(self, *words: object) -> list[bytes]:
        """Run a command that copies the store to `path`."""
        self.run_as_is(*words)
        return values_of_backup(self.path)


class TerminalInDirectory(Terminal):
    @property
    def store(self) -> tuple[str, object]:
        return "--dir", self.trial.directory


def _shell(it: Terminal, *lines: bytes) -> bytes:
    return it.run("shell", stdin=b"\n".join(lines))


def _shell_multi(it: Terminal) -> None:
    _shell(it, b"MULTI", *(b"SET %b %b" % (key, NEW) for key in (it.key, it.other)), b"EXEC")


def _promote_and_write(it: Terminal) -> None:
    _shell(it, b"REPLICAOF NO ONE", b"SET %b %b" % (it.key, NEW))


def _load(it: Terminal) -> None:
    it.run("load", stdin=json.dumps({"key": it.key.decode(), "value": NEW.decode()}).encode())


def _import(it: Terminal) -> None:
    it.path.write_bytes(b"".join(pieces_of_file([], [(0, it.key, NEW, 0, 0)])))
    it.run("import", it.path)


def _replay(it: Terminal) -> None:
    (log,) = it.source().glob("logfile*")
    saved = shutil.copy(log, it.path / "diverged-1-1-1.log")
    it.run_as_is("diverged", it.path, saved, "--replay", it.url)


@contextmanager
def _despite(remark: str) -> Iterator[None]:
    """The command does its work, and then fails because of this remark."""
    try:
        yield
    except Failed as error:
        if remark not in str(error):
            raise


def _doctor(it: Terminal) -> None:
    with _despite("no backup"):
        it.run("doctor")


def _migrate_from(it: Terminal) -> list[bytes]:
    with _despite("with a collection"):
        it.run_as_is("migrate", it.store[1], "--dir", it.path)
    return values_of_backup(it.path)


def _convert(it: Terminal) -> list[bytes]:
    return it.copy("convert", "--compression", "zlib", "--to", it.path, *it.store)


def _import_from(it: Terminal) -> list[bytes]:
    url, _, ca = it.url.replace("marram", "redis", 1).partition("?ca=")
    source = (url, "--cacert", ca) if ca else (url,)
    printed = it.run_as_is("import", *source, "--match", b"*shared:*", "--dir", it.path)
    if b"cluster" in printed.lower():  # the note that other nodes have further keys
        raise Failed(printed.decode())
    return values_of_backup(it.path)


def _configure(it: Terminal) -> None:
    _shell(it, b"CONFIG SET slowlog-max-len 7")
    named = it.trial.server.server
    assert named.node.settings.slowlog_entries == 7 or named.is_stopping, "another node has got it"


def _list_queues(it: Terminal) -> list[bytes]:
    queues = json.loads(it.run("queue", "list", "--json"))["queues"]
    return state_of_queue(sum(each["jobs"]["ready"] for each in queues if each["name"] == QUEUE))


def _show_job(it: Terminal) -> list[bytes]:
    shown = it.run("queue", "show", QUEUE, it.trial.job)
    return state_of_queue(2 if b"second" in shown else 1)


def _add_to_folder(it: Terminal) -> list[bytes]:
    folder = it.path.with_name(f"folder-of-{it.name}")
    it.run("backup", "--add", folder)
    return it.copy("restore", folder, "--dir", it.path)


def _backup(it: Terminal) -> list[bytes]:
    target = it.path if isinstance(it, TerminalInDirectory) else it.name
    return it.copy("backup", target, *it.store)


_AT_BOTH = [
    _row("put", WRITES, lambda it: it.run("put", it.key, NEW), KEY),
    _row("delete", WRITES | FREES, lambda it: it.run("delete", it.key), NO_KEY),
    _row("shell, SET", WRITES, lambda it: it.run("shell", "-c", b"SET %b %b" % (it.key, NEW)), KEY),
    _row("shell, MULTI", WRITES, _shell_multi, PAIR),
    _row("load", WRITES, _load, KEY),
    _row("import", WRITES, _import, KEY),
    _row("migrate", WRITES, lambda it: it.run("migrate", it.source()), KEY),
    _row("queue put", WRITES, lambda it: it.run("queue", "put", it.name, "1"), JOB),
    _row("queue drop", WRITES | FREES, lambda it: it.run("queue", "drop", it.name, it.job), NO_JOB),
    _row(
        "queue revive",
        WRITES | FREES,
        lambda it: it.run("queue", "revive", it.name, it.job),
        REVIVED_JOB,
    ),
    _row("get", READS, lambda it: values_in(it.run("get", FIRST), 1)),
    _row("scan", READS | SCANS, lambda it: values_in(it.run("scan", "--prefix", SHARED))),
    _row("shell, MGET", READS, lambda it: values_in(_shell(it, b"MGET %b %b" % (FIRST, SECOND)))),
    _row("shell, an expired key", READS, lambda it: values_in(_shell(it, b"MGET " + EXPIRED), 0)),
    _row("shell, SCAN", READS | SCANS, lambda it: values_in(_shell(it, b"SCAN %b" % SHARED))),
    _row("queue list", READS | SCANS, _list_queues),
    _row(
        "queue jobs",
        READS | SCANS,
        lambda it: state_of_queue(it.run("queue", "jobs", QUEUE, "--json").count(b"\n")),
    ),
    _row("queue show", READS | SCANS, _show_job),
    _row("dump", _COPY, lambda it: values_in(it.run("dump"))),
    _row("backup", _COPY | KEYLESS, _backup),
    _row("migrate, as the source", _COPY, _migrate_from),
    _row("stats", _FIGURES, lambda it: it.run("stats")),
    _row("doctor", _FIGURES, _doctor),
    _row("verify", _FIGURES, lambda it: it.run("verify")),
    _row("checkpoint", _FIGURES, lambda it: it.run("checkpoint")),
    _row("compact", _FIGURES, lambda it: it.run("compact")),
]
_AT_A_SERVER = [
    _row("diverged", WRITES, _replay, KEY),
    _row("import, as the source", _COPY, _import_from),
    _row("cluster status", _FIGURES | RELAYS | LOCAL, lambda it: it.run("cluster", "status")),
    _row("shell, CONFIG SET", _FIGURES, _configure),
    _row("promote", OPERATES, lambda it: it.run("promote")),
    _row("follow", OPERATES, lambda it: it.run("follow", f"127.0.0.1:{free_port()}")),
    _row("cluster handover", OPERATES, lambda it: it.run("cluster", "handover")),
    _row("cluster rebalance", OPERATES, lambda it: it.run("cluster", "rebalance", "--yes")),
    _row("cluster remove", OPERATES, lambda it: it.run("cluster", "remove", "ab")),
    _row("cluster replace", OPERATES, lambda it: it.run("cluster", "replace", "ab", "cd")),
]
_IN_A_DIRECTORY = [
    _row("shell, after a promotion", WRITES, _promote_and_write, KEY),
    _row("backup, --add", _COPY | CHECKPOINTS, _add_to_folder),
    _row(
        "restore",
        _COPY,
        lambda it: it.copy("restore", it.trial.directory, "--dir", it.path),
    ),
    _row("convert", _COPY, _convert),
    _row("cluster recover", _FIGURES | RELAYS, lambda it: it.run("cluster", "recover")),
]

COMMANDS = [
    *(
        Interface(f"marram --connect {name}", traits, Terminal, call, subject)
        for name, traits, call, subject in _AT_BOTH + _AT_A_SERVER
    ),
    *(
        Interface(f"marram --dir {name}", traits | DIRECTORY, TerminalInDirectory, call, subject)
        for name, traits, call, subject in _AT_BOTH + _IN_A_DIRECTORY
    ),
]

INTERFACES = [*HANDLES, *COMMANDS]

WITHOUT_A_CALL = {
    **dict.fromkeys(("TypedDB", "AsyncTypedDB"), "it is a view that calls another handle"),
    "marram serve": "it is the server of each situation",
    "marram run": "it starts a server, as `marram serve` does",
    "marram queue work": "it runs a program, which opens a handle",
    "marram version": "it opens no store",
    "marram --dir cluster try": "it starts servers, as `marram serve` does",
    "marram --connect cluster recover": "it only asks that cluster which shard is lost",
    "marram bench": "it measures, with data of its own",
    "marram prove": "it tests, with stores of its own",
}

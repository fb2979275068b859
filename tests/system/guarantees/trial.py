"""Makes the calls of all interfaces in one situation, and fills in their records.

A situation takes these steps, and starts, harms and heals its servers between them:

    trial.fill(server)      writes the data of all calls
    trial.connect(server)   connects the clients, which begin their snapshots and subscriptions
    trial.change(server)    changes the data that the reads share
    trial.call()            makes the calls
    trial.end(server)       waits for the calls to end, and looks at what is left
"""

from __future__ import annotations

import inspect
import re
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from http.client import HTTPException
from pathlib import Path
from random import Random
from typing import Any
from unittest.mock import patch

import marram
from marram.api.client.calls import Call
from marram.api.client.refusals import refusal
from marram.foundation.protocol.replies import OK, ErrorReply
from marram.server.listeners.accepted_links import ReplicaLink
from marram.server.listeners.links import Link, MemberLink, UpstreamLink
from tests.api.client.faces import url_of
from tests.depth import SEED
from tests.ports import free_port
from tests.server.serving import DEADLINE_S, GatedEnv, Running
from tests.server.test_replication import Servers
from tests.slow_disks import LONGEST_SYNC_MS
from tests.system.e2e.cluster import until
from tests.system.guarantees.cells import (
    AFTER,
    ALL,
    BEFORE,
    DIRECTORY,
    ELEMENT,
    FENCE,
    FIRST,
    FOLLOWS,
    LATE,
    LOCKS,
    MISSING,
    NEW,
    NONE,
    OLD,
    PASSWORD,
    QUEUE,
    READS,
    SECOND,
    SHARED,
    USER,
    WRITES,
    Cell,
    Failed,
    Interface,
    Outcome,
    Subject,
    Trait,
)

PATIENCE_S = DEADLINE_S / 2
"""How long a call waits for a position, and a handle for its server."""
_HEAD_START_S = 0.02
"""A call that takes longer waits beside the next ones. No verdict depends on this time."""
_SLOW_SHARE = 0.04
"""The share of the syncs that are slow. Each of them delays the calls behind it."""
_IN_DOUBT = re.compile(r"OUTCOMEUNKNOWN|OutcomeUnknown|outcome_unknown")


class Caller:
    """The client of one interface. key, other and name are those of the data that it may write."""

    def __init__(self, trial: Trial, cell: Cell, number: int) -> None:
        self.trial, self.cell = trial, cell
        self.name = f"own{number:03}"
        self.key, self.other = (b"{g}%b:%b" % (self.name.encode(), end) for end in (b"a", b"b"))
        self.path = trial.folder / self.name
        self.job = ""

    def connect(self) -> None:
        """Connect and log in, if the protocol has connections that last."""

    def keep(self, resource: Any) -> Any:
        """Enter a context that lasts as long as the trial."""
        return self.trial.stack.enter_context(resource)

    @property
    def url(self) -> str:
        return url_of(self.trial.server).replace("://", f"://{USER}:{PASSWORD}@")

    def copy_from(self, changes: Iterable[tuple[bytes, bytes]]) -> list[bytes]:
        """Apply a feed's changes up to FENCE, and return the values of the copy.

        The feed begins after `trial.start`, or with a deletion of the range SHARED and then all
        keys. A change that it repeats spoils the copy.
        """
        copy = dict.fromkeys((FIRST, SECOND), AFTER if self.trial.position else BEFORE)
        for key, value in changes:
            self.cell.reveals_change |= value == AFTER
            if key == FENCE:
                return list(copy.values())
            if key == SHARED:
                copy = dict.fromkeys(copy, MISSING)
            else:
                copy[key] = b"repeated" if copy[key] == value else value
        raise Failed("the feed has ended")


class Machine(GatedEnv):
    """A machine whose log syncs can wait or fail, and whose clock can stand still.

    random: chooses the syncs that are slow, and their times.
    """

    def __init__(self, random: Random) -> None:
        super().__init__()
        self._random = random
        self.has_failed = False
        self._stands_at_ns = 0

    def pause_clock(self) -> None:
        """No timeout of the server passes from now on, so it notices no silence."""
        self._stands_at_ns = self._inner.monotonic_ns()

    def resume_clock(self) -> None:
        self._stands_at_ns = 0

    def monotonic_ns(self) -> int:
        return self._stands_at_ns or self._inner.monotonic_ns()

    def _wait(self) -> None:
        if self._random.random() < _SLOW_SHARE:
            time.sleep(self._random.randint(1, LONGEST_SYNC_MS) / 1000)
        super()._wait()
        if self.has_failed:
            raise OSError(5, "the disk has failed")


class Witness:
    """An administrator's handle, which prepares the data and looks at it."""

    def __init__(self, db: Any) -> None:
        self.db = db

    def ask(self, *words: str) -> Any:
        """Run any command. The handle follows its server's shard to the leader."""

        def read(replies: list[Any]) -> Any:
            if isinstance(replies[0], ErrorReply):
                raise refusal(replies[0])
            return replies[0]

        return self.db._send(Call([tuple(map(str.encode, words))], read))


class Trial:
    """The calls of some interfaces in one situation. options: of all its servers."""

    def __init__(self, folder: Path, interfaces: Iterable[Interface], **options: Any) -> None:
        self.folder = folder
        self.cells = [Cell(it) for it in sorted(interfaces, key=lambda it: LOCKS in it.traits)]
        self.stack = ExitStack()
        # What the situation tells the calls.
        self.server: Running
        self.directory: Path
        self.level_ms = 0
        """If it is not 0, each write asks for one replica's ack within this time."""
        self.position = ""
        """If there is one, each read asks for this position, and each feed resumes there."""
        self.job = ""
        """The id of the newest job in the shared queue."""
        self.spare: Running | None = None
        """The server at which a feed resumes, if that is another one."""
        self.is_over = threading.Event()
        self._db: Any
        self._filled_at = ""
        self._options = options
        self._servers = self.stack.enter_context(closing(Servers(folder)))
        self._callers = [it.interface.caller(self, it, at) for at, it in enumerate(self.cells)]
        self._calls: list[Callable[[], Any]] = []
        self._olds: list[object] = []
        self._threads: list[tuple[threading.Thread, Trait]] = []
        self._mistakes: list[BaseException] = []
        self._cuts: set[tuple[object, str]] = set()
        self._make_links_cuttable()

    @property
    def start(self) -> str:
        """The position after which a feed begins."""
        return self.position or self._filled_at

    # -- servers -----------------------------------------------------------------------------------

    def serve(self, name: str, of: Running | str = "", **options: Any) -> Running:
        """Start a server with all listeners, on a Machine. of: its primary."""
        options = {
            **{f"{listener}_port": free_port() for listener in ("resp", "http", "frame", "grpc")},
            "backup_dir": str(self.folder),
            "notify_keyspace_events": "K$",
            "ack_timeout_s": DEADLINE_S,
            **self._options,
            **options,
        }
        machine = Machine(Random(f"{SEED} {self.folder.name} {name}"))
        running = self._servers.start(name, of, machine, **options)
        running.ca = options.get("tls_ca", "")
        self.stack.callback(machine.open_gate)
        self.stack.callback(machine.resume_clock)
        return running

    def restart(self, running: Running, **options: Any) -> Running:
        """Stop a server, and start another on its directory and at its RESP port."""
        running.stop()
        name, (_, port) = Path(running.server.directory).parent.name, running.address()
        return self.serve(name, resp_port=port, **options)

    @contextmanager
    def cut_off(self, running: Running, *, only_incoming: bool = False) -> Iterator[None]:
        """Drop all that other servers and this one send each other. Clients still reach it."""
        hooks = running.server._links
        self._cuts = {(hooks, "data_received"), (None if only_incoming else hooks, "write")}
        yield
        running.call(lambda server: (self._cuts.clear(), drop_links(server)))

    def _make_links_cuttable(self) -> None:
        def cuttable(name: str, method: Any) -> Any:
            return lambda link, data: (link._hooks, name) in self._cuts or method(link, data)

        receivers = [(kind, "data_received") for kind in (MemberLink, ReplicaLink, UpstreamLink)]
        for kind, name in [(Link, "write"), *receivers]:
            self.stack.enter_context(patch.object(kind, name, cuttable(name, getattr(kind, name))))

    @contextmanager
    def witness(self, running: Running) -> Iterator[Witness]:
        with marram.connect(url_of(running), timeout=DEADLINE_S) as db:
            yield Witness(db)

    # -- the steps ---------------------------------------------------------------------------------

    def fill(self, running: Running) -> None:
        """Write the user of all calls, and their data."""
        with running.connect() as client:
            rules = f"ACL SETUSER {USER} on >{PASSWORD} ~* &* +@all"
            assert client.ask(*rules.encode().split()) == OK
        with self.witness(running) as witness:
            for cell, caller in zip(self.cells, self._callers, strict=True):
                if subject := cell.interface.subject:
                    subject.prepare(witness, caller)
                self._olds.append(subject and subject.look(witness, caller))
            self.job = witness.db.queue(QUEUE).put("first")
            witness.db.put_many({FIRST: BEFORE, SECOND: BEFORE})
            self._filled_at = str(running.server.store.position)

    def connect(self, place: Running | Path) -> None:
        """Connect all clients to a server, or name a directory, and begin the calls that ask to."""
        if isinstance(place, Path):
            self.directory = place
        else:
            until(lambda: place.call(lambda it: it.node.users.get(USER)), "the user to arrive")
            self.server, self._db = place, self.stack.enter_context(self.witness(place)).db
        for cell, caller in zip(self.cells, self._callers, strict=True):
            caller.connect()
            self._calls.append(_begun(cell.interface.call, caller))

    def reconnect(self, running: Running) -> None:
        """Connect all clients to the server that has replaced theirs, for repeat()."""
        self.server = running
        for caller in self._callers:
            caller.connect()

    def change(self, running: Running, acks: marram.Acks | int = 0) -> str:
        """Make the change, and return its position."""
        with self.witness(running) as witness, witness.db.batch(acks=acks) as batch:
            self.write_change(witness.db, batch)
        return str(running.server.store.position)

    def write_change(self, db: Any, writer: Any) -> None:
        """Add the change to a batch or a transaction."""
        writer.put(FIRST, AFTER)
        writer.put(SECOND, AFTER)
        self.job = db.queue(QUEUE).put("second", on=writer)

    def begin_change(self, primary: Running | None = None) -> None:
        """Send the change to the clients' server or its primary; return once the former has it."""
        db = self._db if primary is None else self.stack.enter_context(self.witness(primary)).db

        def change() -> None:
            with suppress(marram.OutcomeUnknown), db.batch() as batch:
                self.write_change(db, batch)

        last = self.server.server.store.last
        self._start(change)
        until(lambda: self.server.call(lambda it: it.store.last > last), "the change to be applied")

    def call(self, of: Trait = ALL, but: Trait = NONE, *, wait: bool = True) -> None:
        """Make the calls that have a trait of `of`, and none of `but`, one after the other.

        wait: False if the situation holds calls up. They then wait side by side, like feeds.
        """
        for cell, call in zip(self.cells, self._calls, strict=True):
            traits = cell.interface.traits
            if not traits & of or traits & but:
                continue
            if DIRECTORY in traits:
                before = self._position_in_directory()
                _record(cell, call)
                cell.has_logged = self._position_in_directory() != before
            else:
                thread = self._start(partial(_record, cell, call), traits)
                is_awaited = wait and not traits & (FOLLOWS | LATE)
                thread.join(2 * DEADLINE_S if is_awaited else _HEAD_START_S)

    def repeat(self, *subjects: Subject) -> None:
        """Make each write again whose outcome is unknown, if it is one that may be repeated.

        subjects: only the writes of these, if any are given.
        """
        for cell, call in zip(self.cells, self._calls, strict=True):
            if subjects and cell.interface.subject not in subjects:
                continue
            is_whole = not inspect.isgeneratorfunction(cell.interface.call)
            if cell.outcome is Outcome.UNKNOWN and is_whole and cell.interface.subject != ELEMENT:
                _record(cell, call)

    def join(self, of: Trait = ALL, but: Trait = NONE) -> None:
        """Wait for these calls to end."""
        deadline = time.monotonic() + 2 * DEADLINE_S
        for thread, traits in self._threads:
            if traits & of and not traits & but:
                thread.join(max(0, deadline - time.monotonic()))
        if self._mistakes:
            raise self._mistakes[0]

    def finish_calls(self, witness: Witness) -> None:
        witness.db.put(FENCE, b"")
        self.is_over.set()
        self.join()

    def end(self, running: Running) -> None:
        """Wait for all calls, and record what is left at the server that now takes the writes."""
        with self.witness(running) as witness:
            self.finish_calls(witness)
            shared = witness.db.get(FIRST)
            for cell, caller, old in zip(self.cells, self._callers, self._olds, strict=True):
                cell.shared = shared
                if subject := cell.interface.subject:
                    state = subject.look(witness, caller)
                    cell.left = OLD if state == old else NEW if state == subject.new else state

    def _position_in_directory(self) -> object:
        with marram.open(self.directory, read_only=True) as db:
            return db.position

    def _start(self, work: Callable[[], None], traits: Trait = WRITES) -> threading.Thread:
        def run() -> None:
            try:
                work()
            except BaseException as error:
                self._mistakes.append(error)

        thread = threading.Thread(target=run, daemon=True)
        self._threads.append((thread, traits))
        thread.start()
        return thread


def drop_links(server: Any) -> None:
    """Break a server's connections to other servers."""
    for link in list(server._links.links):
        link.abort()


def _begun(call: Callable[[Any], Any], caller: Caller) -> Callable[[], Any]:
    """Run a call's first part, if it has two; return the rest."""
    if not inspect.isgeneratorfunction(call):
        return lambda: call(caller)
    steps = caller.keep(closing(call(caller)))
    try:
        next(steps)
    except (Failed, marram.Error) as error:  # as at a follower
        return partial(steps.throw, error)

    def rest() -> Any:
        try:
            next(steps)
        except StopIteration as end:
            return end.value

    return rest


def _record(cell: Cell, call: Callable[[], Any]) -> None:
    """Make a call, and record how it ends. Any error that is not caught here fails the test."""
    try:
        answer = call()
    except TimeoutError as error:
        cell.outcome, cell.error = Outcome.NO_END, repr(error)
    except (ConnectionError, HTTPException) as error:
        cell.outcome, cell.error = Outcome.UNKNOWN, repr(error)
    except (Failed, marram.Error) as error:
        cell.error = f"{type(error).__name__}: {error}"
        cell.reveals_change |= "does not hold" in cell.error
        cell.outcome = Outcome.UNKNOWN if _IN_DOUBT.search(cell.error) else Outcome.REFUSED
    else:
        cell.outcome, cell.error = Outcome.DONE, ""
        if READS in cell.interface.traits:
            cell.shown = set(answer)
            cell.reveals_change |= AFTER in cell.shown

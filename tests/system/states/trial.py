"""Makes all calls in one state, and compares them with the same calls on a healthy store."""

from __future__ import annotations

import shutil
import threading
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import marram
from tests.server.serving import DEADLINE_S
from tests.shared.test_processes import until
from tests.system.states.calls import CALLS, Call, Effect, Scene

WORKS = "works"
Allowed = Mapping[Effect | str, Iterable[object]]
"""By a call's effect, or by its name: WORKS, or an error's class, or the code of a ServerError."""


def scenes_on(db: Any, backup: str = "") -> dict[Call, Scene]:
    spaces = {call.keyspace: None for call in CALLS}
    handles = {number: db.keyspace(number) if number else db for number in spaces}
    return {call: Scene(handles[call.keyspace], n, backup) for n, call in enumerate(CALLS)}


def contents_of(db: Any) -> dict[Call, object]:
    return {call: scene.contents() for call, scene in scenes_on(db).items()}


class Trial:
    """The calls on one handle. What they begin ahead of the state is begun at once."""

    def __init__(self, db: Any, backup: str = "backup") -> None:
        self.outcomes: dict[Call, object] = {}
        self.not_begun: set[Call] = set()
        self._scenes = scenes_on(db, backup)
        self._begun: dict[Call, tuple[object, ...]] = {}
        self._threads: dict[Call, threading.Thread] = {}
        self._made: set[Call] = set()
        self._go = threading.Event()
        for call, scene in self._scenes.items():
            try:
                self._begun[call] = (call.before(scene),) if call.before else ()
            except marram.Error as error:
                self.outcomes[call] = error
                self.not_begun.add(call)

    def one_by_one(self, ahead_of_each: Callable[[], None] = lambda: None) -> None:
        """Make the calls that have no thread of their own."""
        for call in self._begun:
            if call not in self._threads:
                ahead_of_each()
                self._make(call)

    def ready(self, calls: Iterable[Call] = CALLS) -> None:
        """Give each of these calls a thread, which waits for `go()`."""
        self._go = go = threading.Event()
        for call in calls:
            thread = threading.Thread(
                target=lambda call=call: go.wait() and self._make(call), daemon=True
            )
            self._threads[call] = thread
            thread.start()

    def go(self) -> None:
        self._go.set()

    def wait_for(self, count: int) -> None:
        """Return when so many calls have ended."""
        until(lambda: len(self.outcomes) >= count)

    def wait_for_all_to_begin(self) -> None:
        until(lambda: len(self._made) == len(CALLS))

    def join(self) -> None:
        for call, thread in self._threads.items():
            thread.join(3 * DEADLINE_S)
            assert not thread.is_alive(), f"{call.name} hangs"

    def _make(self, call: Call) -> None:
        self._made.add(call)
        try:
            self.outcomes[call] = call.make(self._scenes[call], *self._begun[call])
        except Exception as error:
            error.__cause__ = error.__context__ = None
            self.outcomes[call] = error.with_traceback(None)  # whose frames would keep sockets open

    def end(self) -> None:
        """Close the snapshots and transactions that are still open."""
        for call, begun in self._begun.items():
            if call.owner in ("Snapshot", "Transaction") or call.name == "TypedDB.on":
                for view in begun:
                    view.rollback() if call.owner == "Transaction" else view.close()


@dataclass
class Reference:
    """A filled directory, and what the calls return and leave behind if nothing is in their way."""

    directory: Path
    results: dict[Call, object] = field(default_factory=dict)
    filled: dict[Call, object] = field(default_factory=dict)
    begun: dict[Call, object] = field(default_factory=dict)
    after: dict[Call, object] = field(default_factory=dict)

    def make(self, engine: str, folder: Path) -> None:
        with marram.open(self.directory, engine=engine, durability="none") as db:
            for call, scene in scenes_on(db).items():
                scene.fill(call)
            db.put(b"ballast", bytes(200_000))
            db.checkpoint()
            self.filled = contents_of(db)
        with marram.open(self.copy_to(folder / "healthy"), durability="none") as db:
            trial = Trial(db, str(folder / "backup"))
            self.begun = contents_of(db)
            trial.one_by_one()
            self.results, self.after = trial.outcomes, contents_of(db)
        assert not [error for error in self.results.values() if isinstance(error, Exception)]

    def copy_to(self, directory: Path) -> Path:
        return shutil.copytree(self.directory, directory)

    def check(self, trial: Trial, directory: Path, allowed: Allowed) -> None:
        """Each call has worked, or has raised what is allowed and changed nothing."""
        trial.end()
        with marram.open(directory) as db:
            contents = contents_of(db)
            db.verify()
        wrong = defaultdict(list)
        for call in CALLS:
            outcome, expected = trial.outcomes[call], _expected(call, allowed)
            left = [self.begun[call]]
            if call in trial.not_begun:  # what it builds on adds to the store, and was refused
                left, expected = [self.filled[call]], list(allowed.get(Effect.ADDS, ()))
            if not isinstance(outcome, Exception):
                left = [self.after[call]]
            elif isinstance(outcome, marram.OutcomeUnknown):
                left.append(self.after[call])
            if not any(_is(outcome, kind) for kind in expected):
                wrong[f"{outcome!r:.100}, and not {expected}"].append(call.name)
            elif _is(outcome, WORKS) and outcome != self.results[call]:
                wrong[f"{outcome!r}, and not {self.results[call]!r}"].append(call.name)
            elif contents[call] not in left:
                wrong[f"{outcome!r:.100} has left {contents[call]}"].append(call.name)
        assert not wrong, "\n".join(f"{what}: {', '.join(names)}" for what, names in wrong.items())


def _expected(call: Call, allowed: Allowed) -> list[object]:
    return list(allowed.get(call.name) or allowed.get(call.effect) or [WORKS])


def _is(outcome: object, kind: object) -> bool:
    if kind is WORKS:
        return not isinstance(outcome, Exception)
    if isinstance(kind, type):
        return isinstance(outcome, kind)
    return isinstance(outcome, marram.ServerError) and outcome.code == kind

"""Writers: each has keys of its own and a model of them, so it knows every answer in advance.

An error is accepted only if the system says that it may happen now. The writer then reads all its
keys: they must be unchanged, or, if the outcome is unknown, may show the whole operation.
"""

from __future__ import annotations

import threading
from collections.abc import Iterable, Iterator
from concurrent.futures import Future
from contextlib import AbstractContextManager, contextmanager
from reprlib import Repr
from typing import Any

from tests.system.stress import wires
from tests.system.stress.operations import ONLY_FREE, REDIS_ONLY, Shape, State, Step
from tests.system.stress.plan import Plan
from tests.system.stress.processes import Caller, Raised, result_of
from tests.system.stress.systems import System

_WEIGHTS = {"put": 5, "delete_range": 0.3, "jobs": 0.3, "lock": 0.3, "hold": 0.5}
_KEYSPACES = (0, 1, 15, 1)
_ENDINGS = (b"", b"\0", b"\n", b"\xff", b"/ %+", "é".encode(), b"a", b"aa", b"aaaaaaaa")

_repr = Repr()
_repr.maxother, _repr.maxtuple = 90, 8
shown = _repr.repr


def _shape(plan: Plan, number: int) -> Shape:
    random, prefix = plan.random(f"shape {number}"), b"{w%d}" % number
    stems = [b"k%d" % stem for stem in range(random.choice((2, 4, 12)))]
    keys = [prefix + stem + ending for stem in stems for ending in _ENDINGS]
    if "long keys" in plan.traits:
        keys += [prefix + b"k" * size for size in range(8, 1800, 40)]
    random.shuffle(keys)
    sizes, counts = (0, 10, 10, 100, 100, 300, 1500), (1, 1, 2, 2, 5, 12, 40)
    # With the real thresholds, only really large data takes the rare paths. It is rare itself.
    is_large = not plan.is_shrunk and not plan.is_foreign and plan.bound in ("none", "roomy")
    if "long values" in plan.traits or is_large:
        sizes = (*sizes * 4, 5000, 5000, 20_000, 90_000, *[1_500_000] * is_large)
    if "many keys" in plan.traits:
        counts = (*counts * 6, 100, *[600] * (not plan.is_foreign), *[13_000] * is_large)
    fill_max = 100 if plan.system == "etcd" else 10_000  # etcd takes 128 operations at once
    if plan.system == "shards" and plan.is_shrunk:
        fill_max = 25  # a move may take a round trip for each key, and starts over at each clear
    return Shape(prefix, keys, sizes, counts, has_ttls=plan.bound != "evicting", fill_max=fill_max)


class Writer:
    """state: the model. forks: how many of the next operations run in forked children."""

    def __init__(self, plan: Plan, number: int, system: System) -> None:
        self.number, self.shape = number, _shape(plan, number)
        self.keyspace = _KEYSPACES[number] if "keyspaces" in plan.traits else 0
        self.state: State = {}
        self.forks = 0
        self._plan, self._system = plan, system
        self._random = plan.random(f"writer {number}")
        self._caller = Caller()
        self._turn = threading.Lock()  # held during an operation, and during a pause
        self._past: list[State] = [{}]
        self._lock = threading.Lock()
        self._possible = [self.state]  # what the store may hold now; guarded by _lock
        self._seen: list[State] | None = None  # all that it may have held during a copy; so too

    def begin(self, steps: int, halfway: threading.Event) -> Future[None]:
        """Do a round's operations on a thread. Set `halfway` once some are done, or at an error."""
        future: Future[None] = Future()
        names = sorted(self._plan.operations)
        # Each writer has favourites, so that some collections get a long history.
        weights = [
            _WEIGHTS.get(name, 1) * self._plan.random(f"{self.number} {name}").choice((1, 1, 1, 6))
            for name in names
        ]

        def work() -> None:
            try:
                for done, name in enumerate(self._random.choices(names, weights, k=steps)):
                    if done == steps // 3:
                        halfway.set()
                    with self._turn:
                        self.operate(name)
                future.set_result(None)
            except BaseException as error:
                future.set_exception(error)
            halfway.set()

        threading.Thread(target=work, daemon=True).start()
        return future

    def operate(self, name: str) -> None:
        """Draw an operation of this name, have it carried out, and check what happens."""
        step, face = Step(self.shape, self._random, self.state), self._face(name)
        arguments, expected = getattr(step, name)()
        what = f"writer {self.number}, {face}: {name}{shown(arguments)}"
        print(what, flush=True)
        self._may_hold(self.state, step.state)
        try:
            answer = self._ask(face, name, arguments)
        except Raised as error:
            print(f"writer {self.number}: {error.name}", flush=True)
            is_allowed = self._system.may_raise(error.name, name in ONLY_FREE | {"jobs"})
            assert is_allowed, f"{what} raised {error}"
            is_unknown = error.name in ("OutcomeUnknown", "Gone")
            self._settle(f"after {what} raised {error}", step.state if is_unknown else self.state)
        else:
            assert answer == expected, f"{what} gave {shown(answer)}, not {shown(expected)}"
            self.state = step.state
        self._may_hold(self.state)

    def check_store(self) -> None:
        """Check that the store holds what the model does."""
        self._settle("the store", self.state)

    def paused(self) -> AbstractContextManager[object]:
        """Begin no operation during the block."""
        return self._turn

    def go_back(self) -> None:
        """The writer's shard was lost: go on from whichever earlier state the store now holds."""
        self._settle("the store, after a loss", *self._past)
        self._may_hold(self.state)

    def write_aside(self, key: bytes, value: bytes | None) -> None:
        """Put or delete a key that is not in the model."""
        request = "operate", "handle", None, self.keyspace, "batch", ({key: value},)
        self._system.persistently(lambda: self._caller.ask(self._system.program, *request))

    def close(self) -> None:
        self._caller.close()

    @contextmanager
    def recording(self) -> Iterator[list[State]]:
        """Collect all states that the store may have during the block."""
        with self._lock:
            self._seen = seen = list(self._possible)
        yield seen
        with self._lock:
            self._seen = None

    def _may_hold(self, *states: State) -> None:
        with self._lock:
            self._possible = list(states)
            if self._plan.system == "shards":
                self._past.append(states[-1])
            if self._seen is not None:
                self._seen.append(states[-1])

    def _face(self, name: str) -> str:
        faces = [
            face
            for face in sorted(self._plan.faces)
            if hasattr(wires.FACES[face], name)
            and (not self.keyspace or issubclass(wires.FACES[face], wires.Resp))
        ]
        return self._random.choice(faces + ["handle"] * (name not in REDIS_ONLY))

    def _ask(self, face: str, name: str, arguments: Any) -> Any:
        program = self._system.program_of(self.number)
        if self.forks and face == "handle":
            self.forks -= 1
            reply = self._caller.ask(program, "operate_in_child", self.keyspace, name, arguments)
            if self._plan.system != "embedded":
                return result_of(reply)
            # The store belongs to the parent, which must not notice the child.
            assert reply[0] in ("Forked", "Locked"), f"{name} in a child: {shown(reply)}"
        address = None if face == "handle" else self._system.address(face)
        return self._caller.ask(program, "operate", face, address, self.keyspace, name, arguments)

    def _settle(self, what: str, *others: State) -> None:
        """Read the writer's keys, which must be as in the model or in one of `others`."""
        asked = ("operate", "handle", None, self.keyspace, "content")
        arguments = self.shape.prefix, not self._plan.is_foreign, self._plan.system == "etcd"
        found = self._system.persistently(
            lambda: self._caller.ask(self._system.program_of(self.number), *asked, arguments)
        )
        self.state = check_one_of([self.state, *others], found, what)


def check_one_of(states: Iterable[State], found: State, what: str) -> State:
    """Return the first of the states that `found`, from handles.content(), shows."""
    differences = []
    for expected in states:
        if expected == found:
            return expected
        keys = [key for key in expected | found if expected.get(key) != found.get(key)]
        differences.append(
            [f"{shown(k)}: {shown(found.get(k))}, not {shown(expected.get(k))}" for k in keys]
        )
    least = min(differences, key=len)
    raise AssertionError("\n  ".join([f"{what}: {len(least)} keys are wrong", *least[:8]]))

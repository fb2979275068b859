"""What a seed draws. Drawing runs nothing, so tests can ask what a set of seeds covers.

Each choice has a generator of its own, seeded with its name. So a new option or event changes
little of what a known seed does.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, fields
from random import Random
from typing import TypeVar

from tests.slow_disks import slow_sync_ms
from tests.system.stress import knobs, options
from tests.system.stress.operations import COLLECTIONS, OPERATIONS, REDIS_ONLY
from tests.system.stress.seeds import OF_FAULTS

T = TypeVar("T")

SYSTEMS = {
    "embedded": 36,
    "shared": 22,
    "server": 26,
    "cluster": 6,
    "shards": 4,
    "etcd": 3,
    "postgres": 3,
}
"""With their shares of the seeds: the cheap ones have most."""

_LOCAL = {"embedded", "shared"}
_SERVED = {"server", "cluster", "shards"}
_OWN = _LOCAL | _SERVED

FACES = {
    "resp": _SERVED,
    "multi": _SERVED,
    "lua": _SERVED,
    "http": _SERVED,
    "grpc": _SERVED,
    "frames": {"server"},
}
"""The ways to a store besides a handle. This and the next tables say which systems have each."""

EVENTS = {
    "checkpoint": _OWN - {"shards"},
    "compact": _OWN - {"shards"},
    "verify": _OWN - {"shards"},
    "slow": _OWN,
    "all slow": _OWN,
    "full": _LOCAL | {"server"},
    "fork": _OWN | {"postgres"},
    "reopen": _OWN,
    "kill": set(SYSTEMS),
    "power": _OWN,
    "visit": {"shared"},
    "owner": {"shared"},
    "restore": _LOCAL | {"server"},
    "pause": _SERVED,
    "replica": {"server"},
    "failover": {"server"},
    "handover": {"cluster"},
    "slots": {"shards"},
    "hot backup": _OWN - {"shards"},
    "hot dump": {"shared", "server", "cluster"},
    "hot rdb": {"server", "cluster"},
    "script": {"server"},
    "grow": {"shards"},
    "retire": {"shards"},
    "rewind": {"shards"},
    "give up": {"shards"},
    "stranger": {"shards"},
    "misuse": {"shards"},
    "impostor": {"shards"},
    "absentee": {"shards"},
    "haunt": {"shards"},
    "blackout": {"shards"},
    "latecomer": {"shards"},
    "overfill": {"shards"},
}
LIVES = {"grow": 2, "retire": 2, "rewind": 4, "give up": 2, "stranger": 2, "misuse": 1}
"""The events that change which shards there are, with their weights."""
RETURNS = ("impostor", "absentee", "haunt", "blackout", "latecomer", "overfill")
"""The events in which marram has to refuse a shard or a move, or find slots an owner."""

COPIES = {
    "backup": _OWN - {"shards"},
    "series": _LOCAL | {"server"},
    "convert": _OWN - {"shards"},
    "bucket": _OWN - {"shards"},
    "bucket replica": {"embedded", "server"},
    "replica": {"server"},
    "dump": _OWN | {"postgres"},
    "rdb": {"server", "cluster"},
    "import": {"server", "cluster"},
    "migrate": _LOCAL | {"postgres"},
    "feed": set(SYSTEMS),
}

TRAITS = {
    "asyncio": set(SYSTEMS),
    "keyspaces": _LOCAL | {"server"},
    "long keys": set(SYSTEMS),
    "many keys": set(SYSTEMS),
    "long values": set(SYSTEMS),
    "late reader": set(SYSTEMS),
    "password": _SERVED,
    "password file": _SERVED,
    "users file": _SERVED,
    "tls": _SERVED,
    "acks": {"server"},
    "lease": {"cluster"},
    "lone voter": {"cluster"},
    "encryption": _OWN - {"shards"},
    "visitors without bucket": {"shared"},
    "no near cache": {"shared"},
    "resident": {"shared"},
    "slow start": _SERVED,
}

BOUNDS = {"none": 12, "refusing": 3, "evicting": 3, "roomy": 2}
"""What `max_bytes` does: refuse writes, evict keys that no model has, or only count the uses."""

_LASTING = ("slow", "visit", "fork")  # the events during which another one may happen
_ENDING = ("reopen", "kill", "power", "restore", "failover")
_COSTLY = {
    "http": 0.25,
    "grpc": 0.25,
    "tls": 0.12,
    "bucket replica": 0.12,
    "replica": 0.5,
    "acks": 0.6,
}
_NEEDS = {"restore": "bucket", "replica": "replica", "failover": "replica"}
_WITHOUT_BUCKET = (14,)  # permanent seeds whose shared directory would draw one


@dataclass(frozen=True)
class Plan:
    """rounds: the events that happen together. steps: each writer's operations in a round."""

    seed: int
    system: str
    engine: str
    durability: str
    bound: str
    traits: frozenset[str]
    faces: frozenset[str]
    operations: frozenset[str]
    copies: frozenset[str]
    rounds: tuple[tuple[str, ...], ...]
    writers: int
    steps: int
    is_shrunk: bool

    def random(self, purpose: str) -> Random:
        """A generator that depends only on the seed and the purpose."""
        return Random(f"{self.seed} {purpose}")

    @property
    def is_foreign(self) -> bool:
        return self.system not in _OWN

    @property
    def events(self) -> set[str]:
        return {name for names in self.rounds for name in names}

    def is_idle_at(self, round_: int) -> bool:
        """Whether the events of a round happen before the writers begin, and not in the middle."""
        return self.random(f"idle {round_}").random() < 0.3

    def steps_at(self, round_: int) -> int:
        """Each writer's operations in a round. On slow disks few fill as much time."""
        return 9 if "all slow" in self.rounds[round_] else self.steps

    def knobs(self) -> dict[str, int]:
        """The knobs that are shrunk: none, half or all."""
        share = self.random("knobs").choice((0.5, 1.0)) if self.is_shrunk else 0
        drawn = {name: self.random(name) for name in knobs.declared()}
        return {name: knobs.small_value(name, r) for name, r in drawn.items() if r.random() < share}

    def tuning(self, life: str, engine: str, is_server: bool) -> dict[str, object]:
        """The options for one opening of a store, which `life` names."""
        table = options.OF_STORES | (options.OF_LSM if engine == "lsm" else {})
        chosen = {}
        for name, values in (table | (options.OF_SERVERS if is_server else {})).items():
            random = self.random(f"{life} {name}")
            if random.random() < (
                0.8 if name in ("memtable_bytes", "checkpoint_log_bytes") else 0.4
            ):
                chosen[name] = random.choice(values)
        return chosen

    def features(self) -> set[str]:
        """All that it draws, with the options of the first opening only."""
        found = {f"system {self.system}", f"shrunk {self.is_shrunk}"}
        groups: dict[str, Iterable[str]] = {
            "trait": self.traits,
            "face": self.faces,
            "operation": self.operations,
            "copy": self.copies,
            "event": self.events,
            "knob": self.knobs(),
        }
        if not self.is_foreign:
            found |= {f"engine {self.engine}", f"durability {self.durability}"}
            found.add(f"bound {self.bound}")
            groups["option"] = self.tuning("a 1", self.engine, self.system in _SERVED)
        return found | {f"{kind} {name}" for kind, names in groups.items() for name in names}

    def __str__(self) -> str:
        values = {field.name: getattr(self, field.name) for field in fields(self)}
        return "\n".join(
            f"{name:>12}: {', '.join(sorted(value)) if isinstance(value, frozenset) else value}"
            for name, value in values.items()
        )


def all_features() -> set[str]:
    """All that seeds can draw."""
    groups: dict[str, Iterable[object]] = {
        "system": SYSTEMS,
        "shrunk": (False, True),
        "engine": ("memory", "lsm"),
        "bound": BOUNDS,
        "durability": ("sync", "interval", "none"),
        "trait": TRAITS,
        "face": FACES,
        "operation": OPERATIONS,
        "copy": COPIES,
        "event": EVENTS,
        "knob": knobs.declared(),
        "option": options.OF_STORES | options.OF_LSM | options.OF_SERVERS,
    }
    return {f"{kind} {name}" for kind, names in groups.items() for name in names}


def draw(seed: int) -> Plan:
    """The plan of a seed."""

    def one(purpose: str, weights: Mapping[T, float]) -> T:
        return Random(f"{seed} {purpose}").choices(list(weights), list(weights.values()))[0]

    def some(kind: str, table: Mapping[str, set[str]], share: float) -> set[str]:
        return {
            name
            for name, systems in table.items()
            if system in systems
            and Random(f"{seed} {kind} {name}").random() < _COSTLY.get(name, share)
        }

    system = one("system", SYSTEMS)
    durability = one("durability", {"sync": 2, "interval": 1, "none": 1})
    if system in ("cluster", "shards"):
        durability = "sync"
    bound = one("bound", BOUNDS) if system in _LOCAL | {"server"} else "none"
    traits, faces = some("trait", TRAITS, 0.3), some("face", FACES, 0.5)
    # Few systems have followers, and only these faces go through them.
    if system == "cluster" and "lone voter" not in traits:
        faces |= {"http", "grpc"}
    copies = some("copy", COPIES, 0.35)
    if seed in _WITHOUT_BUCKET:
        copies.discard("bucket")
    if "bucket replica" in copies:
        copies.add("bucket")
    if "replica" not in copies:
        traits.discard("acks")
    if "feed" not in copies:
        traits.discard("late reader")
    if "bucket" not in copies:
        traits -= {"encryption", "visitors without bucket"}

    operations = some("operation", {name: set(SYSTEMS) for name in OPERATIONS}, 0.6) | {"put"}
    if system not in _OWN:
        operations -= COLLECTIONS | {"brief"}
    if system not in _LOCAL | {"server"}:
        operations.discard("exclusive")
    if not faces & {"resp", "multi", "lua"}:
        operations -= REDIS_ONLY
    if bound == "evicting":  # only keys with a time to live are evicted: let no model's have one
        operations = operations - {"expire", "hash_expire"} | {"fill"}

    events = [
        name
        for name, systems in EVENTS.items()
        if system in systems
        and _NEEDS.get(name, "") in copies | {""}
        and not (name == "power" and durability != "sync")
        and not (name == "fork" and "grpc" in faces and system == "server")
        and not (name == "handover" and "lone voter" in traits)
        and not (name in ("restore", "failover") and copies & {"bucket replica", "series"})
        and not (name == "restore" and ("replica" in copies or "resident" in traits))
        and not (name in ("rewind", "give up", *RETURNS) and "feed" in copies)  # it would go back
        and not (name == "failover" and ("bucket" in copies or "acks" not in traits))
    ]
    ordinary = [name for name in events if name not in ("all slow", "script", *LIVES, *RETURNS)]
    is_slow = "all slow" in events and slow_sync_ms(seed) and seed not in OF_FAULTS
    rounds = (
        _draw_rounds(Random(f"{seed} rounds"), ordinary)
        + _draw_slow(Random(f"{seed} slow"), ordinary if is_slow else [])
        + _draw_moves(Random(f"{seed} moves"), events if "bucket" in copies else [])
        + _draw_script(Random(f"{seed} script"), events)
        + _draw_lives(Random(f"{seed} lives"), [name for name in events if name in LIVES])
        + _draw_return(Random(f"{seed} return"), [name for name in events if name in RETURNS])
    )
    # grpcio cannot fork during a call. A server does without the fork, and a cluster without gRPC.
    if any("fork" in names for names in rounds):
        faces.discard("grpc")
    return Plan(
        seed,
        system,
        one("engine", {"memory": 1, "lsm": 1}),
        durability,
        bound,
        frozenset(traits),
        frozenset(faces),
        frozenset(operations),
        frozenset(copies),
        rounds,
        writers=one("writers", {1: 1, 2: 2, 3: 2, 4: 1}),
        steps=one("steps", {20: 2, 50: 2, 120: 1}),
        is_shrunk=one("shrunk", {True: 4, False: 1}),
    )


def _draw_rounds(random: Random, events: list[str]) -> tuple[tuple[str, ...], ...]:
    """Few kinds of events, so that each meets its own effects."""
    chosen = random.choices(events, _weights(events), k=random.randint(2, 5))
    rounds = []
    for _ in range(random.randint(2, 4)):
        name, lasting = random.choice(chosen), random.choice(_LASTING)
        # The child of a fork would outlive its program, and write when no writer expects it.
        fits = lasting in events and not (lasting == "fork" and name in _ENDING)
        fits &= lasting != name and (lasting, name) not in (
            ("visit", "owner"),
            ("visit", "restore"),
        )
        rounds.append((lasting, name) if fits and random.random() < 0.35 else (name,))
    return tuple(rounds)


def _draw_slow(random: Random, events: list[str]) -> tuple[tuple[str, ...], ...]:
    """A round whose event finds every disk slow."""
    others = [name for name in events if name != "slow"]
    return (("all slow", *random.choices(others, _weights(others))),) if others else ()


def _draw_moves(random: Random, events: list[str]) -> tuple[tuple[str, ...], ...]:
    """A round with a move and a kill, which every shared directory with a bucket gets."""
    return (random.choice((("owner",), ("visit", "kill"))),) if "owner" in events else ()


def _draw_script(random: Random, events: list[str]) -> tuple[tuple[str, ...], ...]:
    """Perhaps a last round, whose event meets a busy server. That would refuse to be copied."""
    if "script" not in events or random.random() > 0.3:
        return ()
    others = [name for name in events if name not in ("all slow", "script", "hot dump", "hot rdb")]
    return (("script", *random.choices(others, _weights(others))),)


def _draw_lives(random: Random, events: list[str]) -> tuple[tuple[str, ...], ...]:
    """Last rounds in which shards come and go, half of them while slots move."""
    count = random.randint(1, 3) if events else 0
    chosen = [random.choices(events, [LIVES[name] for name in events])[0] for _ in range(count)]
    return tuple(("slots", name) if random.random() < 0.5 else (name,) for name in chosen)


def _draw_return(random: Random, events: list[str]) -> tuple[tuple[str, ...], ...]:
    """A very last round, in which a shard or a move may have to be refused."""
    return ((random.choice(events),),) if events else ()


def _weights(events: list[str]) -> list[int]:
    """A system's own kinds of events weigh more."""
    return [3 if len(EVENTS[name]) == 1 else 1 for name in events]

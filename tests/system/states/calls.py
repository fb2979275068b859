"""One call of every public method, each on keys of its own, so that all can run at once."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto
from itertools import islice
from typing import Any

HOUR = 3600
LONG = b"a value that is longer than the one before" * 3


class Effect(Enum):
    """What a call does to the store. The manual says in these terms what works in which state."""

    NONE = auto()  # it does not reach the store
    READS = auto()  # keys that it names, or a snapshot that is open
    SCANS = auto()  # the newest state of a range, so it waits for all writes before it
    ADDS = auto()
    FREES = auto()  # or writes no more than a full store admits
    TENDS = auto()  # it writes files, and changes no key


class Scene:
    """The keys of one call, and views of them."""

    def __init__(self, db: Any, number: int, backup: str) -> None:
        self.db, self.name, self.backup = db, f"{number:03}/", backup
        self.prefix, self.end = self.name.encode(), b"%03d0" % number
        self.key, self.other, self.new = (self.prefix + end for end in (b"k", b"o", b"n"))
        self.hash, self.list = db.hash(self.prefix + b"h"), db.list(self.prefix + b"l")
        self.set, self.ranks = db.set(self.prefix + b"s"), db.sorted_set(self.prefix + b"z")
        self.typed = db.typed(str, int, prefix=self.name + "t/")
        self.queue = db.queue(self.name[:-1], lease=HOUR)
        self.lock = db.lock(self.name, ttl=HOUR)

    def fill(self, call: Call) -> None:
        self.db.put(self.key, b"7", ttl=HOUR)
        self.db.put(self.other, b"other")
        if call.owner == "Hash":
            self.hash.update({b"a": b"1", b"b": b"2"})
            self.hash.expire(b"b", HOUR)
        elif call.owner == "List":
            self.list.extend([b"a", b"b", b"c"])
        elif call.owner == "Set":
            self.set.add(b"a")
        elif call.owner == "SortedSet":
            self.ranks.update({b"a": 1, b"b": 2})
        elif call.owner == "TypedDB":
            self.typed.put("a", 1, ttl=HOUR)
        elif call.owner in ("Queue", "Job"):
            self.queue.put("work", attempts=1 if "revive" in call.name else 5)

    def contents(self) -> dict[str, object]:
        """All that a call of this scene can have changed."""
        rows = self.db.scan(self.prefix)
        return {
            "rows": [(key, value, self.db.ttl(key) is None) for key, value in rows],
            "hash": [(*pair, self.hash.ttl(pair[0]) is None) for pair in sorted(self.hash.items())],
            "others": (list(self.list), sorted(self.set), list(self.ranks.items())),
            "jobs": tuple(self.queue.counts()),
            "locked": self.db.get(self.lock.key) is not None,
        }


@dataclass(frozen=True)
class Call:
    """name: "Class.method", and after a space what sets a variant apart.

    make: gets the scene, and what `before` has returned. Its result is the same on any store.
    before: what is begun ahead of the state, such as taking the job that `make` ends.
    keyspace: one of its own, for a call that meets every key.
    """

    name: str
    effect: Effect
    make: Callable[..., object]
    before: Callable[[Scene], object] | None = None
    keyspace: int = 0

    @property
    def owner(self) -> str:
        return self.name.partition(".")[0]


def _within(block: Any, work: Callable[[Any], object]) -> object:
    with block as part:
        return work(part)


def _first_events(watch: Any) -> list[object]:
    try:
        return [event.key for event in islice(watch, 1)]
    finally:
        watch.close()


def _memoized(scene: Scene) -> object:
    return scene.db.memoize(name=scene.name)(lambda number: number * number)(3)


def _held(scene: Scene) -> Any:
    assert scene.lock.acquire(timeout=0)
    return scene.lock


def _taken(scene: Scene) -> Any:
    return scene.queue.take(timeout=0)


def _dead(scene: Scene) -> Any:
    job = _taken(scene)
    job.retry()
    return job.id


def _snapshot(scene: Scene) -> Any:
    return scene.db.snapshot()


def _begun(scene: Scene) -> Any:
    transaction = scene.db.transaction()
    transaction.get(scene.key)
    return transaction


def _written(scene: Scene) -> Any:
    transaction = _begun(scene)
    transaction.put(scene.new, LONG)
    return transaction


def _gone(result: object) -> None:
    """Drop a result that differs from store to store."""


NONE, READS, SCANS, ADDS, FREES, TENDS = Effect

# fmt: off
_HANDLE = [
    Call("Handle.get", READS, lambda s: s.db.get(s.key)),
    Call("Handle.get_many", READS, lambda s: s.db.get_many([s.key, s.new])),
    Call("Handle.ttl", READS, lambda s: s.db.ttl(s.key) > 0),
    Call("Handle.count", SCANS, lambda s: s.db.count(s.prefix)),
    Call("Handle.keys_of", SCANS, lambda s: list(s.db.keys_of(prefix=s.prefix))),
    Call("Handle.scan", SCANS, lambda s: list(s.db.scan(s.prefix))),
    Call("Handle.scan_chunks", SCANS, lambda s: [list(c) for c in s.db.scan_chunks(s.prefix)]),
    Call("Handle.keys", SCANS, lambda s: list(s.db.keys()), keyspace=1),
    Call("Handle.items", SCANS, lambda s: list(s.db.items()), keyspace=1),
    Call("Handle.values", SCANS, lambda s: list(s.db.values()), keyspace=1),
    Call("Handle.__len__", SCANS, lambda s: len(s.db), keyspace=1),
    Call("Handle.__contains__", READS, lambda s: s.key in s.db),
    Call("Handle.keyspace", READS, lambda s: s.db.keyspace(2).get(s.key)),
    Call("Handle.position", SCANS, lambda s: _gone(s.db.position)),
    Call("Handle.stats", READS, lambda s: _gone(s.db.stats())),
    Call("Handle.verify", SCANS, lambda s: _gone(s.db.verify())),
    Call("Handle.snapshot", SCANS, lambda s: _within(s.db.snapshot(), lambda v: v.get(s.key))),
    Call("Handle.watch", SCANS, lambda s: _first_events(s.db.watch(s.key, snapshot=True))),
    Call("Handle.put", ADDS, lambda s: s.db.put(s.new, LONG)),
    Call("Handle.put with keep_ttl", ADDS, lambda s: s.db.put(s.key, LONG, keep_ttl=True)),
    Call("Handle.put_many", ADDS, lambda s: s.db.put_many({s.new: LONG}, ttl=HOUR)),
    Call("Handle.update", ADDS, lambda s: s.db.update({s.new: LONG})),
    Call("Handle.load", ADDS, lambda s: s.db.load([(s.new, LONG)])),
    Call("Handle.setdefault", ADDS, lambda s: s.db.setdefault(s.new, LONG)),
    Call("Handle.increment", ADDS, lambda s: s.db.increment(s.new)),
    Call("Handle.increment with a ttl", ADDS, lambda s: s.db.increment(s.new, ttl=HOUR)),
    Call("Handle.compare_and_set", ADDS, lambda s: s.db.compare_and_set(s.key, b"7", LONG)),
    Call("Handle.commit_if", ADDS, lambda s: bool(s.db.commit_if({s.key: b"7"}, {s.new: LONG}))),
    Call("Handle.run", ADDS, lambda s: s.db.run(lambda t: t.put(s.new, t.get(s.key)))),
    Call("Handle.memoize", ADDS, _memoized),
    Call("Handle.transaction exclusive", ADDS,
         lambda s: _within(s.db.transaction(exclusive=True), lambda t: t.put(s.new, LONG))),
    Call("Handle.delete", FREES, lambda s: s.db.delete(s.key)),
    Call("Handle.pop", FREES, lambda s: s.db.pop(s.key)),
    Call("Handle.popitem", FREES, lambda s: s.db.popitem(), keyspace=3),
    Call("Handle.clear", FREES, lambda s: s.db.clear(), keyspace=4),
    Call("Handle.expire", FREES, lambda s: s.db.expire(s.other, HOUR)),
    Call("Handle.expire_many", FREES, lambda s: s.db.expire_many([s.other, s.new], HOUR)),
    Call("Handle.persist", FREES, lambda s: s.db.persist(s.key)),
    Call("Handle.compare_and_set to None", FREES,
         lambda s: s.db.compare_and_set(s.key, b"7", None)),
    Call("Handle.commit_if that deletes", FREES,
         lambda s: bool(s.db.commit_if({s.key: b"7"}, {s.key: None}))),
    Call("Handle.sync", TENDS, lambda s: _gone(s.db.sync())),
    Call("Handle.checkpoint", TENDS, lambda s: _gone(s.db.checkpoint())),
    Call("Handle.compact", TENDS, lambda s: _gone(s.db.compact())),
    Call("Handle.backup", TENDS, lambda s: _gone(s.db.backup(s.backup))),
]

_VIEWS = [
    Call("Batch.put", ADDS, lambda s: _within(s.db.batch(), lambda b: b.put(s.new, LONG))),
    Call("Batch.delete", FREES, lambda s: _within(s.db.batch(), lambda b: b.delete(s.key))),
    Call("Batch.delete_range", FREES,
         lambda s: _within(s.db.batch(), lambda b: b.delete_range(s.prefix, s.end))),
    Call("Snapshot.get", READS, lambda s, v: v.get(s.key), _snapshot),
    Call("Snapshot.get_many", READS, lambda s, v: v.get_many([s.key, s.new]), _snapshot),
    Call("Snapshot.scan", READS, lambda s, v: list(v.scan(s.prefix)), _snapshot),
    Call("Snapshot.scan_chunks", READS,
         lambda s, v: [list(chunk) for chunk in v.scan_chunks(s.prefix)], _snapshot),
    Call("Snapshot.close", NONE, lambda s, v: v.close(), _snapshot),
    Call("Transaction.get", READS, lambda s, t: t.get(s.other), _begun),
    Call("Transaction.scan", READS, lambda s, t: list(t.scan(s.prefix)), _written),
    Call("Transaction.scan_chunks", READS,
         lambda s, t: [row for rows in t.scan_chunks(s.prefix) for row in rows], _written),
    Call("Transaction.rollback", NONE, lambda s, t: t.rollback(), _written),
    Call("Transaction.commit", ADDS, lambda s, t: _gone(t.commit()), _written),
    Call("Transaction.put", ADDS,
         lambda s: _within(s.db.transaction(), lambda t: t.put(s.new, LONG))),
    Call("Transaction.delete", FREES,
         lambda s: _within(s.db.transaction(), lambda t: t.delete(s.key))),
]

_COLLECTIONS = [
    Call("Hash.get", READS, lambda s: s.hash.get(b"a")),
    Call("Hash.get_many", READS, lambda s: s.hash.get_many([b"a", b"n"])),
    Call("Hash.copy", READS, lambda s: s.hash.copy()),
    Call("Hash.keys", READS, lambda s: sorted(s.hash.keys())),
    Call("Hash.items", READS, lambda s: sorted(s.hash.items())),
    Call("Hash.values", READS, lambda s: sorted(s.hash.values())),
    Call("Hash.ttl", READS, lambda s: s.hash.ttl(b"b") > 0),
    Call("Hash.put", ADDS, lambda s: s.hash.put(b"n", LONG)),
    Call("Hash.update", ADDS, lambda s: s.hash.update({b"n": LONG})),
    Call("Hash.setdefault", ADDS, lambda s: s.hash.setdefault(b"n", LONG)),
    Call("Hash.increment", ADDS, lambda s: s.hash.increment(b"n")),
    Call("Hash.expire", FREES, lambda s: s.hash.expire(b"a", HOUR)),
    Call("Hash.persist", FREES, lambda s: s.hash.persist(b"b")),
    Call("Hash.delete", FREES, lambda s: s.hash.delete(b"a")),
    Call("Hash.delete_many", FREES, lambda s: s.hash.delete_many([b"a", b"n"])),
    Call("Hash.pop", FREES, lambda s: s.hash.pop(b"a")),
    Call("Hash.popitem", FREES, lambda s, _: s.hash.popitem(), lambda s: s.hash.delete(b"a")),
    Call("Hash.clear", FREES, lambda s: s.hash.clear()),
    Call("List.copy", READS, lambda s: s.list.copy()),
    Call("List.count", READS, lambda s: s.list.count(b"b")),
    Call("List.index", READS, lambda s: s.list.index(b"b")),
    Call("List.__getitem__", READS, lambda s: (s.list[1], s.list[1:])),
    Call("List.__setitem__", ADDS, lambda s: s.list.__setitem__(1, LONG)),
    Call("List.append", ADDS, lambda s: s.list.append(LONG)),
    Call("List.appendleft", ADDS, lambda s: s.list.appendleft(LONG)),
    Call("List.extend", ADDS, lambda s: s.list.extend([LONG])),
    Call("List.extendleft", ADDS, lambda s: s.list.extendleft([LONG])),
    Call("List.pop", FREES, lambda s: s.list.pop()),
    Call("List.popleft", FREES, lambda s: s.list.popleft()),
    Call("List.remove", FREES, lambda s: s.list.remove(b"b")),
    Call("List.trim", FREES, lambda s: s.list.trim(1)),
    Call("List.clear", FREES, lambda s: s.list.clear()),
    Call("Set.copy", READS, lambda s: s.set.copy()),
    Call("Set.isdisjoint", READS, lambda s: s.set.isdisjoint({b"a"})),
    Call("Set.add", ADDS, lambda s: s.set.add(LONG)),
    Call("Set.update", ADDS, lambda s: s.set.update([LONG])),
    Call("Set.difference_update", FREES, lambda s: s.set.difference_update([b"a"])),
    Call("Set.discard", FREES, lambda s: s.set.discard(b"a")),
    Call("Set.remove", FREES, lambda s: s.set.remove(b"a")),
    Call("Set.pop", FREES, lambda s: s.set.pop()),
    Call("Set.clear", FREES, lambda s: s.set.clear()),
    Call("SortedSet.get", READS, lambda s: s.ranks.get(b"a")),
    Call("SortedSet.get_many", READS, lambda s: s.ranks.get_many([b"a", b"n"])),
    Call("SortedSet.copy", READS, lambda s: s.ranks.copy()),
    Call("SortedSet.keys", READS, lambda s: list(s.ranks.keys())),
    Call("SortedSet.items", READS, lambda s: list(s.ranks.items())),
    Call("SortedSet.values", READS, lambda s: list(s.ranks.values())),
    Call("SortedSet.by_rank", READS, lambda s: list(s.ranks.by_rank(1))),
    Call("SortedSet.by_score", READS, lambda s: list(s.ranks.by_score(2))),
    Call("SortedSet.rank", READS, lambda s: s.ranks.rank(b"b")),
    Call("SortedSet.put", ADDS, lambda s: s.ranks.put(LONG, 3)),
    Call("SortedSet.update", ADDS, lambda s: s.ranks.update({LONG: 3})),
    Call("SortedSet.setdefault", ADDS, lambda s: s.ranks.setdefault(LONG, 3)),
    Call("SortedSet.increment", ADDS, lambda s: s.ranks.increment(LONG)),
    Call("SortedSet.delete", FREES, lambda s: s.ranks.delete(b"a")),
    Call("SortedSet.pop", FREES, lambda s: s.ranks.pop(b"a")),
    Call("SortedSet.popitem", FREES, lambda s: s.ranks.popitem()),
    Call("SortedSet.popmin", FREES, lambda s: s.ranks.popmin()),
    Call("SortedSet.popmax", FREES, lambda s: s.ranks.popmax()),
    Call("SortedSet.remove_by_rank", FREES, lambda s: s.ranks.remove_by_rank(1)),
    Call("SortedSet.remove_by_score", FREES, lambda s: s.ranks.remove_by_score(2)),
    Call("SortedSet.clear", FREES, lambda s: s.ranks.clear()),
]

_RECIPES = [
    Call("TypedDB.key", NONE, lambda s: s.typed.key("a")),
    Call("TypedDB.get", READS, lambda s: s.typed.get("a")),
    Call("TypedDB.get_many", READS, lambda s: s.typed.get_many(["a", "n"])),
    Call("TypedDB.ttl", READS, lambda s: s.typed.ttl("a") > 0),
    Call("TypedDB.count", SCANS, lambda s: s.typed.count()),
    Call("TypedDB.keys", SCANS, lambda s: list(s.typed.keys())),
    Call("TypedDB.items", SCANS, lambda s: list(s.typed.items())),
    Call("TypedDB.values", SCANS, lambda s: list(s.typed.values())),
    Call("TypedDB.scan", SCANS, lambda s: list(s.typed.scan())),
    Call("TypedDB.sample", SCANS, lambda s: s.typed.sample(1)),
    Call("TypedDB.on", READS, lambda s, v: s.typed.on(v).get("a"), _snapshot),
    Call("TypedDB.watch", SCANS, lambda s: _first_events(s.typed.watch(snapshot=True))),
    Call("TypedDB.put", ADDS, lambda s: s.typed.put("n", 2)),
    Call("TypedDB.put_many", ADDS, lambda s: s.typed.put_many({"n": 2})),
    Call("TypedDB.load", ADDS, lambda s: s.typed.load([("n", 2)])),
    Call("TypedDB.setdefault", ADDS, lambda s: s.typed.setdefault("n", 2)),
    Call("TypedDB.increment", ADDS, lambda s: s.typed.increment("n")),
    Call("TypedDB.update", ADDS, lambda s: s.typed.update("a", lambda old: old + 10**30)),
    Call("TypedDB.edit", ADDS, lambda s: s.typed.edit("n", lambda _: None, default=1)),
    Call("TypedDB.expire", FREES, lambda s: s.typed.expire("a", 2 * HOUR)),
    Call("TypedDB.persist", FREES, lambda s: s.typed.persist("a")),
    Call("TypedDB.delete", FREES, lambda s: s.typed.delete("a")),
    Call("TypedDB.delete_range", FREES, lambda s: s.typed.delete_range("a", "b")),
    Call("TypedDB.pop", FREES, lambda s: s.typed.pop("a")),
    Call("TypedDB.popitem", FREES, lambda s: s.typed.popitem()),
    Call("TypedDB.clear", FREES, lambda s: s.typed.clear()),
    Call("Handle.queues", SCANS, lambda s: _gone(s.db.queues())),
    Call("Queue.counts", SCANS, lambda s: tuple(s.queue.counts())),
    Call("Queue.entries", SCANS, lambda s: [entry.value for entry in s.queue.entries()]),
    Call("Queue.put", ADDS, lambda s: _gone(s.queue.put("more"))),
    Call("Queue.put unique", ADDS, lambda s: _gone(s.queue.put("more", unique="key"))),
    Call("Queue.put_many", ADDS, lambda s: _gone(s.queue.put_many(["more"]))),
    Call("Queue.take", FREES, lambda s: _taken(s).value),
    Call("Queue.drop", FREES, lambda s, id: s.queue.drop(id), lambda s: s.queue.entries()[0].id),
    Call("Queue.revive", FREES, lambda s, id: s.queue.revive(id), _dead),
    Call("Job.renew", FREES, lambda s, job: job.renew(), _taken),
    Call("Job.retry", FREES, lambda s, job: job.retry(HOUR, "a reason"), _taken),
    Call("Job.release", FREES, lambda s, job: job.release(), _taken),
    Call("Job.done", FREES, lambda s, job: job.done(), _taken),
    Call("Lock.acquire", ADDS, lambda s: s.lock.acquire(timeout=0)),
    Call("Lock.renew", FREES, lambda s, lock: lock.renew(), _held),
    Call("Lock.release", FREES, lambda s, lock: lock.release(), _held),
]
# fmt: on

CALLS = [*_HANDLE, *_VIEWS, *_COLLECTIONS, *_RECIPES]

"""Which group has which keys: the map of slots, as the servers tell it.

Owns the map, a Route for each group, and how sorted parts become one; not connections
(connection.py, stream.py), nor what is asked (calls.py).

G1  what a leader says of its own slots is right at that moment. What it says of other groups' only
    helps to find them: they answer MOVED where it is wrong.
G2  an answer about all keys counts only if the groups that gave it had all slots between them, each
    slot once, both before and after. So no part is missing, nor told twice, while slots move.
G3  one group, or a server without one, costs a look at `slots`, which is None then.

Threading: any; readers see one whole map or another. The map is replaced, never changed.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Any, Generic, NamedTuple, Protocol, TypeVar

from marram.api.client.calls import Call, Pair, Slice, Slices
from marram.api.client.route import ClusterView, Member, Redirected, Route
from marram.api.client.url import Target
from marram.errors import ConnectionLost, CrossSlot, Error, ProtocolError, Unsupported
from marram.foundation.coding.position import Position
from marram.foundation.coding.slots import ALL_SLOTS, NO_SLOTS, SLOTS, Slots, slot_of, union

T = TypeVar("T")


class Shards:
    """All groups that a client knows. home: the one that it was connected to.

    slots: the group of each slot; None where `home` has them all. is_known: whether any server has
    been talked to; is_clustered: whether it was in a group. routes: the groups that have slots.
    """

    __slots__ = ("_by_member", "_turn", "home", "is_clustered", "is_known", "routes", "slots")

    def __init__(self, target: Target) -> None:
        self.home: Route = Route(target)
        self.routes: list[Route] = [self.home]
        self.slots: list[Route] | None = None
        self.is_known: bool = False
        self.is_clustered: bool = False
        self._by_member: dict[bytes, Route] = {}
        self._turn = 0  # of the groups, which is asked next about slots that are not found

    def route_of(self, key: bytes | None) -> Route:
        """The group that has a key; None: any that has keys."""
        slots = self.slots
        if slots is None:
            return self.home
        return self.routes[0] if key is None else slots[slot_of(key)]

    def learn(self, view: ClusterView | None, route: Route | None = None) -> None:
        """Take over what a server says (G1). None: it is in no group. route: whose it is, if that
        is known.
        """
        self.is_clustered = view is not None
        if view is not None and view != (None if route is None else route.view):
            self._learn(view, route)
        self.is_known = True

    def meet(self, members: Sequence[Member]) -> Route:
        """The group that has these members, the leader first; it may have no slots."""
        route = self._route(members)
        assert route is not None, "a group has members"
        route.meet(members, only=True)
        return route

    def split(self, keys: Sequence[bytes], *, by_slot: bool = False) -> list[list[int]]:
        """Indexes of the keys that each group has; or, by_slot, of those of each slot."""
        slots = self.slots
        if slots is None and not by_slot:
            return [list(range(len(keys)))] if keys else []
        parts: dict[Any, list[int]] = {}
        for index, key in enumerate(keys):
            slot = slot_of(key)
            parts.setdefault(slot if slots is None or by_slot else slots[slot], []).append(index)
        return list(parts.values())

    def split_again(self, keys: Sequence[bytes], part: list[int]) -> list[list[int]]:
        """Parts of a part that was refused as being of several groups."""
        again = [keys[index] for index in part]
        parts = self.split(again)
        if len(parts) == 1:  # nobody knows better yet: the keys of a slot are together in any case
            parts = self.split(again, by_slot=True)
        return [[part[at] for at in each] for each in parts]

    def node_to_ask(self, route: Route, error: Error, *, is_lost: bool) -> Target | None:
        """Who knows more after an error of a group. is_lost: all of its members were tried."""
        if isinstance(error, Redirected) and error.address is not None:
            return None if route.has(error.address) else route.at(error.address)
        others = [other for other in self.routes if other is not route]
        if not is_lost or not others:
            return None
        # In turn: a group is believed about its own slots alone. One may know what others do not.
        self._turn += 1
        return others[self._turn % len(others)].target

    def check_keyspace(self, keyspace: int) -> None:
        """Raises Unsupported: groups share the keys of keyspace 0 alone."""
        if keyspace and len(self.routes) > 1:
            raise Unsupported("several groups share the keys, and they have keyspace 0 alone")

    def check_position(self, position: Position | None) -> None:
        """Raises CrossSlot: a position is given, and nobody can say of which group."""
        if position is not None and len(self.routes) > 1:
            raise per_shard_error("positions")

    # -- private -----------------------------------------------------------------------------------

    def _learn(self, view: ClusterView, route: Route | None) -> None:
        own = self._by_member.get(view.member)
        if not self._by_member:
            own = self.home  # the first that tells is the group that the URL names
        if own is None:  # it need not be of `route`: the URL may name members of several groups
            mine = [slot_range for slot_range in view.ranges if slot_range.has(view.member)]
            own = self._route(mine[0].members if mine else ())
        if own is not None and view.member:
            self._by_member.setdefault(view.member, own)
        own = own or route
        found = list(self.slots or [self.home] * SLOTS)
        shards: dict[Route, Any] = {}
        for first, last, members in view.ranges:
            shard = self._route(members)
            assert shard is not None, "whoever has slots has members"
            shards[shard] = members
            old = found[first : last + 1]
            found[first : last + 1] = [
                shard if shard is own or known is own else known for known in old
            ]
        self.routes = list(dict.fromkeys(found))
        for shard, members in shards.items():
            shard.meet(members, only=len(shards) > 1)
        if own is not None:
            own.view = view
        self.slots = None if self.routes == [self.home] else found

    def _route(self, members: Sequence[Any]) -> Route | None:
        """The group that has any of these members, maybe a new one."""
        if not members:
            return None
        known = [self._by_member[each.id] for each in members if each.id in self._by_member]
        if not known:
            leader = members[0]
            target = replace(self.home.target, host=leader.host, port=leader.port, others=())
            known = [self._by_member.setdefault(min(each.id for each in members), Route(target))]
        for each in members:
            self._by_member.setdefault(each.id, known[0])
        return known[0]


Groups = Shards  # the name that the node's tests import


# -- answers about all keys ------------------------------------------------------------------------


class Answer(Protocol):
    """Of one group. slots: what it had all the while."""

    @property
    def slots(self) -> Slots: ...


A = TypeVar("A", bound=Answer)


class Part(NamedTuple, Generic[T]):
    """A value as an Answer."""

    value: T
    slots: Slots


def with_slots(call: Call[T], *, is_clustered: bool) -> Call[Part[T]]:
    """A call, and which slots its group has before and after it; a server in no group has all."""
    if not is_clustered:
        return Call(call.commands, lambda replies: Part(call.read(replies), ALL_SLOTS))

    def read(replies: list[Any]) -> Part[T]:
        value = call.read(replies[1:-1])
        return Part(value, slots_in(replies[0]) if replies[0] == replies[-1] else NO_SLOTS)

    share = (b"CLUSTER", b"SHARE")
    return Call([share, *call.commands, share], read, call.writes, call.patient, call.key)


def slots_in(share: Any) -> Slots:
    """What CLUSTER SHARE says: "0-5460,7000"; "" by who does not lead."""
    if not isinstance(share, bytes):
        raise ProtocolError("the server does not say which slots its group has")
    return Slots.read(share.decode())


def cover_all_slots(parts: Iterable[Answer]) -> bool:
    """Whether these groups had all slots between them, each once (G2)."""
    shares = [part.slots for part in parts]
    return sum(map(len, shares)) == SLOTS and union(shares) == ALL_SLOTS


def uncovered_slots_error() -> ConnectionLost:
    """What cover_all_slots() comes to in the end."""
    return ConnectionLost("some keys are with none of the groups that answer")


def rows_in_slots(slots: Slots, rows: list[Pair]) -> list[Pair]:
    """Those of a snapshot's rows that were its group's: it may hold others, on their way."""
    if slots == ALL_SLOTS:
        return rows
    served = slots.flags
    return [row for row in rows if served[slot_of(row[0])]]


class Merge:
    """A scan over groups that have these slots, each at a snapshot of its own, as one.

    slices: the way of each group's part through the range.
    """

    def __init__(self, wanted: Slices, slots: Sequence[Slots]) -> None:
        self._is_one = len(slots) == 1
        self.slices: list[Slices] = (
            [wanted] if self._is_one else [wanted.without_limit() for _ in slots]
        )
        self._slots = slots
        self._wanted = wanted
        self._rows: list[list[Pair]] = [[] for _ in slots]

    @property
    def is_done(self) -> bool:
        """Whether all was taken."""
        return self._wanted.left == 0 or not (
            any(self._rows) or any(not slices.done for slices in self.slices)
        )

    @property
    def lacking(self) -> list[int]:
        """The parts whose next rows are needed to go on."""
        return [
            part for part, slices in enumerate(self.slices)
            if not slices.done and not self._rows[part]
        ]  # fmt: skip

    def add(self, part: int, found: Slice) -> None:
        """The next rows of a part."""
        self._rows[part] = rows_in_slots(self._slots[part], self.slices[part].taken(found))

    def take(self) -> list[list[Pair]]:
        """All rows that no part can have an earlier one for, in lists of a chunk at most."""
        if self._is_one:
            rows, self._rows[0] = self._rows[0], []
            return [rows] if rows else []
        if self.lacking:
            return []
        reverse, chunk = self._wanted.reverse, self._wanted.chunk
        ends = [
            rows[-1][0] for rows, slices in zip(self._rows, self.slices, strict=True)
            if not slices.done
        ]  # fmt: skip
        ready = [row for rows in self._rows for row in rows]
        later: list[list[Pair]] = [[] for _ in self._rows]
        if ends:
            end = max(ends) if reverse else min(ends)
            is_later = end.__gt__ if reverse else end.__lt__
            later = [[row for row in rows if is_later(row[0])] for rows in self._rows]
            ready = [row for row in ready if not is_later(row[0])]
        self._rows = later
        ready.sort(reverse=reverse)
        ready = self._wanted.cut(ready)
        return [ready[at : at + chunk] for at in range(0, len(ready), chunk)]


# -- what has to be of one group -------------------------------------------------------------------


def slot_of_range(prefix: bytes, start: bytes | None, stop: bytes | None) -> int | None:
    """The slot of all keys of a range, if it can have but one: they share a {tag}."""
    shared = start or b""
    if stop is None:
        shared = b""
    else:
        same = 0
        while same < min(len(shared), len(stop)) and shared[same] == stop[same]:
            same += 1
        shared = shared[:same]
    for begin in (prefix, shared):
        opening = begin.find(b"{") + 1
        if opening and begin.find(b"}", opening) > opening:
            return slot_of(begin)
    return None


def owner_of(answers: Sequence[A], slots: Iterable[int | None]) -> A:
    """The group's that has all these slots; None among them: it may be any.

    Raises CrossSlot: none has them all.
    """
    wanted = set(slots)
    for answer in answers:
        if all(slot is not None and slot in answer.slots for slot in wanted):
            return answer
    raise cross_shard_error("these keys are of several groups, or may be")


def single_answer(values: Sequence[T]) -> T:
    """What the one group said. Raises CrossSlot: there are several."""
    if len(values) > 1:
        raise per_shard_error("figures and files")
    return values[0]


def per_shard_error(what: str) -> CrossSlot:
    """The refusal of what each group has for itself."""
    return CrossSlot(f"several groups share the keys, and each has {what} of its own")


def cross_shard_error(what: str) -> CrossSlot:
    """The refusal of what several groups would have to do together."""
    return CrossSlot(f"{what}: keys that belong together share a {{tag}}")

"""Which server to talk to: in an elected group the one that leads, wherever it is by now.

Owns the addresses, the one that was last known to lead, and how long a call looks for another one;
not connections, nor what a call says, nor which group has which keys (groups.py).

W1  only what is known not to have happened is sent again: a refusal of a member that does not lead,
    or a connection that was never made. A write whose connection broke is in doubt, as anywhere.
W2  a server that is in no group is never looked for elsewhere. One that is reached by a way of its
    own (url.py) comes back there, and is asked again.

Threading: any; what it changes are single references.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import TYPE_CHECKING, Final, NamedTuple

from marram.api.client.url import Target, address_of, parse_address
from marram.errors import ConnectionLost, Error, NotLeader
from marram.foundation.coding.slots import SLOTS
from marram.foundation.env import posix_env
from marram.foundation.protocol.replies import Reply

if TYPE_CHECKING:
    from marram.api.client.shards import Shards

_DEFAULT_TIMEOUT_S: Final = 10.0  # where a call has no time limit of its own
_PAUSE_S: Final = 0.02  # between two rounds over all addresses


class Redirected(NotLeader):
    """A member of a group does not lead. address: of the one that does; None: nobody does now."""


class Member(NamedTuple):
    """A server of a group."""

    host: str
    port: int
    id: bytes


class SlotRange(NamedTuple):
    """Slots from the first to the last one, and the group that has them, its leader first."""

    first: int
    last: int
    members: list[Member]

    def has(self, member: bytes) -> bool:
        """Whether that server is of the group."""
        return any(each.id == member for each in self.members)


class ClusterView(NamedTuple):
    """What a member of a group says of all groups. member: its own id."""

    member: bytes
    ranges: list[SlotRange]


def read_cluster_view(hello: Reply, member: Reply, slots: Reply) -> ClusterView | None:
    """What was answered to HELLO, CLUSTER MYID and CLUSTER SLOTS; None by a server in no group.

    Who may not ask that is told nothing by a member, which is not None.
    """
    if not isinstance(hello, dict) or hello.get(b"mode") != b"cluster":
        return None
    ranges: list[SlotRange] = []
    if not isinstance(member, bytes) or not isinstance(slots, list):
        return ClusterView(b"", ranges)
    try:
        for first, last, *nodes in slots:
            members = [Member(host.decode(), port, id_) for host, port, id_, _ in nodes]
            if 0 <= first <= last < SLOTS and members:
                ranges.append(SlotRange(first, last, members))
    except (TypeError, ValueError, AttributeError):
        return ClusterView(b"", [])
    return ClusterView(member, ranges)


read_told = read_cluster_view  # the name that the node's tests import


class Route:
    """Where the leader of a group is. target: as the URL has it. told: what it said last."""

    __slots__ = ("_targets", "target", "view")

    def __init__(self, target: Target) -> None:
        self.target: Target = target
        self.view: ClusterView | None = None
        self._targets = [replace(target, host=host, port=port) for host, port in target.hosts]

    def fail_over(self, error: Error) -> bool:
        """Whether to try again after an error, at the server that is `target` then (W1, W2)."""
        if isinstance(error, Redirected) and error.address is not None:
            self.target = self.at(error.address)
            self.learn([self.target])
            return True
        others = self._targets
        if len(others) == 1 and not isinstance(error, Redirected):
            return self.target.way is not None
        addresses = [target.address for target in others]
        at = addresses.index(self.target.address) if self.target.address in addresses else -1
        self.target = others[(at + 1) % len(others)]
        return True

    def leave(self, address: str, error: Error) -> None:
        """A write is in doubt, for which nobody looks on: have the next call begin elsewhere."""
        if self.target.address == address:  # else another thread was first
            self.fail_over(error)

    def learn(self, targets: list[Target]) -> None:
        """There are these members, too."""
        known = {target.address for target in self._targets}
        self._targets += [target for target in targets if target.address not in known]

    def meet(self, members: Iterable[Member], *, only: bool) -> None:
        """These are the members, the leader first. only: the URL's addresses may be another
        group's.
        """
        targets = [replace(self.target, host=host, port=port) for host, port, _ in members]
        if not only:
            self.learn(targets)
            return
        self._targets = targets
        if not self.has(self.target.address):
            self.target = targets[0]

    def has(self, address: str) -> bool:
        """Whether a member is there."""
        return any(target.address == address for target in self._targets)

    def is_tried(self, addresses: set[str]) -> bool:
        """Whether these are all of its members."""
        return all(target.address in addresses for target in self._targets)

    def at(self, address: str) -> Target:
        """A server, by its address."""
        found = parse_address(address)
        return replace(self.target, host=found.host, port=found.port)

    def search(self, timeout_s: float | None) -> Search:
        """For one call that did not find the leader."""
        return Search(self, timeout_s)


class Search:
    """One call's tries. groups, key: where the key's group may become another one meanwhile.

    ask: whom to ask first which group has what; None for nobody.
    """

    def __init__(
        self,
        route: Route,
        timeout_s: float | None,
        shards: Shards | None = None,
        key: bytes | None = None,
    ) -> None:
        self.discover_at: Target | None = None
        self._route = route
        self._shards = shards
        self._key = key
        self._now_ns = posix_env().monotonic_ns
        self._until_ns = self._now_ns() + int((timeout_s or _DEFAULT_TIMEOUT_S) * 1e9)
        self._tried: set[str] = set()

    def pause_s(self, error: Error) -> float | None:
        """How long to wait before the next try; None: there is none, the error counts."""
        shards, route = self._shards, self._route
        if shards is not None and self._key is not None:
            route = shards.route_of(self._key)
        self._tried.add(route.target.address)
        if self._now_ns() > self._until_ns:
            return None
        if shards is not None:
            self.discover_at = shards.node_to_ask(route, error, is_lost=route.is_tried(self._tried))
        if self.discover_at is None and not route.fail_over(error):
            return None
        following = (self.discover_at or route.target).address
        if following not in self._tried:
            self._tried.update([following] if self.discover_at else [])
            return 0.0
        self._tried.clear()
        return _PAUSE_S


def check_leads(hello: Reply, view: ClusterView | None) -> None:
    """See that a server leads its group, if it is in one, by what it answers to HELLO and of the
    groups. Raises Elsewhere.
    """
    if view is None or (isinstance(hello, dict) and hello.get(b"role") == b"master"):
        return
    own = (slot_range.members[0] for slot_range in view.ranges if slot_range.has(view.member))
    leader = next((address_of(host, port) for host, port, _ in own), None)
    raise Redirected("this member of the group does not lead", leader)


LOST: Final = (ConnectionLost, Redirected)
"""After these a call may go on at another server."""

"""Whether a running shard expects one of its members at this server's address.

Rule expected-server-stops: such a server does not serve alone. It would be a second store behind
the cluster's address, as when the first node returns with an empty disk and `--cluster new`, or a
node's directory is moved and started without `--cluster`.

The other members dial that address several times a second. So a server that is about to found a
shard, or to serve a copy of a node's directory, first holds its clients back and listens. If it is
expected, it writes nothing and refuses all requests until it is restarted. It does not exit,
because a supervisor would then repeat the start until one misses the other members.

A server that has begun to serve may have acknowledged writes. It goes on, and reports a problem.

Not here: the connections (shard/outsider.py, shard/mesh.py); the wait, which the server does before
it opens the node's role (server/app.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from marram.server.node.reports.problems import Problem
from marram.server.node.state import NodeState

# Hold clients back at least this long, so that the other members have time to dial and log in.
_HOLD_MIN_S: Final = 1.0
# Hold them back no longer than this, or a supervisor may treat the start as failed.
_HOLD_MAX_S: Final = 5.0
# A claim expires after this time. Members repeat their claim for as long as it is true.
_FRESH_NS: Final = 3 * 10**9


class _Claim(NamedTuple):
    """A shard's report that it expects `member` here. contact: the reporting node's frame port."""

    shard_id: bytes
    member: bytes
    contact: str
    at_ns: int


class Expectation:
    """What the members of a shard have said about this server's address."""

    def __init__(self, node: NodeState) -> None:
        self.listens: bool = False
        """Whether this server was about to serve alone, so that it answers a shard's members."""
        self.is_holding: bool = False
        self.stop: Problem | None = None
        """Why this server refuses all requests; None if it serves normally."""
        self._node = node
        self._claim: _Claim | None = None

    def hold(self) -> float:
        """Begin to hold clients back; return for how many seconds. Then call decide()."""
        self.listens = self.is_holding = True
        self._node.clients.await_leader(True)
        timeout_s = self._node.settings.replication.election_timeout_ms / 1000
        return min(max(_HOLD_MIN_S, timeout_s), _HOLD_MAX_S)

    def hear(self, shard_id: bytes, member: bytes, contact: str) -> None:
        """Record that the node at frame port `contact` expects its shard's `member` here."""
        self._claim = _Claim(shard_id, member, contact, self._node.env.monotonic_ns())

    def decide(self) -> None:
        """End the hold, and set `stop` if this server is expected. Clients are not released yet."""
        self.is_holding = False
        if (claim := self._claim) is None:
            return
        text = f"this server serves nothing: {_describe(claim)}, whose disk was wiped or moved"
        advice = (
            f"Start it with --cluster {claim.contact} and without --shard, to join as a new node"
        )
        if self._node.store.last:
            advice += ": writes that only this directory has are then saved to a `diverged` file"
        self.stop = Problem("not_joined", text, f"{advice}. Then run {_removal(claim)}")

    def problems(self) -> Iterator[Problem]:
        """Yield a problem if a shard expects a member here, even if this server is serving."""
        claim = self._claim
        if self.stop is not None:
            yield self.stop
        elif claim is not None and self._node.env.monotonic_ns() - claim.at_ns < _FRESH_NS:
            yield Problem(
                "member_expected",
                f"{_describe(claim)}, and does not get the writes that this server acknowledges",
                f"Run {_removal(claim)} at that shard. Unless this server is meant to be separate, "
                "export its keys with `marram dump`, and start it with an empty directory and "
                f"--cluster {claim.contact}",
            )


def _describe(claim: _Claim) -> str:
    shard, member = claim.shard_id.hex()[:8], claim.member.hex()[:8]
    return f"shard {shard} runs, and expects at this address its node {member}"


def _removal(claim: _Claim) -> str:
    return f"`marram cluster remove {claim.member.hex()[:8]}`"

"""Whether a running shard expects one of its members at this server's address.

Rule expected-server-stops: such a server does not serve alone. It would be a second store behind
the cluster's address, as when a node returns with an empty disk, and with `--cluster new` or
without `--cluster`. This is one half of rule contradicted-server-stops (witnesses.py).

The other members dial that address several times a second. So a server that is about to found a
shard first holds its clients back and listens. A server that has begun to serve goes on listening.
It stops at any time, unless its data shows that an operator has meant it to be separate, as after a
restore. Then it only reports a problem.

A stopped server does not exit, because a supervisor would then repeat the start. It records the
claim in the file `expected`, and stays stopped until it is started to join or to follow, or the
operator deletes that file:

    {"shard": "<id>", "member": "<id>", "contact": "host:port", "has_served": false}

Not here: the connections (raft/outsider.py, raft/mesh.py); the wait, which the server does before
it opens the node's role (server/app.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from marram.errors import Corruption
from marram.foundation.env.layout import EXPECTED, NEW_EXPECTED
from marram.server.node.reports.problems import Problem
from marram.server.node.state import NodeState
from marram.server.replication.record import read_fields, write_fields

_logger = logging.getLogger("marram.server.node")

# Hold clients back at least this long, so that the other members have time to dial and log in.
_HOLD_MIN_S: Final = 1.0
# Hold them back no longer than this, or a supervisor may treat the start as failed.
_HOLD_MAX_S: Final = 5.0
# A claim expires after this time. Members repeat their claim for as long as it is true.
_FRESH_NS: Final = 3 * 10**9


class _Claim(NamedTuple):
    """A shard's report that it expects `member` here. contact: the reporting node's frame port.

    The ids are in hex.
    """

    shard: str
    member: str
    contact: str


class Expectation:
    """What the members of a shard have said about this server's address."""

    def __init__(self, node: NodeState, on_claim: Callable[[], None]) -> None:
        """on_claim: called for each claim after the hold, while the server serves."""
        self.is_holding: bool = False
        self.stop: Problem | None = None
        """Why this server refuses all requests; None if it serves normally."""
        self._on_claim = on_claim
        self._node = node
        self._path = f"{node.store.directory}/{EXPECTED}"
        self._claim: _Claim | None = None
        self._claimed_ns = 0

    def hold(self) -> float:
        """Begin to hold clients back; return for how many seconds. Then call decide()."""
        self.is_holding = True
        self._node.clients.await_leader(True)
        timeout_s = self._node.settings.replication.election_timeout_ms / 1000
        return min(max(_HOLD_MIN_S, timeout_s), _HOLD_MAX_S)

    def hear(self, shard_id: bytes, member: bytes, contact: str) -> None:
        """Record that the node at frame port `contact` expects its shard's `member` here."""
        self._claim = _Claim(shard_id.hex(), member.hex(), contact)
        self._claimed_ns = self._node.env.monotonic_ns()
        if not self.is_holding and self.stop is None:
            self._on_claim()

    def decide(self, *, takes_copy: bool) -> None:
        """End the hold, and set `stop` if this server is expected, or was in an earlier run.

        Clients are not released yet. It blocks. Raises Corruption, OSError.
        takes_copy: the server is about to join a shard or to follow a primary. That ends a stop.
        """
        self.is_holding = False
        env = self._node.store.env
        if not env.exists(self._path):
            if self._claim is not None:
                self.begin_stop(has_served=False)
        elif takes_copy:
            env.remove(self._path)
            env.sync_dir(self._node.store.directory)
        else:
            fields = read_fields(env, self._path)[0] or {}
            if not all(isinstance(fields.get(name), str) for name in _Claim._fields):
                raise Corruption("the record of a shard's claim is malformed", self._path)
            claim = _Claim(*(fields[name] for name in _Claim._fields))
            self._set_stop(claim, has_served=bool(fields.get("has_served")))

    def begin_stop(self, *, has_served: bool) -> None:
        """Set `stop` for the last claim, and record it. has_served: clients may have written.

        It blocks for one sync, which delays no client that could be served.
        """
        store, claim = self._node.store, self._claim
        assert claim is not None
        self._set_stop(claim, has_served=has_served)
        fields = {**claim._asdict(), "has_served": has_served}
        try:
            write_fields(store.env, store.directory, NEW_EXPECTED, EXPECTED, fields)
        except OSError as error:
            _logger.error("the file `expected` could not be written: %s", error)

    def _set_stop(self, claim: _Claim, *, has_served: bool) -> None:
        text = f"this server serves nothing: {_describe(claim)}, whose disk was wiped or moved"
        join = f"--cluster {claim.contact} and without --shard, to join as a new node"
        if not self._node.store.last:
            advice = f"Start it with {join}"
        elif has_served:
            advice = (
                "Stop it, and export any keys that it has taken with `marram dump --dir`. Start it "
                f"with an empty directory, with {join}"
            )
        else:
            advice = (
                f"Start it with {join}: writes that only this directory has are then saved to a "
                "`diverged` file"
            )
        advice += (
            f". Then run {_removal(claim)}. If this server is meant to be separate, run that "
            "command first, delete the file `expected` in its directory, and restart it"
        )
        self.stop = Problem("not_joined", text, advice)
        _logger.error("%s", self.stop)

    def problems(self) -> Iterator[Problem]:
        """Yield a problem if a shard expects a member here, even if this server is serving."""
        claim = self._claim
        if self.stop is not None:
            yield self.stop
        elif claim is not None and self._node.env.monotonic_ns() - self._claimed_ns < _FRESH_NS:
            yield Problem(
                "member_expected",
                f"{_describe(claim)}, and does not get the writes that this server acknowledges",
                f"Run {_removal(claim)} at that shard. Unless this server is meant to be separate, "
                "export its keys with `marram dump`, and start it with an empty directory and "
                f"--cluster {claim.contact}",
            )


def _describe(claim: _Claim) -> str:
    return f"shard {claim.shard[:8]} runs, and expects at this address its node {claim.member[:8]}"


def _removal(claim: _Claim) -> str:
    return f"`marram cluster remove {claim.member[:8]}`"

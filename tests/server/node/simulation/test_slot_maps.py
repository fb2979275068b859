"""What the nodes tell Redis Cluster clients, in histories from seeds."""

from __future__ import annotations

import pytest

from marram.foundation.protocol.replies import ErrorReply
from tests.depth import SEED, deep
from tests.server.node.simulation.history import check_history
from tests.server.node.simulation.shard import Shard

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", range(1000 * SEED, 1000 * SEED + deep(20)))
def test_a_slot_map_is_whole_or_refused(seed: int) -> None:
    """Some clients never refresh a map that lacks slots."""
    asked = []

    def ask_all(shard: Shard) -> None:
        asked.extend(shard.tell(host, "CLUSTER", "SLOTS") for host in shard.hosts.values())

    check_history(seed, ask_all)
    maps = [reply for replies in asked for reply in replies if not isinstance(reply, ErrorReply)]
    assert maps
    for runs in maps:
        assert [run[:2] for run in runs] == [[0, 16383]]

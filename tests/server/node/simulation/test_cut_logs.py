"""A node whose log has lost its end does not cost its shard an acknowledged write (P1)."""

from __future__ import annotations

import pytest

from marram.foundation.env.sync_note import SYNC_EVERY
from marram.foundation.protocol.replies import OK
from tests.depth import SEED
from tests.server.node.simulation.shard import Shard


@pytest.mark.slow
@pytest.mark.parametrize("is_zeroed", [False, True])
@pytest.mark.parametrize("is_power_cut", [False, True])
def test_p1_a_node_with_a_cut_log_elects_no_leader(is_power_cut: bool, is_zeroed: bool) -> None:
    keys = [f"key{number}" for number in range(2 * SYNC_EVERY if is_power_cut else 10)]
    with Shard(SEED, election_timeout_ms=1000) as shard:
        shard.options = {"engine": "memory", "checkpoint_log_bytes": 1 << 30}
        shard.found(3)
        whole, damaged, behind = (shard.hosts[name] for name in "abc")
        behind.kill()
        path = damaged.files("logfile.")[-1]
        offset = len(damaged.machine.contents(path).rstrip(b"\0")) + 100
        for key in keys:
            assert shard.ask(whole, "SET", key, "value") == OK
        for host in (damaged, whole):
            host.vanish() if is_power_cut else host.kill()
        size_bytes, file = (
            len(damaged.machine.contents(path)),
            damaged.machine.open(path, write=True),
        )
        file.truncate(offset)
        if is_zeroed:
            file.truncate(size_bytes)

        assert "marram cluster replace" in damaged.try_start(100)
        behind.start()
        shard.time.advance(5000)
        whole.start()
        shard.time.advance(8000)

        assert shard.ask(shard.leader, "MGET", *keys) == [b"value"] * len(keys)

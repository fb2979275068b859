"""A cluster of the last release gets one list for all its nodes while it is upgraded."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.system.e2e.cluster import until
from tests.system.e2e.group import NAMES, Group
from tests.system.upgrade.releases import NEW, released

pytestmark = pytest.mark.timeout(300)


def test_listed_nodes_keep_their_cluster_and_a_wiped_one_joins_the_old_ones(tmp_path: Path) -> None:
    group = Group(tmp_path, is_relayed=False)
    group.program = released().program
    with group:
        assert group.ask(group.leader(), b"SET", b"key", b"kept") == b"OK"
        nodes = ",".join(map(group.contact, NAMES))
        for name in NAMES:
            node_id = group.ask(name, b"CLUSTER", b"MYID")[:32]
            group.servers[name].stop()
            if is_wiped := name == NAMES[0]:
                shutil.rmtree(group.servers[name].directory)
            group.serve(name, "--cluster", nodes, **NEW.program)
            if is_wiped:
                until(lambda: len(group.members()) == 4, "the wiped node to join")
                assert group.ask(group.leader(), b"CLUSTER", b"REMOVE", node_id) == b"OK"
            until(lambda: group.status()["healthy"] and len(group.members()) == 3, "all to be well")
        assert group.ask(group.leader(), b"GET", b"key") == b"kept"
        for name in NAMES:
            assert group.ask(name, b"CONFIG", b"GET", b"cluster-mode")[1] == b"compatible"

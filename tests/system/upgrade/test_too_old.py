"""A server or owner that is older than the last release is refused, in each role.

The old side is a real process. Each test checks that a message says what to do; `pytest -s` prints
these messages.
"""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import marram
from marram.version import CANNOT_MIX, HOW_TO_UPGRADE
from tests.server.serving import DEADLINE_S
from tests.system.e2e.cluster import ask, until
from tests.system.e2e.nodes import Nodes
from tests.system.e2e.process import ServerProcess
from tests.system.upgrade.releases import NEW, TOO_OLD, Release, released

pytestmark = pytest.mark.slow

REFUSAL = f"{CANNOT_MIX}. {HOW_TO_UPGRADE}"


@pytest.fixture(scope="module")
def old() -> Release:
    return released(TOO_OLD)


def check_is_told(server: ServerProcess, release: Release) -> None:
    """Wait until `marram doctor` of the server's own release shows the refusal."""

    def refusals() -> list[str]:
        address = f"127.0.0.1:{server.ports['resp']}"
        shown = run(release, "-m", "marram.cli.main", "doctor", "--connect", address).stdout
        is_told = REFUSAL in " ".join(shown.split())
        return shown.splitlines() if is_told else []

    print(release.name, *until(refusals, f"the refusal at {release.name}"), sep="\n")


def check_has_logged(server: ServerProcess) -> None:
    lines = [line for line in server.stop()[1].splitlines() if "is refused, because" in line]
    print(*lines, sep="\n")
    assert len(lines) == 1
    assert REFUSAL in lines[0]


def run(release: Release, *arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [release.python, *arguments],
        env=release.environment(),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
    )


@pytest.mark.parametrize("older", ["primary", "replica"])
def test_a_replica_gets_no_data_if_either_end_is_too_old(
    tmp_path: Path, old: Release, older: str
) -> None:
    first, second = (old, NEW) if older == "primary" else (NEW, old)
    with ServerProcess(tmp_path / "primary", **first.program) as primary:
        assert ask(primary, b"SET", b"k", b"v") == b"OK"
        upstream = ("--replica-of", f"127.0.0.1:{primary.ports['frame']}")
        with ServerProcess(tmp_path / "replica", *upstream, **second.program) as replica:
            check_is_told(replica, second)
            assert ask(replica, b"GET", b"k") != b"v"


@pytest.mark.parametrize("older", ["leader", "joiner"])
@pytest.mark.parametrize("joins", ["node", "shard"])
def test_nothing_joins_if_either_end_is_too_old(
    tmp_path: Path, old: Release, older: str, joins: str
) -> None:
    first, second = (old, NEW) if older == "leader" else (NEW, old)
    with Nodes(tmp_path) as nodes:
        nodes.serve("a", "--cluster", "new", **first.program)
        until(lambda: ask(nodes.servers["a"], b"SET", b"k", b"v") == b"OK", "a leader")
        shard = ("--shard", "new") if joins == "shard" else ()
        nodes.serve("b", "--cluster", nodes.contact("a"), *shard, **second.program)
        check_is_told(nodes.servers["b"], second)
        has_keys = [b"db0:" in ask(each, b"INFO", b"keyspace") for each in nodes.servers.values()]
        assert has_keys == [True, False]
        assert ask(nodes.servers["a"], b"SET", b"k", b"w") == b"OK"
        check_has_logged(nodes.servers["b" if older == "leader" else "a"])


def is_healthy(node: ServerProcess) -> bool:
    status = json.loads(ask(node, b"CLUSTER", b"STATUS"))
    return bool(status["healthy"]) and len(status["groups"][0]["members"]) == 3


def start_shard(nodes: Nodes, *releases: Release) -> None:
    """Start the nodes a, b and c, of which a leads, and wait until all three vote."""
    for name, release in zip("abc", releases, strict=True):
        contact = "new" if name == "a" else nodes.contact("a")
        nodes.serve(name, "--cluster", contact, **release.program)
    until(lambda: is_healthy(nodes.servers["a"]), "three voters")


def test_an_upgraded_node_is_refused_until_all_nodes_are_upgraded(
    tmp_path: Path, old: Release
) -> None:
    with Nodes(tmp_path) as nodes:
        start_shard(nodes, old, old, old)
        nodes.servers["c"].stop()
        nodes.serve("c", **NEW.program)
        check_is_told(nodes.servers["c"], NEW)
        check_is_told(nodes.servers["a"], old)
        for name in "ab":
            nodes.servers[name].stop()
        for name in "ab":
            nodes.serve(name, **NEW.program)
        until(lambda: is_healthy(nodes.servers["a"]), "the upgraded cluster")


def test_a_leader_of_the_last_release_may_disconnect_its_clients(tmp_path: Path) -> None:
    """It counts a connection as a client's once it has been asked for its release on it."""
    with Nodes(tmp_path) as nodes:
        start_shard(nodes, released(), NEW, NEW)
        leader = nodes.servers["a"]
        epoch, _ = ask(leader, b"POSITION")
        assert ask(leader, b"CLIENT", b"KILL", b"TYPE", b"normal") > 0
        assert ask(leader, b"SET", b"k", b"v") == b"OK"
        assert ask(leader, b"POSITION")[0] == epoch


def test_an_upgraded_shard_does_not_work_beside_an_old_one(tmp_path: Path, old: Release) -> None:
    with Nodes(tmp_path) as nodes:
        nodes.serve("a", "--cluster", "new", **old.program)
        nodes.serve("b", "--cluster", nodes.contact("a"), "--shard", "new", **old.program)
        a, b = nodes.servers.values()
        until(lambda: ask(b, b"CLUSTER", b"TAKE", b"0-99") == b"OK", "the shards to meet")
        until(lambda: ask(b, b"CLUSTER", b"SHARE") == b"0-99", "the slots to move")
        b.stop()
        nodes.serve("b", **NEW.program)
        check_is_told(nodes.servers["b"], NEW)
        check_is_told(a, old)
        check_has_logged(nodes.servers["b"])
        assert ask(a, b"SET", b"k", b"v") == b"OK"


# -- shared directories ----------------------------------------------------------------------------

_SHARING = """
import marram, sys
db = marram.open(sys.argv[1], shared=True, linger=60)
db[b"k"] = b"v"
print("ready", flush=True)
sys.stdin.read()
assert db[b"k"] == b"v"
"""


@contextmanager
def sharing(release: Release, directory: Path) -> Iterator[None]:
    """Run a program that has the directory open, and check that it still works at the end."""
    with subprocess.Popen(
        [release.python, "-c", _SHARING, str(directory)],
        env=release.environment(),
        text=True,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    ) as program:
        assert program.stdout is not None
        assert program.stdout.readline() == "ready\n"
        yield
        program.communicate("", DEADLINE_S)
    assert program.returncode == 0


def check_is_refused(directory: Path) -> None:
    with pytest.raises(marram.Locked, match=REFUSAL) as refused:
        marram.open(directory, shared=True)
    print(refused.value)


def test_a_directory_is_refused_while_old_programs_share_it(tmp_path: Path, old: Release) -> None:
    with sharing(old, tmp_path):
        check_is_refused(tmp_path)
        with sharing(old, tmp_path):
            check_is_refused(tmp_path)
            with pytest.raises(AssertionError, match=REFUSAL):
                ServerProcess(tmp_path, **NEW.program).start()
    # Their background owner may still be running, but it must not delay the upgrade.
    with marram.open(tmp_path, shared=True, linger=0.1) as db:
        assert db[b"k"] == b"v"


def test_a_directory_is_refused_while_an_old_server_shares_it(tmp_path: Path, old: Release) -> None:
    with ServerProcess(tmp_path, **old.program):
        check_is_refused(tmp_path)
    with ServerProcess(tmp_path, **released().program), sharing(NEW, tmp_path):
        pass


def test_an_owner_does_not_take_the_store_from_an_old_program(tmp_path: Path, old: Release) -> None:
    directory, installed = tmp_path / "data", tmp_path / "src"
    installed.symlink_to(old.variables["PYTHONPATH"])
    with sharing(old._replace(variables=old.variables | {"PYTHONPATH": str(installed)}), directory):
        # After this upgrade in place, the program starts an owner of this release.
        installed.unlink()
        installed.symlink_to(Path(marram.__file__).parents[1])
        visitor = run(old, "-c", _SHARING, str(directory))
        log = (directory / "owner.log").read_text()
    print(visitor.stderr.splitlines()[-1], log, sep="\n")
    assert "see owner.log" in visitor.stderr
    assert REFUSAL in log

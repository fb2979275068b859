"""promote with a primary that still works: each way to interrupt it, and each kind of installation.

Switchovers under load, by every protocol, are in tests/system/stress/test_switchovers.py.
"""

from __future__ import annotations

import json
import shutil
import signal
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import marram
from marram.cli.cluster import switchover
from marram.cluster.replication.messages import Code
from marram.errors import ConnectionLost
from marram.foundation.protocol.replies import OK
from tests.cli.running import Cli, Done
from tests.polling import until
from tests.ports import free_port
from tests.server.serving import Running, serving


class Killed(BaseException):
    """Ends the command like SIGKILL: it sends nothing more."""


class Installation:
    """Servers in threads. `old` is the primary, and `new` its replica; both have k = v."""

    def __init__(self, cli: Cli, folder: Path, stack: ExitStack) -> None:
        self.cli, self._folder, self._stack = cli, folder, stack
        self._count = 0

    def pair(self, **options: Any) -> tuple[Running, Running]:
        old = self.serve(**options)
        new = self.serve(old, **options)
        until(lambda: info(old)["connected_slaves"] == "1" and ask(old, "SET k v") == OK)
        until(lambda: ask(new, "GET k") == b"v")
        return old, new

    def serve(self, of: Running | None = None, **options: Any) -> Running:
        self._count += 1
        upstream = of.server.addresses["frame"] if of else ""
        options = {"frame_port": 0, "replica_of": upstream, "min_acks": 0} | options
        running = self._stack.enter_context(serving(self._folder / f"{self._count}", **options))
        if of is not None:
            until(lambda: info(running)["master_link_status"] == "up")
        return running

    def promote(self, running: Running, *arguments: str) -> Done:
        return self.cli("promote", "--connect", at(running), *arguments)


@pytest.fixture
def site(monkeypatch: Any, capfdbinary: Any, tmp_path: Path) -> Iterator[Installation]:
    with ExitStack() as stack:
        yield Installation(Cli(monkeypatch, capfdbinary), tmp_path, stack)


def at(running: Running) -> str:
    return f"127.0.0.1:{running.address()[1]}"


def ask(running: Running, command: str) -> Any:
    with running.connect() as client:
        return client.ask(*command.encode().split())


def info(running: Running) -> dict[str, str]:
    lines = ask(running, "INFO replication").decode().splitlines()
    return dict(line.split(":", 1) for line in lines if ":" in line)


def check_leads(new: Running, *followers: Running) -> None:
    until(lambda: info(new)["connected_slaves"] == str(len(followers)))
    assert ask(new, "SET after w") == OK and ask(new, "GET k") == b"v"
    for each in followers:
        until(lambda each=each: ask(each, "GET after") == b"w")
        assert not list(Path(each.server.directory).glob("diverged-*"))


def before(monkeypatch: Any, step: str, happen: Callable[[], object]) -> None:
    """Let something happen once, when the command is about to send this."""
    send, todo = switchover._Server.ask, [happen]

    def intercepted(server: Any, *commands: str, **options: Any) -> Any:
        if todo and any(each.startswith(step) for each in commands):
            todo.pop()()
        return send(server, *commands, **options)

    monkeypatch.setattr(switchover._Server, "ask", intercepted)


def kill() -> None:
    raise Killed


@pytest.mark.parametrize("options", [{}, {"min_acks": 1}, {"durability": "none"}])
def test_promote_exchanges_the_roles(site: Installation, options: dict[str, Any]) -> None:
    old, new = site.pair(**options)
    done = site.promote(new, "--json")
    assert (json.loads(done.out)["switched_from"], done.err) == (at(old), b"")
    assert info(old)["master_link_status"] == "up"
    until(lambda: at(new) in ask(old, "SET k w").text)
    check_leads(new, old)
    assert f"after a switchover from {at(new)}" in site.promote(old).text
    check_leads(old, new)


def test_the_replica_of_an_empty_primary_takes_its_place(site: Installation) -> None:
    old = site.serve()
    new = site.serve(old)
    assert "switchover" in site.promote(new).text
    until(lambda: info(old)["master_link_status"] == "up")


def test_the_other_replicas_follow_the_new_primary(site: Installation) -> None:
    old, new = site.pair()
    sibling, below = site.serve(old), site.serve(new)
    assert site.promote(new).err == b""
    check_leads(new, old, sibling, below)


def test_the_end_of_a_chain_takes_the_place_of_the_primary(site: Installation) -> None:
    old, middle = site.pair()
    new = site.serve(middle)
    assert at(old) in site.promote(new).text
    check_leads(new, old, middle)


def test_the_end_of_a_chain_is_promoted_if_the_primary_is_down(site: Installation) -> None:
    old, middle = site.pair()
    new = site.serve(middle)
    old.stop()
    assert site.promote(new).text.endswith(" on)\n")


def test_a_replica_that_cannot_be_redirected_is_named(site: Installation) -> None:
    old, new = site.pair()
    sibling = site.serve(old)
    ask(sibling, "CONFIG SET requirepass other")
    done = site.promote(new)
    assert done.code == 0 and f"{at(sibling)} does not follow the new primary" in done.error


def test_a_new_primary_that_lacks_replicas_for_its_ack_level_is_named(
    site: Installation, monkeypatch: Any
) -> None:
    monkeypatch.setattr(switchover, "_FOLLOW_S", 0.2)
    done = site.promote(site.serve(site.pair()[0], min_acks=3))
    assert done.code == 0 and "the new primary does not serve yet: NOREPLICAS" in done.error


@pytest.mark.parametrize("step", ["CLIENT PAUSE", "REPLICAOF 1", "REPLICAOF NO", "CLIENT UNPAUSE"])
def test_a_killed_command_leaves_one_writable_server_at_most_and_can_be_repeated(
    site: Installation, monkeypatch: Any, step: str
) -> None:
    monkeypatch.setattr(switchover, "_LEASE_S", 0.2)
    old, new = site.pair()
    before(monkeypatch, step, kill)
    with pytest.raises(Killed):
        site.promote(new)
    # This write waits until the pause has run out.
    taken = [each for each in (old, new) if ask(each, "SET between x") == OK]
    assert taken == {"REPLICAOF NO": [], "CLIENT UNPAUSE": [new]}.get(step, [old])
    monkeypatch.undo()
    assert site.promote(new).code == 0
    check_leads(new, old)
    assert ask(new, "EXISTS between") == len(taken)


def test_ctrl_c_does_not_leave_the_servers_without_a_primary(
    site: Installation, monkeypatch: Any
) -> None:
    old, new = site.pair()
    before(monkeypatch, "REPLICAOF NO", lambda: signal.raise_signal(signal.SIGINT))
    assert site.promote(new).code == 0
    check_leads(new, old)


def test_a_write_after_the_pause_has_run_out_is_kept(site: Installation, monkeypatch: Any) -> None:
    old, new = site.pair()

    def write() -> None:
        new.call(lambda it: it.node.replication.upstream_connection._transport.pause())
        assert ask(old, "CLIENT UNPAUSE") == ask(old, "SET late x") == OK

    before(monkeypatch, "REPLICAOF 1", write)
    assert f"{at(old)} stays the primary" in site.promote(new).error
    assert info(new)["role"] == "slave" and ask(old, "GET late") == b"x"
    assert "switchover" in site.promote(new).text
    check_leads(new, old)
    assert ask(new, "GET late") == b"x"


def test_the_primary_goes_on_if_the_replica_refuses_its_promotion(site: Installation) -> None:
    old, new = site.pair()

    def fail(*arguments: Any) -> None:
        raise OSError("no space")

    new.server.node.replication.option.override = fail
    assert f"{at(old)} stays the primary" in site.promote(new).error
    ask(old, "CLIENT UNPAUSE")
    check_leads(old, new)


def test_a_promotion_without_an_answer_does_not_make_a_second_primary(
    site: Installation, monkeypatch: Any
) -> None:
    old, new = site.pair()

    def lose_the_reply() -> None:
        ask(new, "REPLICAOF NO ONE")
        raise ConnectionLost("reset")

    before(monkeypatch, "REPLICAOF NO", lose_the_reply)
    assert "Repeat the command" in site.promote(new).error
    assert info(old)["role"] == "slave"


def test_of_two_switchovers_at_once_one_fails(site: Installation, monkeypatch: Any) -> None:
    old, new = site.pair()
    rival = site.serve(old)
    before(
        monkeypatch, "REPLICAOF 1", lambda: ask(old, f"REPLICAOF 127.0.0.1 {rival.address()[1]}")
    )
    assert f"another switchover has chosen {at(rival)}" in site.promote(new).error
    assert info(new)["role"] == "slave" and info(old)["master_port"] == str(rival.address()[1])


def test_a_replica_that_does_not_catch_up_is_promoted_only_by_force(
    site: Installation, monkeypatch: Any
) -> None:
    monkeypatch.setattr(switchover, "_CATCH_UP_S", 0.1)
    old, new = site.pair()
    new.call(lambda it: it.node.replication.upstream_connection._transport.pause())
    ask(old, "SET late x")
    assert "has not caught up" in site.promote(new).error
    assert (info(old)["role"], info(new)["role"]) == ("master", "slave")
    assert site.promote(new, "--force").code == 0
    assert info(old)["role"] == info(new)["role"] == "master"


def test_a_primary_that_refuses_the_login_is_not_taken_for_dead(site: Installation) -> None:
    old, new = site.pair()
    ask(old, "CONFIG SET requirepass other")
    assert f"the primary at {at(old)} refuses" in site.promote(new).error
    old.stop()
    assert site.promote(new).code == 0


def test_a_primary_that_only_the_replica_reaches_is_not_taken_for_dead(
    site: Installation, monkeypatch: Any
) -> None:
    monkeypatch.setattr(switchover, "_wait", lambda is_met, limit_s: is_met())
    _, new = site.pair()
    new.server.node.replication.upstream_connection.follower.primary = (
        f"resp=127.0.0.1:{free_port()}"
    )
    assert "still hears its primary" in site.promote(new).error


def test_a_primary_without_a_resp_port_is_not_taken_for_dead(
    site: Installation, monkeypatch: Any
) -> None:
    old = site.serve(resp_port="off")
    new = site.serve(old)
    with monkeypatch.context() as patch:
        patch.setattr(switchover, "_wait", lambda is_met, limit_s: is_met())
        assert "has no RESP port" in site.promote(new).error
    old.stop()
    assert site.promote(new).code == 0


def test_a_former_primary_that_starts_empty_after_a_switchover_is_stopped(
    site: Installation,
) -> None:
    old, new = site.pair(min_acks=1)
    port = old.address("frame")[1]
    assert site.promote(new).code == 0
    until(lambda: '"is_failover": true' in _predecessor_of(new))
    old.stop()
    wiped = site.serve(frame_port=port)
    assert until(lambda: "serves nothing" in str(ask(wiped, "GET k")))


def _predecessor_of(running: Running) -> str:
    with suppress(FileNotFoundError):
        return Path(running.server.directory, "predecessor").read_text()
    return ""


def test_a_url_of_several_servers_changes_no_role(site: Installation) -> None:
    old, new = site.pair()
    both = f"marram://{at(new)},{at(old)}"
    for words in (["promote"], ["promote", "--force"], ["follow", new.server.addresses["frame"]]):
        assert "names several servers" in site.cli(*words, "--connect", both).error
    assert (info(old)["role"], info(new)["role"]) == ("master", "slave")


@pytest.mark.parametrize("cause", ["dropped", "refused", "deposed"])
def test_a_replica_that_may_lack_writes_is_promoted_only_by_force(
    site: Installation, cause: str
) -> None:
    old, new = site.pair(min_acks="auto")
    until(lambda: new.server.node.replication.upstream_connection.follower.are_syncs_awaited)
    role = old.server.node.replication
    if cause == "deposed":
        old.call(lambda _: role.observe_epoch(7))
    elif cause == "refused":
        old.call(lambda it: it.node.replication.replica_connections[0].stop(Code.FAILED, "test"))
        old.stop()
    else:

        def drop_and_crash(_: object) -> None:
            role.replica_connections[0].await_syncs(False)
            role.is_changing = True
            role.replica_connections[0].lost()

        old.call(drop_and_crash)
        old.stop()
    until(lambda: info(new)["may_lack_writes"])
    assert "--force" in site.promote(new).error and info(new)["role"] == "slave"
    assert site.promote(new, "--force").code == 0


def test_a_server_with_another_store_at_the_primarys_address_is_left_alone(
    site: Installation,
) -> None:
    old, new = site.pair()
    port = old.address()[1]
    old.stop()
    stranger = site.serve(resp_port=port)
    assert site.promote(new).text.endswith(" on)\n")
    assert ask(stranger, "SET k w") == OK


@pytest.mark.parametrize("writes_since", [0, 3])
def test_a_primary_that_has_lost_writes_is_not_waited_for(
    site: Installation, tmp_path: Path, writes_since: int
) -> None:
    old, new = site.pair()
    snapshot = tmp_path / "3" / "data"
    shutil.copytree(old.server.directory, snapshot)
    ask(old, "SET lost x")
    old.stop()
    with marram.open(snapshot) as db:
        for number in range(writes_since):
            db.put(b"%d" % number, b"")
    site.serve(resp_port=old.address()[1], frame_port=old.address("frame")[1])
    until(lambda: info(new)["link_trouble"].startswith("DIVERGED"))
    assert site.promote(new).text.endswith(" on)\n")
    assert ask(new, "GET lost") == b"x"


@pytest.mark.parametrize(
    ("announced", "dialled", "seen", "host"),
    [
        ("db2", "127.0.0.1", "10.0.0.2", "db2"),
        ("0.0.0.0", "db2", "10.0.0.9", "db2"),
        ("0.0.0.0", "localhost", "10.0.0.2", "10.0.0.2"),
        ("127.0.0.1", "127.0.0.1", "10.0.0.1", "127.0.0.1"),
        ("127.0.0.1", "127.0.0.1", "10.0.0.2", None),
    ],
)
def test_the_old_primary_gets_a_host_that_it_can_reach(
    announced: str, dialled: str, seen: str, host: str | None
) -> None:
    """seen: this machine's address, as the old primary at 10.0.0.1 sees it."""
    new: Any = SimpleNamespace(
        address=f"{dialled}:7379",
        target=SimpleNamespace(host=dialled),
        info=lambda: {"own_address": f"resp={announced}:7379"},
    )
    old: Any = SimpleNamespace(address="10.0.0.1:7379", hosts=lambda: (seen, "10.0.0.1"))
    if host is None:
        with pytest.raises(marram.InvalidArgument, match="another --host"):
            switchover._host_of(new, old)
    else:
        assert switchover._host_of(new, old) == host


def test_a_primary_that_serves_nothing_is_left_alone(site: Installation) -> None:
    old, new = site.pair()
    role = old.server.node.replication
    role._refusals = lambda: ("MASTERDOWN stopped", "MASTERDOWN stopped")
    old.call(lambda _: role.update_refusals())
    assert site.promote(new).text.endswith(" on)\n")
    assert info(old)["role"] == "master"

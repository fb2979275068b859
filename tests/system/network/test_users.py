"""Users in a cluster whose nodes differ: in how far they have got, or in their users files."""

import os

import pytest

import marram
from tests.cli.running import Cli
from tests.system.network.hosts import within
from tests.system.network.servers import Server, Shard, url


def test_a_user_gets_past_a_node_that_has_yet_to_copy_it(net):
    (leader,) = Shard(net, size=1).nodes
    assert leader.ask("SET", "large", os.urandom(8 << 20), timeout=30) == b"OK"
    assert leader.ask("ACL", "SETUSER", "app", "on", ">right", "~*", "+@all") == b"OK"
    new = Server(net, "--cluster", leader.frames)
    net.limit(new.host, 1)
    new.start()
    with marram.connect(f"marram://app:right@{new.name},{leader.name}", timeout=30) as db:
        db.put(b"k", b"v")
    with pytest.raises(marram.ServerError, match="WRONGPASS"):
        marram.connect(f"marram://app:wrong@{new.name},{leader.name}", timeout=30)
    net.limit(new.host, None)
    within(60, lambda: "WRONGPASS" in str(new.ask("AUTH", "app", "wrong")))
    assert new.ask("AUTH", "app", "right") == b"OK"


@pytest.mark.parametrize("has_file", [False, True])
def test_the_shell_changes_the_node_that_it_names(net, has_file, monkeypatch, capfdbinary):
    (file := net.folder / "users.acl").touch()
    leader, follower, _ = Shard(net, *["--users-file", str(file)] * has_file).by_role()
    typed = b"SET k v\nACL SETUSER app\nCONFIG SET slowlog-max-len 7\nGET k\n"
    cli = Cli(monkeypatch, capfdbinary)
    assert cli.ok("shell", "--connect", url(follower), stdin=typed) == "OK\nOK\nOK\nv\n"
    assert (b"app" in leader.ask("ACL", "USERS")) != has_file
    within(10, lambda: b"app" in follower.ask("ACL", "USERS"))
    assert follower.ask("CONFIG", "GET", "slowlog-max-len")[1] == b"7"
    assert leader.ask("CONFIG", "GET", "slowlog-max-len")[1] != b"7"

"""Replays of programs and clients that neither their makers nor a distribution package for us.

A replay sends the commands by which a client decides where its calls go, and applies that client's
rule to the replies. It shows what the client is told, and not how the client retries or how long it
pauses.
"""

import socket
from contextlib import ExitStack, closing, contextmanager

import pytest

from tests.system.e2e.process import Replies, command
from tests.system.network.hosts import within
from tests.system.network.servers import PASSWORD, RESP_PORT
from tests.system.programs.setups import MODES, start_setup

CLOSED = "the connection was closed"


@pytest.fixture(params=MODES)
def setup(net, request):
    return start_setup(net, request.param)


class Connection:
    def __init__(self, sock, replies):
        self._socket, self.read = sock, replies.read

    def __call__(self, *words):
        """Return a command's reply, which may be an Exception, or CLOSED."""
        try:
            self._socket.sendall(command(*(word.encode() for word in words)))
            return self.read()
        except (ConnectionError, EOFError):
            return CLOSED


@contextmanager
def connect(address, library, user="default"):
    with (
        socket.create_connection((address, RESP_PORT), 20) as sock,
        closing(Replies(sock)) as replies,
    ):
        connection = Connection(sock, replies)
        assert connection("AUTH", user, PASSWORD) == b"OK"
        assert connection("CLIENT", "SETINFO", "LIB-NAME", library) == b"OK"
        yield connection


def fields(reply):
    return {
        name.decode(): value.decode() for name, value in zip(reply[::2], reply[1::2], strict=True)
    }


def named_leader(setup, library):
    """Wait until each sentinel names the leader, and return that address."""
    leader = setup.leader().host.address
    for node in setup.cluster.nodes:
        with connect(node.host.address, library) as sentinel:
            named = sentinel("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")
            assert named == [leader.encode(), b"%d" % RESP_PORT]
    return leader


def juicefs_detects_a_cluster(connection):
    """It then changes the names of its keys, and uses go-redis's Cluster client."""
    reply = connection("CLUSTER", "INFO")
    assert reply != CLOSED
    return (
        "cluster mode" in str(reply) if isinstance(reply, Exception) else b"cluster_state:" in reply
    )


def rueidis_detects_a_cluster(connection):
    """It takes a server for a single one if the error for the slot map mentions a cluster."""
    reply = connection("CLUSTER", "SLOTS")
    assert isinstance(reply, list) or "CLUSTER" in str(reply).upper()
    return isinstance(reply, list)


def test_juicefs_and_rueidis_detect_a_cluster_only_where_the_manual_warns(setup):
    rules = "on", f">{PASSWORD}", "~*", "&*", "+@all", "-cluster"
    assert setup.leader().ask("ACL", "SETUSER", "limited", *rules) == b"OK"
    for user in "default", "limited":
        is_misled = setup.name == "compatible" and user == "default"
        with connect(setup.proxy.host.address, "go-redis(,go1.25)", user) as connection:
            assert juicefs_detects_a_cluster(connection) == is_misled
        with connect(setup.proxy.host.address, "rueidis", user) as connection:
            assert rueidis_detects_a_cluster(connection) == is_misled


def test_a_transaction_of_juicefs_is_acknowledged_only_if_it_is_stored(setup):
    """Without its Cluster client, JuiceFS takes only the replies of EXEC for a success."""

    def rename(connection, name):
        connection("MULTI")
        connection("HDEL", "d1", f"{name}.new")
        connection("HSET", "d1", name, "inode")
        return isinstance(connection("EXEC"), list)

    def begin(address, name):
        connection = stack.enter_context(connect(address, "go-redis(,go1.25)"))
        assert connection("HSET", "d1", f"{name}.new", "inode") == 1
        assert connection("WATCH", "d1") == b"OK"
        assert connection("HGET", "d1", f"{name}.new") == b"inode"
        return connection

    expected = set()
    for change in setup.hand_over, setup.restart_all, setup.kill_leader:
        within(30, lambda: setup.proxy.write("ready"))
        with ExitStack() as stack:
            interrupted = {}
            for address in setup.proxy.host.address, named_leader(setup, "go-redis"):
                done, begun = (f"{change.__name__} at {address}, {each}" for each in (1, 2))
                assert rename(begin(address, done), done)
                interrupted[begun] = begin(address, begun)
                expected |= {done, f"{begun}.new"}
            change()
            for name, connection in interrupted.items():
                assert not rename(connection, name)
    with setup.client(0) as client:
        assert set(client.hkeys("d1")) == expected


def test_jedis_and_redisson_are_told_of_each_new_leader(setup):
    """So are go-redis 9, rueidis and Lettuce's plain connection, which ask at each reconnect."""
    for change in setup.hand_over, setup.kill_leader:
        former, *followers = setup.cluster.by_role()
        with connect(followers[0].host.address, "jedis") as sentinel:
            assert sentinel("SUBSCRIBE", "+switch-master")[2] == 1
            change()
            leader = named_leader(setup, "jedis")
            event = f"mymaster {former.host.address} {RESP_PORT} {leader} {RESP_PORT}"
            assert sentinel.read() == [b"message", b"+switch-master", event.encode()]
        # Redisson uses a replica only if these fields name its primary.
        with connect(former.host.address, "redisson") as sentinel:
            replicas = [fields(each) for each in sentinel("SENTINEL", "REPLICAS", "mymaster")]
            assert {(each["master-host"], each["master-port"]) for each in replicas} == {
                (leader, str(RESP_PORT))
            }
            assert len(sentinel("SENTINEL", "SENTINELS", "mymaster")) == 2
    setup.restart_all()
    named_leader(setup, "jedis")


def test_lettuces_master_replica_follows_only_if_disabled(setup):
    """It subscribes to `*` at the sentinels, and asks for the leader again only after an event."""
    for change in setup.hand_over, setup.kill_leader:
        follower = setup.cluster.by_role()[1]
        with connect(follower.host.address, "Lettuce") as sentinel:
            assert sentinel("PSUBSCRIBE", "*")[2] == 1
            change()
            leader = named_leader(setup, "Lettuce")
            # An event would have arrived before the reply to this PING.
            first = sentinel("PING")
        assert (first[:3] == [b"pmessage", b"*", b"+switch-master"]) == (setup.name == "disabled")
        with connect(follower.host.address, "Lettuce") as sentinel:
            assert fields(sentinel("SENTINEL", "MASTER", "mymaster"))["ip"] == leader


def test_stackexchange_redis_finds_a_single_server_and_no_sentinel(setup):
    """It takes the kind of a server from `redis_mode`."""
    for host in setup.proxy.host, *setup.cluster.hosts:
        with connect(host.address, "SE.Redis") as connection:
            assert b"redis_mode:standalone\r\n" in connection("INFO", "server")

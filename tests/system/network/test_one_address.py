"""Behind deploy/haproxy, clients that cannot reach the nodes always get the leader.

The limits are those of a busy machine. `python -m benchmarks failover` measures the pauses.
"""

import socket
from contextlib import closing, suppress
from functools import partial
from http.client import HTTPConnection, HTTPException

import grpc

import marram
from marram.grpc import KVStub, PutRequest
from tests.system.network.handles import Cast
from tests.system.network.hosts import within
from tests.system.network.outages import Writers
from tests.system.network.proxy import GRPC_PORT, HTTP_PORT, WITH_HTTP, Proxy, needs_haproxy
from tests.system.network.servers import PASSWORD, RESP_PORT, Server, Shard, exchange

pytestmark = needs_haproxy
LOGIN = {"authorization": f"Bearer {PASSWORD}"}


def write_by_http(proxy, key):
    connection = HTTPConnection(proxy.host.address, HTTP_PORT, timeout=2)
    with suppress(OSError, HTTPException), closing(connection):
        headers = LOGIN | {"content-type": "application/json"}
        connection.request("PUT", f"/v1/kv/{key}", '{"value": "MQ=="}', headers)
        return connection.getresponse().status == 200
    return False


def write_by_grpc(channel, key):
    with suppress(grpc.RpcError):
        request = PutRequest(key=key.encode(), value=b"1")
        return KVStub(channel).Put(request, timeout=2, metadata=tuple(LOGIN.items())) is not None
    return False


def test_all_protocols_follow_the_leader_and_lose_no_write(net):
    shard = Shard(net, *WITH_HTTP, "--grpc-port", str(GRPC_PORT))
    proxy = Proxy(net, shard.nodes)
    with (
        grpc.insecure_channel(f"{proxy.host.address}:{GRPC_PORT}") as channel,
        Writers(proxy.write) as by_resp,
        Writers(partial(write_by_http, proxy)) as by_http,
        Writers(partial(write_by_grpc, channel)) as by_grpc,
    ):
        writers = by_resp, by_http, by_grpc

        def assert_all_write():
            assert max(each.next_write_s() for each in writers) < 15

        assert_all_write()
        assert shard.by_role()[0].ask("CLUSTER", "HANDOVER", timeout=20) == b"OK"
        assert_all_write()
        leader = shard.by_role()[0]
        leader.kill()
        assert_all_write()
        leader.start()
        net.cut([shard.by_role()[0].host])
        assert_all_write()
    keys = [key for each in writers for *_, key in each.acknowledged]
    within(20, lambda: proxy.ask("EXISTS", *keys) == len(keys))


def test_handles_come_back_to_the_proxy_if_the_nodes_are_out_of_reach(net):
    def story(db, name):
        key = name.encode()
        events = db.watch(key)
        for number, event in enumerate((hand_over, kill)):
            cast.together(event)
            db.get(key)
            db.put(key, b"%d" % number)
            assert next(events).value == b"%d" % number
            assert len(list(db.scan(prefix=key))) == 1

    def hand_over():
        with proxy.host.entered():
            assert shard.by_role()[0].ask("CLUSTER", "HANDOVER", timeout=20) == b"OK"

    def kill():
        with proxy.host.entered():
            shard.by_role()[0].kill()

    shard = Shard(net, *WITH_HTTP, tls=True)
    proxy = Proxy(net, shard.nodes)
    net.cut([net.client], shard.hosts)
    cast = Cast(proxy.url)
    cast.play(story)


def test_a_full_cluster_can_be_read_and_emptied(net):
    shard = Shard(net, *WITH_HTTP)
    leader = shard.by_role()[0]
    with marram.connect(shard.url) as db:
        for number in range(50):
            db.put(b"%d" % number, b"x" * 20_000)
    for node in shard.nodes:
        assert node.ask("CONFIG", "SET", "maxmemory", "500kb") == b"OK"
    within(20, lambda: readiness(leader, "leader=true") == 503)

    proxy = Proxy(net, shard.nodes)

    within(20, lambda: proxy.ask("STRLEN", "0") == 20_000)
    within(20, lambda: proxy.ask("FLUSHALL") == b"OK")
    within(20, lambda: proxy.write("key"))


def test_no_client_is_let_in_while_two_servers_claim_to_lead(net):
    stray, lone, down = (Server(net, *WITH_HTTP) for _ in range(3))
    proxy = Proxy(net, [stray.start(), lone.start(), down])
    assert not proxy.write("key")
    stray.kill()
    within(20, lambda: proxy.write("key"))
    assert lone.has("key")


def test_a_subscriber_from_before_a_reload_does_not_stay_with_a_vanished_leader(net):
    leader, *down = (Server(net, *WITH_HTTP) for _ in range(3))
    proxy = Proxy(net, [leader.start(), *down])
    within(20, lambda: proxy.write("key"))
    with socket.create_connection((proxy.host.address, RESP_PORT), 20) as subscriber:
        exchange(subscriber, "AUTH", PASSWORD)
        assert exchange(subscriber, "SUBSCRIBE", "news") == [b"subscribe", b"news", 1]

        proxy.reload()
        net.power_off(leader.host)

        with suppress(ConnectionResetError):
            assert subscriber.recv(1) == b""


def readiness(node, query):
    with closing(HTTPConnection(node.host.address, HTTP_PORT, timeout=20)) as connection:
        connection.request("GET", f"/readyz?{query}")
        return connection.getresponse().status

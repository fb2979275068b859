"""gRPC: what marram.proto promises, and what a client receives."""

from __future__ import annotations

import base64
import re
import socket
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from typing import Any

import pytest

grpc = pytest.importorskip("grpc", reason="grpcio is not installed: pip install marram[grpc]")

from grpc import StatusCode  # noqa: E402
from grpc_health.v1 import health_pb2, health_pb2_grpc  # noqa: E402
from grpc_reflection.v1alpha import reflection_pb2, reflection_pb2_grpc  # noqa: E402

from marram.grpc import (  # noqa: E402
    BatchRequest,
    Change,
    Check,
    DeleteRequest,
    Entry,
    Event,
    GetRequest,
    KVStub,
    PutRequest,
    ScanRequest,
    WatchRequest,
    marram_pb2,
)
from marram.server.listeners.grpc.key_values import SERVICE  # noqa: E402
from tests.server.serving import DEADLINE_S, Running, serving  # noqa: E402
from tests.system.e2e.cluster import until  # noqa: E402


@pytest.fixture(params=["uvloop", "asyncio"])
def running(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Running]:
    with serving(tmp_path, loop=request.param, grpc_port=0) as running:
        yield running


def channel(running: Running, options: Sequence[tuple[str, object]] = ()) -> Any:
    return grpc.insecure_channel("{}:{}".format(*running.address("grpc")), options)


@pytest.fixture
def kv(running: Running) -> Iterator[KVStub]:
    with channel(running) as to_it:
        yield KVStub(to_it)


def put(key: bytes, value: bytes = b"v", ttl_ms: int = 0) -> Change:
    return Change(put=PutRequest(key=key, value=value, ttl_ms=ttl_ms))


def refusal(call: Callable[[], Any]) -> tuple[Any, str, dict[str, str]]:
    """Status, text and metadata."""
    with pytest.raises(grpc.RpcError) as caught:
        call()
    error: Any = caught.value
    return error.code(), error.details(), dict(error.trailing_metadata())


def test_put_get_and_delete_work_on_a_key(kv: KVStub) -> None:
    assert not kv.Get(GetRequest(key=b"k")).found
    written = kv.Put(PutRequest(key=b"k", value=b"\0\xff"))
    assert written.position == "1-1"
    found = kv.Get(GetRequest(key=b"k", at_least=written.position))
    assert (found.found, found.value, found.deadline_ms) == (True, b"\0\xff", 0)
    assert found.position == "1-1"
    kv.Put(PutRequest(key=b"k", value=b"", ttl_ms=60_000))
    found = kv.Get(GetRequest(key=b"k"))
    assert (found.found, found.value) == (True, b"")
    assert found.deadline_ms > 1_600_000_000_000
    assert kv.Delete(DeleteRequest(key=b"k")).existed
    assert not kv.Delete(DeleteRequest(key=b"k")).existed


def test_a_batch_is_all_or_nothing(kv: KVStub) -> None:
    assert kv.Batch(BatchRequest(changes=[put(b"a", b"1"), put(b"b", b"2")])).committed
    for check in (
        Check(key=b"a", value=b"2"),
        Check(key=b"a", exists=False),
        Check(key=b"c", exists=True),
        Check(key=b"c", value=b""),
    ):
        changes = [put(b"d"), Change(delete=DeleteRequest(key=b"a"))]
        assert not kv.Batch(BatchRequest(checks=[check], changes=changes)).committed
    checks = [Check(key=b"a", value=b"1"), Check(key=b"c", exists=False)]
    done = kv.Batch(BatchRequest(checks=checks, changes=[Change(delete=DeleteRequest(key=b"a"))]))
    assert (done.committed, done.position) == (True, "1-2")
    assert [entry.key for entry in kv.Scan(ScanRequest())] == [b"b"]
    assert kv.Batch(BatchRequest()).committed


@pytest.mark.slow
def test_a_scan_shows_a_consistent_snapshot_in_either_order(kv: KVStub) -> None:
    keys = [b"k%05d" % number for number in range(3000)]
    kv.Batch(BatchRequest(changes=[put(key, key[1:]) for key in keys]))
    kv.Batch(BatchRequest(changes=[put(b"a"), put(b"z", ttl_ms=60_000)]))
    scan = kv.Scan(ScanRequest(prefix=b"k"))
    first = next(scan)
    kv.Batch(BatchRequest(changes=[Change(delete=DeleteRequest(key=key)) for key in keys[1500:]]))
    assert [first, *scan] == [Entry(key=key, value=key[1:]) for key in keys]
    backwards = list(kv.Scan(ScanRequest(reverse=True, limit=1501)))
    assert [entry.key for entry in backwards] == [b"z", *keys[1499::-1]]
    assert backwards[0].deadline_ms > 1_600_000_000_000
    bounds = ScanRequest(prefix=b"k", start=b"k00010", stop=b"k00012")
    assert [entry.key for entry in kv.Scan(bounds)] == keys[10:12]
    assert not list(kv.Scan(ScanRequest(start=b"b", stop=b"a")))


@pytest.mark.parametrize(
    ("call", "said"),
    [
        (lambda kv: kv.Get(GetRequest()), "the key is empty"),
        (lambda kv: kv.Put(PutRequest(key=b"k" * 70_000)), "max_key_bytes is 65536"),
        (lambda kv: kv.Get(GetRequest(key=b"k", at_least="7")), "epoch-sequence"),
        (lambda kv: kv.Batch(BatchRequest(changes=[Change()])), "a put or a delete"),
        (
            lambda kv: kv.Batch(BatchRequest(checks=[Check(key=b"k")])),
            "a check must give an expected value",
        ),
        (lambda kv: kv.Get(GetRequest(key=b"k"), metadata=[("x-marram-acks", "1")]), "for writes"),
        (lambda kv: next(kv.Watch(WatchRequest(after="7"))), "epoch-sequence"),
    ],
)
def test_a_bad_request_gets_a_precise_status(
    kv: KVStub, call: Callable[[KVStub], Any], said: str
) -> None:
    code, text, about = refusal(lambda: call(kv))
    assert (code, about["x-marram-error"]) == (StatusCode.INVALID_ARGUMENT, "bad_request")
    assert said in text


def test_an_unreached_position_and_missing_replicas_have_their_own_status(kv: KVStub) -> None:
    wait = [("x-marram-wait-ms", "20")]
    code, text, _ = refusal(lambda: kv.Get(GetRequest(key=b"k", at_least="1-9"), metadata=wait))
    assert code is StatusCode.DEADLINE_EXCEEDED
    assert "did not reach 1-9" in text
    code, _, about = refusal(
        lambda: kv.Put(PutRequest(key=b"k"), metadata=[*wait, ("x-marram-acks", "1")])
    )
    assert (code, about["x-marram-error"]) == (StatusCode.UNAVAILABLE, "no_replicas")
    assert not kv.Get(GetRequest(key=b"k")).found


def test_a_get_waits_for_its_own_position_and_for_that_of_its_metadata(kv: KVStub) -> None:
    kv.Put(PutRequest(key=b"k"))
    for own, other in ("1-1", "1-9"), ("1-9", "1-1"):
        metadata = [("x-marram-min-position", other), ("x-marram-wait-ms", "20")]
        get = partial(kv.Get, GetRequest(key=b"k", at_least=own), metadata=metadata)
        assert refusal(get)[2]["x-marram-error"] == "behind"


def test_a_get_takes_the_position_of_any_event(kv: KVStub) -> None:
    kv.Batch(BatchRequest(changes=[put(b"a"), put(b"b")]))
    watch = kv.Watch(WatchRequest(after="0-0"))
    position = next(watch).position
    watch.cancel()
    assert position.startswith("1-1.1~")
    assert kv.Get(GetRequest(key=b"b", at_least=position)).found


def test_a_password_is_wanted_in_metadata(tmp_path: Path) -> None:
    with serving(tmp_path, grpc_port=0, password="sesame") as running, channel(running) as to_it:
        kv = KVStub(to_it)
        for given in ([], [("authorization", "Bearer wrong")]):
            code, _, _ = refusal(lambda given=given: kv.Get(GetRequest(key=b"k"), metadata=given))
            assert code is StatusCode.UNAUTHENTICATED
        right = [("authorization", "Bearer sesame")]
        assert not kv.Get(GetRequest(key=b"k"), metadata=right).found
        health = health_pb2_grpc.HealthStub(to_it)  # open, for those who only ask that
        assert health.Check(health_pb2.HealthCheckRequest()).status == 1


def test_without_a_login_only_reflection_reads_a_message(tmp_path: Path) -> None:
    with serving(tmp_path, grpc_port=0, password="sesame") as running, channel(running) as to_it:

        def call(method: str, *metadata: tuple[str, str]) -> Iterator[bytes]:
            """Call a method, and hold its message back until the answer has come."""
            messages: SimpleQueue[None] = SimpleQueue()
            try:
                send = to_it.stream_stream(method)
                yield from send(iter(messages.get, None), metadata=metadata, timeout=DEADLINE_S)
            finally:
                messages.put(None)

        for method in KVStub(to_it).__dict__:
            path = f"/{SERVICE}/{method}"
            assert refusal(partial(next, call(path)))[0] is StatusCode.UNAUTHENTICATED
        wrong = call(f"/{SERVICE}/Put", ("authorization", "Bearer wrong"))
        assert refusal(partial(next, wrong))[2]["x-marram-error"] == "unauthorized"
        for method in ("Check", "Watch"):
            reply = next(call(f"/grpc.health.v1.Health/{method}"))
            assert health_pb2.HealthCheckResponse.FromString(reply).status == 1
        ask = reflection_pb2_grpc.ServerReflectionStub(to_it).ServerReflectionInfo
        for _ in range(3):
            (listed,) = ask(iter([reflection_pb2.ServerReflectionRequest(list_services="")]))
            assert SERVICE in [each.name for each in listed.list_services_response.service]
        long = ask(iter([reflection_pb2.ServerReflectionRequest(host="a" * 20_000)]))
        assert refusal(partial(next, long))[0] is StatusCode.RESOURCE_EXHAUSTED
        (entry,) = running.call(lambda server: list(server.node.users.log))
        assert (entry.reason, entry.username, entry.count) == ("auth", "default", 1)


def test_permissions_are_those_of_the_underlying_commands(running: Running, kv: KVStub) -> None:
    with running.connect() as client:
        client.ask(b"ACL", b"SETUSER", b"ann", b"on", b">pw", b"~k*", b"+@read")
        client.ask(b"ACL", b"SETUSER", b"bob", b"on", b">pw", b"~k*", b"+get")
        client.ask(b"SET", b"k", b"v")
    ann, bob = (
        [("authorization", "Basic " + base64.b64encode(login).decode())]
        for login in (b"ann:pw", b"bob:pw")
    )
    assert [entry.key for entry in kv.Scan(ScanRequest(prefix=b"k"), metadata=ann)] == [b"k"]
    for call in (
        lambda: list(kv.Scan(ScanRequest(), metadata=ann)),
        lambda: kv.Get(GetRequest(key=b"k"), metadata=bob),  # which tells the deadline, too
    ):
        assert refusal(call)[0] is StatusCode.PERMISSION_DENIED


def test_a_replica_names_its_primary(tmp_path: Path) -> None:
    on = {"grpc_port": 0, "frame_port": 0}
    with serving(tmp_path / "a", **on) as primary:
        upstream = "{}:{}".format(*primary.address("frame"))
        with (
            serving(tmp_path / "b", replica_of=upstream, **on) as replica,
            channel(primary) as first,
            channel(replica) as second,
        ):
            position = KVStub(first).Put(PutRequest(key=b"k", value=b"v")).position
            found = KVStub(second).Get(GetRequest(key=b"k", at_least=position))
            assert found.value == b"v"
            code, _, about = refusal(lambda: KVStub(second).Put(PutRequest(key=b"k")))
            assert code is StatusCode.UNAVAILABLE
            assert about["x-marram-primary"] == "{}:{}".format(*primary.address("grpc"))


def test_a_watch_reports_changes_from_its_start_on(kv: KVStub) -> None:
    watch = kv.Watch(WatchRequest(prefix=b"k"))
    assert dict(watch.initial_metadata())["x-marram-position"] == "0-0~00000000"
    kv.Put(PutRequest(key=b"other"))
    kv.Put(PutRequest(key=b"k", value=b"v", ttl_ms=60_000))
    kv.Delete(DeleteRequest(key=b"k"))
    first, second = next(watch), next(watch)
    assert [each.position[:4] for each in (first, second)] == ["1-2~", "1-3~"]
    assert (first.kind, first.key, first.value) == (Event.PUT, b"k", b"v")
    assert first.deadline_ms > 1_600_000_000_000
    assert second == Event(position=second.position, kind=Event.DELETE, key=b"k")
    resumed = kv.Watch(WatchRequest(prefix=b"k", after="1-2"))
    assert dict(resumed.initial_metadata())["x-marram-position"] == "1-2"
    assert next(resumed) == second
    watch.cancel()
    # The last two positions are of another store, and of a shard.
    for after in "1-99", "1-2~00000000", "1-2@212f86574017":
        code, _, about = refusal(partial(next, kv.Watch(WatchRequest(after=after))))
        assert (code, about["x-marram-error"]) == (StatusCode.OUT_OF_RANGE, "log_gone"), after
    copy = kv.Watch(WatchRequest(after="1-99", snapshot=True))
    assert [next(copy).kind, next(copy).key] == [Event.DELETE_RANGE, b"other"]


def test_a_watch_ends_if_a_rollback_discards_its_start(tmp_path: Path) -> None:
    on = {"grpc_port": 0, "frame_port": 0}
    with ExitStack() as stack:
        former = stack.enter_context(serving(tmp_path / "a", **on))
        upstream = "{}:{}".format(*former.address("frame"))
        promoted = stack.enter_context(serving(tmp_path / "b", replica_of=upstream, **on))
        old, new = (KVStub(stack.enter_context(channel(each))) for each in (former, promoted))
        new.Get(GetRequest(key=b"k", at_least=old.Put(PutRequest(key=b"k")).position))
        stack.enter_context(promoted.connect()).ask(b"REPLICAOF", b"NO", b"ONE")
        for _ in range(5):
            old.Put(PutRequest(key=b"lost"))
        watch = old.Watch(WatchRequest(), timeout=DEADLINE_S)
        assert dict(watch.initial_metadata())["x-marram-position"].startswith("1-6~")
        address = (str(part).encode() for part in promoted.address("frame"))
        stack.enter_context(former.connect()).ask(b"REPLICAOF", *address)
        assert refusal(partial(next, watch))[0] is StatusCode.OUT_OF_RANGE


def test_the_generated_code_is_of_this_proto() -> None:
    """Else: see CONTRIBUTING.md."""
    text = (Path(__file__).parents[2] / "src/marram/grpc/marram.proto").read_text()
    text = re.sub(r"//.*", "", text)
    declared = {message: set() for message in re.findall(r"message (\w+)", text)}
    for message, body in re.findall(
        r"message (\w+) \{(.*?)\n?\}(?=\s*(?:message|$))", text, re.DOTALL
    ):
        declared[message] = {(name, int(n)) for name, n in re.findall(r"(\w+) = (\d+);", body)}
    made = {
        name: {(field.name, field.number) for field in message.fields}
        | {(v.name, v.number) for enum in message.enum_types for v in enum.values}
        for name, message in marram_pb2.DESCRIPTOR.message_types_by_name.items()
    }
    assert made == declared
    methods = marram_pb2.DESCRIPTOR.services_by_name["KV"].methods_by_name
    assert set(methods) == set(re.findall(r"rpc (\w+)", text))


@pytest.mark.slow
def test_a_scan_that_takes_too_long_gets_an_error(running: Running, kv: KVStub) -> None:
    kv.Batch(BatchRequest(changes=[put(b"k%05d" % at, bytes(2000)) for at in range(5000)]))
    scan = kv.Scan(ScanRequest())
    next(scan)
    running.call(lambda server: server.node.snapshots.close_old(server.node.now_ms + 10**9))
    code, text, about = refusal(lambda: list(scan))
    assert (code, about["x-marram-error"]) == (StatusCode.UNAVAILABLE, "ended")
    assert "took longer" in text


@pytest.mark.slow
def test_a_cancelled_scan_leaves_nothing_behind(running: Running, kv: KVStub) -> None:
    kv.Batch(BatchRequest(changes=[put(b"k%05d" % at, bytes(2000)) for at in range(5000)]))
    for _ in range(20):
        scan = kv.Scan(ScanRequest())
        next(scan)
        scan.cancel()
    assert until(
        lambda: running.call(lambda server: not len(server.node.clients)), "sessions to end"
    )


@pytest.mark.slow
def test_a_burst_of_calls_waits_for_a_busy_server(running: Running) -> None:
    options = [("grpc.use_local_subchannel_pool", 1)]
    with ExitStack() as stack:
        stubs = [KVStub(stack.enter_context(channel(running, options))) for _ in range(3)]
        for stub in stubs:
            stub.Get(GetRequest(key=b"k"))
        # The calls are started on the server's thread, so that it can't take any meanwhile.
        puts = running.call(
            lambda _: [stub.Put.future(PutRequest(key=b"k")) for stub in stubs for _ in range(1100)]
        )
        assert Counter(each.code() for each in puts) == {StatusCode.OK: 3300}


def test_a_health_watch_reports_a_stop_and_does_not_delay_it(tmp_path: Path) -> None:
    with (
        serving(tmp_path, grpc_port=0, shutdown_timeout_s=10 * DEADLINE_S) as running,
        channel(running) as to_it,
    ):
        watch = health_pb2_grpc.HealthStub(to_it).Watch(health_pb2.HealthCheckRequest())
        assert next(watch).status == health_pb2.HealthCheckResponse.SERVING
        running.stop()
        assert next(watch).status == health_pb2.HealthCheckResponse.NOT_SERVING
        assert refusal(partial(next, watch))[0] is StatusCode.UNAVAILABLE


def test_garbage_ends_only_its_own_connection(running: Running, kv: KVStub) -> None:
    for noise in (
        b"GET / HTTP/1.1\r\n\r\n",
        bytes(1000),
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\xff" * 9,
    ):
        with socket.create_connection(running.address("grpc"), DEADLINE_S) as stranger:
            stranger.sendall(noise)
            stranger.shutdown(socket.SHUT_WR)
            while stranger.recv(4096):
                pass
        assert not kv.Get(GetRequest(key=b"k")).found


def test_a_port_that_is_taken_is_reported(tmp_path: Path) -> None:
    with serving(tmp_path / "a", grpc_port=0) as running:
        port = running.address("grpc")[1]
        with pytest.raises(Exception, match=f"{port} for grpc: Address already in use"):
            serving(tmp_path / "b", grpc_port=port).__enter__()


@pytest.mark.slow
def test_a_client_that_pings_every_second_keeps_its_quiet_watch(tmp_path: Path) -> None:
    pings = [("grpc.keepalive_time_ms", 1000), ("grpc.http2.max_pings_without_data", 0)]
    with (
        serving(tmp_path, grpc_port=0) as running,
        grpc.insecure_channel("{}:{}".format(*running.address("grpc")), pings) as to_it,
    ):
        watch = KVStub(to_it).Watch(WatchRequest(), timeout=5)  # the fourth ping would end it
        assert refusal(lambda: next(watch))[0] is StatusCode.DEADLINE_EXCEEDED

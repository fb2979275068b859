"""CHANGES and what stands on it: server-sent events, notifications. gRPC's is in test_grpc.py."""

from __future__ import annotations

import base64
import http.client
import json
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

import marram
from marram.foundation.coding.event import without_marks
from marram.foundation.protocol.replies import ErrorReply
from marram.server.app import Server
from marram.server.node.features import feed_tail
from tests.api.client.faces import url_of
from tests.server.serving import DEADLINE_S, Client, Running, serving
from tests.system.e2e.cluster import until


@pytest.fixture
def running(tmp_path: Path) -> Iterator[Running]:
    with serving(tmp_path, http_port=0) as running:
        yield running


@pytest.fixture
def client(running: Running) -> Iterator[Client]:
    with running.connect() as client:
        yield client


def test_a_reader_needs_nothing_but_what_it_was_last_given(running: Running, client: Client):
    begin, events = client.ask(b"CHANGES", b"$")
    assert (begin, events) == (b"0-0", [])
    client.ask(b"MSET", b"a", b"1", b"b", b"2")
    client.ask(b"APPEND", b"a", b"xy")
    onward, events = client.ask(b"CHANGES", begin, b"COUNT", b"1")
    assert (onward, events) == (b"1-1.1", [b"1-1.1", b"put", b"a", b"1", 0, b"string"])
    with running.connect() as another:
        onward, events = another.ask(b"CHANGES", onward)
        assert events == [
            b"1-1",
            b"put",
            b"b",
            b"2",
            0,
            b"string",
            b"1-2",
            b"patch",
            b"a",
            b"xy",
            1,
            b"string",
        ]
        assert another.ask(b"CHANGES", onward) == [b"1-2", []]
        another.ask(b"SELECT", b"1")
        assert another.ask(b"CHANGES", b"0-0") == [b"1-2", []]


def test_elements_come_with_their_type_in_events_and_in_a_copy(running: Running, client: Client):
    client.ask(b"HSET", b"h", b"f", b"v")
    client.ask(b"HSET", b"h", b"f", b"w")
    copy: dict[bytes, bytes] = {}
    with marram.connect(url_of(running)) as db:
        for event in db.watch(after="0-0", timeout=0):
            assert (event.kind, event.type) == ("edit", "hash")
            event.apply(copy)
        whole = list(db.watch(snapshot=True, timeout=0))
    assert [(event.kind, event.type) for event in whole[1:]] == [("put", "hash")]
    assert whole[1].value == copy[b"h"]


def test_waiting_consumers_of_one_prefix_share_the_work_for_a_change(
    running: Running, client: Client, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(feed_tail, "events_of", events_of := Mock(wraps=feed_tail.events_of))
    with ExitStack() as stack:
        readers = {stack.enter_context(running.connect()): key for key in [b"a", b"b"] * 3}
        for reader, key in readers.items():
            reader.command(b"CHANGES", b"0-0", b"PREFIX", key, b"BLOCK", b"0")
        following = running.server.node.feeds._following
        until(lambda: running.call(lambda _: len(list(following))) == 6, "all readers to wait")
        client.ask(b"MSET", b"a", b"", b"b", b"")
        for reader, key in readers.items():
            assert reader.reply()[1][2::6] == [key]
    assert events_of.call_count == 2


def test_who_waits_is_answered_by_the_next_change_or_the_end_of_its_time(
    running: Running, client: Client
):
    with running.connect() as reader:
        reader.command(b"CHANGES", b"0-0", b"PREFIX", b"k", b"BLOCK", b"0")
        client.ask(b"SET", b"other", b"")
        client.ask(b"SET", b"k", b"v")
        assert reader.reply() == [b"1-2", [b"1-2", b"put", b"k", b"v", 0, b"string"]]
        assert reader.ask(b"CHANGES", b"1-2", b"BLOCK", b"1") == [b"1-2", []]
        assert reader.ask(b"CHANGES", b"1-9", b"BLOCK", b"1").code == "LOGGONE"
        number = b"%d" % reader.ask(b"CLIENT", b"ID")
        for how, reply in ((b"TIMEOUT", [b"1-2", []]), (b"ERROR", None)):
            reader.command(b"CHANGES", b"1-2", b"BLOCK", b"0")
            while not client.ask(b"CLIENT", b"UNBLOCK", number, how):
                pass
            answer = reader.reply()
            assert answer == reply or answer.code == "UNBLOCKED"


@pytest.mark.slow
@pytest.mark.parametrize(
    "words",
    [b"yesterday", b"0-0 COUNT", b"0-0 COUNT 0", b"0-0 BLOCK -1", b"0-0 FOO 1", b"0-0 COUNT x"],
)
def test_what_is_wrong_is_refused(client: Client, words: bytes):
    assert isinstance(client.ask(b"CHANGES", *words.split()), ErrorReply)


def test_a_copy_belongs_to_its_connection(running: Running, client: Client):
    client.ask(b"MSET", *[b"%d" % number for number in range(1000)])
    onward, events = client.ask(b"CHANGES", b"", b"SNAPSHOT", b"COUNT", b"2")
    assert events[1::6] == [b"delete_range", b"put"]
    with running.connect() as another:  # it has to begin with the beginning
        _, events = another.ask(b"CHANGES", onward, b"SNAPSHOT", b"COUNT", b"1")
        assert events[1::6] == [b"delete_range"]
        assert another.ask(b"CHANGES", onward).code == "ERR"
    keys = []
    while onward.startswith(b"copy"):
        onward, events = client.ask(b"CHANGES", onward, b"SNAPSHOT", b"COUNT", b"100")
        keys += events[2::6]
    assert (onward, len(keys)) == (b"1-1", 499)


# -- server-sent events ----------------------------------------------------------------------------


class Stream:
    """An event stream, read event by event."""

    def __init__(self, running: Running, query: str, **headers: str) -> None:
        self._connection = http.client.HTTPConnection(*running.address("http"), timeout=DEADLINE_S)
        self._connection.request("GET", f"/v1/watch{query}", headers=headers)
        self.response = self._connection.getresponse()
        self.last_id = ""

    def __enter__(self) -> Stream:
        return self

    def __exit__(self, *about: object) -> None:
        self.response.close()
        self._connection.close()

    def events(self, count: int) -> list[tuple[str, Any]]:
        """(id, data) of the next ones that have data. Only `last_id` keeps the id's mark."""
        found: list[tuple[str, Any]] = []
        place, data = "", None
        while len(found) < count:
            name, _, value = self.response.readline().decode().rstrip("\n").partition(": ")
            if name == "id":
                place, self.last_id = without_marks(value), value
            elif name == "data":
                data = json.loads(value)
            elif not name and data is not None:
                found.append((place, data))
                place, data = "", None
        return found


def test_events_reach_a_browser_and_go_on_where_it_was(running: Running, client: Client):
    put = {"kind": "put", "key": "k", "type": "string"}
    expected = [
        ("1-2", {**put, "value": "v", "encoding": "utf-8", "deadline_ms": 0}),
        ("1-3", {**put, "value": "/w==", "encoding": "base64", "deadline_ms": 9999999999999}),
        ("1-4", {"kind": "delete", "key": "k", "expired": False}),
        ("1-5", {"kind": "delete_range", "start": "k", "end": "l"}),
    ]
    with Stream(running, "?prefix=k&encoding=utf-8") as stream:
        assert stream.response.getheader("content-type").startswith("text/event-stream")
        client.ask(b"SET", b"other", b"")
        client.ask(b"SET", b"k", b"v")
        client.ask(b"SET", b"k", b"\xff", b"PXAT", b"9999999999999")
        client.ask(b"DEL", b"k")
        client.ask(b"FLUSHALL")
        assert stream.events(4) == expected
    for query, headers in (("&after=1-2", {}), ("&after=0-0", {"Last-Event-ID": "1-2"})):
        with Stream(running, f"?prefix=k&encoding=utf-8{query}", **headers) as stream:
            assert stream.events(3) == expected[1:]


def test_an_events_id_resumes_only_in_its_own_store(
    running: Running, client: Client, tmp_path: Path
):
    with Stream(running, "") as stream:
        client.ask(b"SET", b"k", b"ours")
        stream.events(1)
    with serving(tmp_path / "other", http_port=0) as other, other.connect() as writer:
        writer.ask(b"SET", b"k", b"theirs")
        for server, status in (running, 200), (other, 410):
            with Stream(server, "", **{"Last-Event-ID": stream.last_id}) as resumed:
                assert resumed.response.status == status


def test_an_event_with_a_long_value_is_whole(running: Running, client: Client):
    text = "é\n" * 400_000
    with Stream(running, "?encoding=utf-8") as stream:
        client.ask(b"MSET", b"a", text.encode(), b"b", text.encode() + b"\xff")
        (_, first), (_, second) = stream.events(2)
    assert (first["encoding"], first["value"]) == ("utf-8", text)
    assert base64.b64decode(second["value"]) == text.encode() + b"\xff"


def test_a_busy_reader_of_a_feed_has_an_hour(running: Running, client: Client):
    """Were it cut off like the reader of another response, its copy would start over for ever."""

    def seconds_until_cut_off(server: Server) -> int:
        seconds = 0
        for connection in list(server._request_listeners[0].server_state.connections):
            transport = connection.transport
            while seconds < 4000 and transport.get_write_buffer_size():
                if transport.is_closing():
                    break
                connection.tick()
                seconds += 1
        return seconds

    client.ask(b"SET", b"k", bytes(8 << 20))
    with Client(running.address("http"), small_buffers=True) as reader:
        reader.send(b"GET /v1/watch?snapshot=true HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert 3500 < until(lambda: running.call(seconds_until_cut_off), "full buffers") < 3700


@pytest.mark.parametrize("query", ["&after=1-9", ""])
def test_a_copy_that_starts_over_replaces_the_last_id(running: Running, client: Client, query: str):
    """Another server may continue from the old id, which would leave half a copy."""
    client.ask(b"MSET", b"a", b"1", b"b", b"2")
    with Stream(running, f"?snapshot=true{query}") as stream:
        if not query:
            assert [place for place, _ in stream.events(3)] == ["", "", "1-1"]
            for command in ("MULTI", "SWAPDB 0 1", "MSET a 1 b 2", "EXEC"):
                client.ask(*command.encode().split())
        copy = stream.events(3)
    last_id, first = copy[0]
    assert (last_id, first["kind"]) == ("0-1", "delete_range")
    with Stream(running, "?snapshot=true&after=1-1", **{"Last-Event-ID": last_id}) as stream:
        assert stream.events(3) == copy


def test_a_feed_that_cannot_begin_has_its_status(running: Running, client: Client):
    for query, status in (("?after=1-9", 410), ("?after=x", 400), ("?before=1-1", 400)):
        with Stream(running, query) as stream:
            assert stream.response.status == status
    with Stream(running, "?after=1-9&snapshot=true") as stream:
        assert stream.events(1) == [("0-0", {"kind": "delete_range", "start": "", "end": ""})]
        running.stop()  # which does not wait for watchers
        assert stream.response.read().count(b"data") == 0


# -- notifications ---------------------------------------------------------------------------------


def test_expired_keys_are_published_to_subscribers(running: Running, client: Client):
    with running.connect() as listener:
        assert client.ask(b"CONFIG", b"SET", b"notify-keyspace-events", b"Ex").text == "OK"
        listener.ask(b"SUBSCRIBE", b"__keyevent@0__:expired")
        client.ask(b"SET", b"k", b"v", b"PX", b"1")
        assert listener.reply() == [b"message", b"__keyevent@0__:expired", b"k"]


def test_a_stopping_server_lets_an_event_source_resume(running: Running, client: Client):
    """EventSource gives up at any status but 200."""
    client.ask(b"SET", b"a", b"1")
    running.server.node.feeds.is_stopping = True
    with closing(http.client.HTTPConnection(*running.address("http"), timeout=DEADLINE_S)) as web:
        web.request("GET", "/v1/watch")
        response = web.getresponse()
        text = without_marks(response.read().decode())
        assert (response.status, text) == (200, "retry: 1000\n\nid: 1-1\n\n")

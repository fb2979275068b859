"""Clients that come while a script is busy are answered, and lose nothing
(listeners/while_busy.py).
"""

from __future__ import annotations

import os
import socket
from contextlib import ExitStack
from pathlib import Path

import pytest

import marram
from marram.foundation.protocol.frames import FrameReplyParser, Op, Status, encode_request
from marram.foundation.protocol.replies import OK, ErrorReply
from marram.server.listeners.connection import TURN_REQUESTS
from tests.server.serving import Client, serving, wire
from tests.server.test_replication import HELLO
from tests.server.test_resp import the_connection
from tests.system.e2e.process import ServerProcess

pytest.importorskip("lupa", reason="lupa is not installed: there are no scripts")


def make_busy(caller: Client, known: Client, script: bytes) -> None:
    """Have the server run a script, until other clients get BUSY."""
    known.ask(b"CONFIG", b"SET", b"busy-reply-threshold", b"1")
    caller.command(b"EVAL", script + b" while true do end", b"0")
    while not is_busy(known.ask(b"PING")):
        pass


def is_busy(reply: object) -> bool:
    return isinstance(reply, ErrorReply) and reply.text.startswith("BUSY ")


def test_replies_stay_in_order_and_a_newcomer_is_a_client_like_any_other(
    tmp_path: Path,
) -> None:
    value = b"v" * 5_000_000  # more than the sockets take: the loop's transport keeps the rest
    with (
        serving(tmp_path) as running,
        running.connect() as caller,
        running.connect() as known,
        running.connect() as slow,
    ):
        slow.ask(b"SET", b"k", value)
        slow.command(b"GET", b"k")
        assert slow.read(1) == b"$"
        make_busy(caller, known, b"")
        slow.command(b"GET", b"k")
        with running.connect() as newcomer, running.connect() as gone:
            gone.socket.shutdown(socket.SHUT_RDWR)
            assert is_busy(newcomer.ask(b"GET", b"k"))
            known.send(b"*2\r\n$6\r\nSTRLEN\r\n$1")  # half a request now, half of it later
            assert newcomer.ask(b"SCRIPT", b"KILL") == OK
            assert "killed by user" in str(caller.reply())
            known.send(b"\r\nk\r\n")
            assert slow.read(len(value) + 11) == b"5000000\r\n" + value + b"\r\n"
            assert slow.reply() == value  # not run before the first was taken
            assert known.reply() == len(value)
            for client in (newcomer, caller, slow):
                assert client.ask(b"STRLEN", b"k") == len(value)


@pytest.mark.parametrize("connects_before", [False, True])
def test_a_replica_that_asks_during_a_script_is_answered_after_it(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, connects_before: bool
) -> None:
    with serving(tmp_path, frame_port=0) as running, ExitStack() as stack:
        caller, known = (stack.enter_context(running.connect()) for _ in range(2))
        early = stack.enter_context(running.connect("frame"))
        assert known.ask(b"PING").text == "PONG"
        make_busy(caller, known, b"")
        replica = early if connects_before else stack.enter_context(running.connect("frame"))
        replica.send(encode_request(Op.REPLICATE, b"", HELLO))
        for _ in range(3):  # the server accepts it, and reads its request
            assert is_busy(known.ask(b"PING"))
        assert replica.nothing_came()
        assert known.ask(b"SCRIPT", b"KILL") == OK
        parser, replies = FrameReplyParser(), []
        while not replies:
            replies = parser.feed(replica.read(1))
        assert replies[0].status is Status.OK
    assert not [record for record in caplog.records if record.levelname == "ERROR"]


def test_requests_that_were_read_in_the_scripts_turn_are_answered(tmp_path: Path) -> None:
    with serving(tmp_path) as running, ExitStack() as stack:
        caller, *others = (stack.enter_context(running.connect()) for _ in range(5))
        for client in (*others, caller):
            assert client.ask(b"CONFIG", b"SET", b"busy-reply-threshold", b"1") == OK
        script = wire(b"EVAL", b"while true do end", b"0")
        running.in_one_turn(
            [(caller, script), *[(client, wire(b"GET", b"k")) for client in others]]
        )
        replies = [client.reply() for client in others]
        assert all(reply is None or is_busy(reply) for reply in replies)  # before it, or during it
        while not is_busy(others[0].ask(b"PING")):
            pass
        assert others[0].ask(b"SCRIPT", b"KILL") == OK
        assert "killed by user" in str(caller.reply())
        assert all(client.ask(b"ECHO", b"next") == b"next" for client in others)


@pytest.mark.slow
@pytest.mark.parametrize("last_words", [b"", wire(b"QUIT"), b"*x\r\n"])
def test_clients_that_came_and_left_during_a_script_make_room_for_others(
    tmp_path: Path, last_words: bytes
) -> None:
    with ServerProcess(tmp_path / "data", "--maxclients=3") as server:
        address = ("127.0.0.1", server.ports["resp"])
        with Client(address) as caller, Client(address) as known:
            make_busy(caller, known, b"")
            for _ in range(3):
                with Client(address) as visitor:
                    assert is_busy(visitor.ask(b"PING"))
                    with Client(address) as surplus:
                        assert b"max number of clients" in surplus.rest()
                    visitor.send(last_words)
                    visitor.socket.shutdown(socket.SHUT_WR)
                    assert bool(visitor.rest()) == bool(last_words)
            with Client(address) as operator:
                assert operator.ask(b"SCRIPT", b"KILL") == OK
                assert "killed by user" in str(caller.reply())
                assert "connected_clients:3" in str(operator.ask(b"INFO", b"clients"))


@pytest.mark.parametrize("kind", ["earlier", "blocked", "replica", "pipeline"])
def test_a_client_that_left_with_work_for_the_loop_makes_room(tmp_path: Path, kind: str) -> None:
    with serving(tmp_path, frame_port=0) as running, ExitStack() as stack:
        caller, known = (stack.enter_context(running.connect()) for _ in range(2))
        assert known.ask(b"CONFIG", b"SET", b"maxclients", b"3") == OK
        if kind in ("earlier", "blocked"):
            gone = stack.enter_context(running.connect())
            gone.send(wire(b"PING") + (wire(b"BLPOP", b"l", b"0") if kind == "blocked" else b""))
            assert gone.reply().text == "PONG"
        make_busy(caller, known, b"")
        try:
            if kind == "replica":
                gone = stack.enter_context(running.connect("frame"))
                gone.send(encode_request(Op.REPLICATE, b"", HELLO))
            elif kind == "pipeline":
                gone = stack.enter_context(running.connect())
                gone.send(wire(b"PING") * (TURN_REQUESTS + 1))
            gone.socket.shutdown(socket.SHUT_WR)
            for _ in range(4):  # the server accepts it, and reads what it can
                assert is_busy(known.ask(b"PING"))
            assert is_busy(stack.enter_context(running.connect()).ask(b"PING"))
            assert b"max number of clients" in stack.enter_context(running.connect()).rest()
        finally:
            assert known.ask(b"SCRIPT", b"KILL") == OK
        assert "killed by user" in str(caller.reply())
        gone.rest()
        assert "connected_clients:3" in str(known.ask(b"INFO", b"clients"))


def test_a_blocked_clients_requests_stay_in_the_socket_during_a_script(tmp_path: Path) -> None:
    with serving(tmp_path) as running, ExitStack() as stack:
        caller, known, blocked = (stack.enter_context(running.connect()) for _ in range(3))
        blocked.send(wire(b"PING") + wire(b"BLPOP", b"list", b"0"))
        assert blocked.reply().text == "PONG"
        connection = running.call(lambda server: the_connection(server, blocked))
        make_busy(caller, known, b"")
        blocked.command(b"ECHO", b"later")
        for _ in range(3):
            assert is_busy(known.ask(b"PING"))
        buffers = connection.session.buffers()
        assert known.ask(b"SCRIPT", b"KILL") == OK
        assert "killed by user" in str(caller.reply())
        assert buffers == (0, 0)
        assert known.ask(b"RPUSH", b"list", b"x") == 1
        assert [blocked.reply(), blocked.reply()] == [[b"list", b"x"], b"later"]


def test_a_server_shut_down_meanwhile_keeps_nothing_of_the_script(tmp_path: Path) -> None:
    # A process of its own: it ends without a word to anybody.
    with ServerProcess(tmp_path / "data") as server:
        address = ("127.0.0.1", server.ports["resp"])
        with Client(address) as caller, Client(address) as other:
            other.ask(b"SET", b"k", b"1")
            make_busy(caller, other, b"redis.call('incr', 'k')")
            assert "UNKILLABLE" in str(other.ask(b"SCRIPT", b"KILL"))
            other.command(b"SHUTDOWN", b"NOSAVE")
            assert other.rest() == b""
    with marram.open(tmp_path / "data") as db:
        assert db[b"k"] == b"1"


def test_a_script_needs_no_second_descriptor_for_each_client(tmp_path: Path) -> None:
    with serving(tmp_path) as running, ExitStack() as stack:
        caller, *others = (stack.enter_context(running.connect()) for _ in range(20))
        assert all(client.ask(b"ECHO", b"x") == b"x" for client in others)
        before = len(os.listdir("/dev/fd"))
        make_busy(caller, others[0], b"")
        added = len(os.listdir("/dev/fd")) - before
        assert others[0].ask(b"SCRIPT", b"KILL") == OK
        assert "killed by user" in str(caller.reply())
        assert added < len(others)


@pytest.mark.slow
@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_a_newcomer_is_served_through_scripts_that_run_back_to_back(
    tmp_path: Path, loop: str
) -> None:
    pytest.importorskip(loop)
    with ServerProcess(tmp_path / "data", f"--loop={loop}") as server, ExitStack() as stack:
        address = ("127.0.0.1", server.ports["resp"])
        caller, known = (stack.enter_context(Client(address)) for _ in range(2))
        known.ask(b"CONFIG", b"SET", b"busy-reply-threshold", b"1")
        clients = [known]
        for _ in range(2):  # the second time, the loop has made transports for the newcomers
            caller.send(wire(b"EVAL", b"while true do end", b"0") * 2)
            for _ in range(2):
                while not is_busy(known.ask(b"PING")):
                    pass
                clients.append(stack.enter_context(Client(address)))
                assert all(is_busy(client.ask(b"PING")) for client in clients)
                assert clients[1].ask(b"SCRIPT", b"KILL") == OK
            assert all("killed by user" in str(reply) for reply in caller.replies(2))
            assert all(client.ask(b"ECHO", b"x") == b"x" for client in clients)

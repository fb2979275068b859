"""The logins that HTTP and gRPC share, without either of them."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Iterator
from pathlib import Path

import pytest

from marram.foundation.protocol.replies import OK
from marram.server.app import Server
from marram.server.listeners.ack_headers import read_ack_headers
from marram.server.listeners.calls import Calls
from marram.server.listeners.refused import Refused
from marram.server.node.access.rights import User
from tests.server.serving import Running, serving
from tests.server.test_disconnects import execute

ENDS = "client:1", "server:1"


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Running]:
    with serving(tmp_path_factory.mktemp("calls"), durability="none") as server:
        yield server


def calls_of(server: Server) -> Calls:
    return Calls("http", server.node, server._committer)


def opens(calls: Calls, user: User) -> bool:
    try:
        with calls.open(None, *ENDS, read_ack_headers({}, writes=False), user, {}):
            return True
    except Refused as error:
        assert error.status == 401
        return False


@pytest.mark.parametrize(
    ("before", "change", "is_accepted"),
    [
        (">old >mine", "<old", True),
        (">old >mine", "resetpass >mine", True),
        (">mine", ">new", True),
        (">mine", "nopass", True),
        ("nopass", ">mine", True),
        (">mine >new", "<mine", False),
        (">mine", "resetpass >new", False),
        (">mine >new", "off", False),
        ("nopass", ">new", False),
        (">old >\ufeffmine", "<old", True),
        (">\ufeffmine >new", "<\ufeffmine", False),
    ],
)
def test_a_request_that_waits_after_its_login_needs_only_its_own_password(
    running: Running, before: str, change: str, is_accepted: bool
) -> None:
    def is_opened(server: Server) -> bool:
        calls = calls_of(server)
        assert execute(server, f"ACL SETUSER app reset on {before}") == [OK]
        user = calls.log_in(f"Basic {b64encode(b'app:mine').decode()}", lambda: ENDS)
        assert execute(server, f"ACL SETUSER app {change}") == [OK]
        return opens(calls, user)

    assert running.call(is_opened) == is_accepted


@pytest.mark.parametrize(
    ("header", "is_accepted"), [(None, False), ("Bearer wrong", False), ("Bearer right", True)]
)
def test_a_request_that_waits_needs_the_password_that_an_open_server_gets_meanwhile(
    tmp_path: Path, header: str | None, is_accepted: bool
) -> None:
    def is_opened(server: Server) -> bool:
        calls = calls_of(server)
        user = calls.log_in(header, lambda: ENDS)
        assert execute(server, "ACL SETUSER default >right") == [OK]
        return opens(calls, user)

    with serving(tmp_path, durability="none") as running:
        assert running.call(is_opened) == is_accepted


@pytest.mark.parametrize("password", ["voilà", "Å"])  # they end with the bytes A0 and 85
def test_a_bearer_token_keeps_all_its_bytes(running: Running, password: str) -> None:
    def log_in(server: Server) -> object:
        rules = f"ACL SETUSER default >{password}", "ACL SETUSER default nopass"
        session = server.node.open_session(*ENDS, lambda *_: None, lambda: None)
        assert server.node.execute(session, rules[0].encode().split()) == OK
        user = calls_of(server).user_of(f"Bearer {password}".encode().decode("latin-1"))
        assert server.node.execute(session, rules[1].encode().split()) == OK
        return user

    assert running.call(log_in) is not None

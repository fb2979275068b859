"""Failed logins: what they leave behind, and how fast an address may try new credentials."""

from __future__ import annotations

import pytest

from marram.foundation.protocol.replies import OK
from marram.server.node.features import guesses
from marram.server.node.features.guesses import FREE_GUESSES, WAITING_MAX
from tests.server.node.harness import PENDING, Client, World


@pytest.fixture(autouse=True)
def _users(world: World) -> None:
    world.client()("ACL", "SETUSER", "ann", "on", ">first", ">second", "+ping")


def log_in(world: World, password: str, host: str = "10.0.0.1") -> Client:
    client = Client(world, f"{host}:50000")
    client("AUTH", "ann", password)
    return client


def is_in(client: Client) -> bool:
    return client.session.user.name == "ann"


def guess(world: World, count: int) -> list[Client]:
    return [log_in(world, f"guess{n}") for n in range(count)]


def test_a_failed_login_does_not_leave_the_session_as_default(world: World) -> None:
    client = log_in(world, "wrong")
    world.advance(100)
    world.client()("CONFIG", "SET", "timeout", "5")
    assert client.error("SET", "k", "v").startswith("NOAUTH")
    assert client("AUTH", "ann", "first") == OK
    assert client("AUTH", "ann", "wrong") is PENDING
    assert is_in(client)


def test_new_credentials_are_judged_at_ten_a_second(world: World) -> None:
    guess(world, FREE_GUESSES + 30)
    right = log_in(world, "first")
    for tenths in range(31):
        assert world.node.users.denials["auth"] == FREE_GUESSES + tenths
        assert not is_in(right)
        world.advance(100)
    assert right.result() == OK
    assert is_in(right)


def test_a_known_credential_and_another_address_are_not_delayed(world: World) -> None:
    log_in(world, "first")
    log_in(world, "second", "10.0.0.2")
    guess(world, FREE_GUESSES + WAITING_MAX)
    assert is_in(log_in(world, "first"))
    assert is_in(log_in(world, "first", "10.0.0.3"))
    beyond = log_in(world, "second")
    world.advance(100)
    assert beyond.result().code == "TRYAGAIN"


def test_retries_of_one_wrong_password_delay_no_login(world: World) -> None:
    for _ in range(2 * FREE_GUESSES):
        log_in(world, "old")
    assert is_in(log_in(world, "first"))


def test_the_memory_is_bounded_and_failures_push_out_no_success(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(guesses, "REMEMBERED_MAX", 5)
    kept = world.node.logins.guesses
    for n in range(8):
        log_in(world, "first", f"10.0.1.{n}")
    log_in(world, "first")
    for n in range(8):
        log_in(world, "wrong", f"10.0.2.{n}")
    guess(world, FREE_GUESSES + 1)
    assert len(kept._accepted) == len(kept._failed) == len(kept._debts) == 5
    assert is_in(log_in(world, "first"))

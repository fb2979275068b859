"""Options while a server runs: SIGHUP reloads them, and CONFIG knows them by their own names."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from marram.foundation.protocol.replies import OK
from marram.server.config import OPTIONS, ServerConfig, load
from marram.server.reload import Reloader
from tests.server.serving import Client, Running

Hangup = Callable[[str], dict[str, str]]
_PORTS = 'resp_port = 0\nhttp_port = "off"\nframe_port = "off"\ngrpc_port = "off"\n'


def read(folder: Path) -> ServerConfig:
    return load({"dir": str(folder / "data")}, {}, str(folder / "marram.toml"))


@pytest.fixture
def running(tmp_path: Path) -> Iterator[Running]:
    (tmp_path / "marram.toml").write_text(_PORTS)
    with Running(read(tmp_path)) as running:
        yield running


@pytest.fixture
def client(running: Running) -> Iterator[Client]:
    with running.connect() as client:
        yield client


@pytest.fixture
def hangup(running: Running, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> Hangup:
    """Write these options, and do what SIGHUP does; gives the logged events with their field."""
    reloader = Reloader(read(tmp_path), lambda: read(tmp_path))
    caplog.set_level(logging.INFO, "marram")

    def reload(options: str) -> dict[str, str]:
        (tmp_path / "marram.toml").write_text(_PORTS + options)
        caplog.clear()
        running.call(lambda server: server.reload(reloader))
        fields = {line.getMessage(): getattr(line, "marram_fields", {}) for line in caplog.records}
        return {event: "".join(each.values()) for event, each in fields.items() if each}

    return reload


def get(client: Client, name: str) -> Any:
    return client.ask(b"CONFIG", b"GET", name.encode())[1]


def test_sighup_applies_what_it_can_and_names_the_rest(client: Client, hangup: Hangup) -> None:
    options = 'max_bytes = "1mb"\neviction = "lru"\ndurability = "none"\n'
    assert hangup(options) == {
        "options were changed": "max_bytes, eviction",
        "changed options need a restart": "durability",
    }
    assert (get(client, "maxmemory"), get(client, "durability")) == (b"1048576", b"sync")
    assert client.ask(b"CONFIG", b"SET", b"maxmemory", b"2000000") == OK
    assert hangup(options) == {"changed options need a restart": "durability"}
    assert get(client, "max_bytes") == b"2000000"


def test_options_that_cannot_be_read_change_nothing(client: Client, hangup: Hangup) -> None:
    for wrong, why in [("max_byte = 1", "did you mean"), ('notify_keyspace_events = "?"', "event")]:
        assert why in hangup(f"maxclients = 7\n{wrong}")["the options could not be reloaded"]
        assert get(client, "maxclients") == b"10000"


def test_sighup_reloads_the_password_file(running: Running, hangup: Hangup, tmp_path: Path) -> None:
    for password in ("first", "second"):
        (tmp_path / "secret").write_text(password)
        logged = hangup(f'password_file = "{tmp_path}/secret"')
        assert logged == {"options were changed": "password"}
        with running.connect() as client:
            assert client.ask(b"PING").text.startswith("NOAUTH")
            assert client.ask(b"AUTH", password.encode()) == OK
        assert running.server.node.settings.replication.password == password.encode()


def test_config_knows_every_option_by_its_own_name(client: Client) -> None:
    for option in OPTIONS:
        value = get(client, option.name)
        assert client.ask(b"CONFIG", b"SET", option.name.encode(), value) == OK, option.name
    assert client.ask(b"CONFIG", b"SET", b"max-bytes", b"2k", b"eviction", b"lru") == OK
    assert (get(client, "maxmemory"), get(client, "maxmemory-policy")) == (b"2048", b"allkeys-lru")
    assert "needs a restart" in client.ask(b"CONFIG", b"SET", b"durability", b"none").text


def test_a_password_by_its_own_name_is_never_shown(client: Client) -> None:
    client.ask(b"CONFIG", b"SET", b"slowlog_us", b"0")
    for name in (b"primary-password", b"primary_password", b"password"):
        assert client.ask(b"CONFIG", b"SET", name, b"canary") == OK
    assert "canary" not in str(
        [client.ask(b"SLOWLOG", b"GET"), client.ask(b"CONFIG", b"GET", b"*")]
    )


def test_the_primarys_password_protects_a_server_without_its_own(
    running: Running, hangup: Hangup
) -> None:
    for password in "old", "new":
        hangup(f'primary_password = "{password}"')
        with running.connect() as client:
            assert client.ask(b"GET", b"k").code == "NOAUTH"
            assert client.ask(b"AUTH", password.encode()) == OK
    given = {"primary_password": "theirs"}
    assert load(given, {}).password == "theirs"
    assert load(given | {"password": "own"}, {}).password == "own"
    assert load(given | {"allow_network_without_password": True}, {}).password == ""

"""A URL that names the file with its password."""

from __future__ import annotations

import asyncio
import pickle

import pytest
import redis

import marram
from marram.api.client.url import parse_address, parse_url
from tests.server.serving import serving


@pytest.fixture
def secret(tmp_path):
    (tmp_path / "the secret").write_text("old\n")
    return tmp_path / "the secret"


def url_of(running, secret, login=""):
    host, port = running.address()
    return f"marram://{login}{host}:{port}?password_file={str(secret).replace(' ', '%20')}"


def test_a_handle_follows_a_changed_password_without_a_restart(tmp_path, secret):
    async def read(url):
        async with marram.connect_async(url) as db:
            return await db.get(b"k")

    with serving(tmp_path / "d", password="admin") as running:
        host, port = running.address()
        url = url_of(running, secret, "shop@")
        with redis.Redis(host, port, password="admin") as admin:
            admin.execute_command("ACL", "SETUSER", "shop", "on", ">old", "~*", "+@all")
            with marram.connect(url) as db:
                db.put(b"k", b"v")
                admin.execute_command("ACL", "SETUSER", "shop", "resetpass", ">new")
                secret.write_bytes(b"new\r\n")
                admin.execute_command("CLIENT", "KILL", "USER", "shop")
                assert db.get(b"k") == asyncio.run(read(url)) == b"v"
                assert b"new" not in pickle.dumps(db).replace(bytes(tmp_path), b"")


def test_a_file_without_a_password_is_named_in_the_error(tmp_path, secret):
    with serving(tmp_path / "d", password="old") as running:
        marram.connect(url_of(running, secret)).close()
        secret.write_text("\n")
        with pytest.raises(marram.InvalidArgument, match="the secret begins with an empty line"):
            marram.connect(url_of(running, secret))
        secret.unlink()
        with pytest.raises(marram.InvalidArgument, match="cannot read password_file"):
            marram.connect(url_of(running, secret))


def test_a_missing_password_gets_a_plain_message(tmp_path):
    with serving(tmp_path, password="old") as running:
        host, port = running.address()
        with pytest.raises(marram.ServerError, match="the server needs a password") as refused:
            marram.connect(f"marram://{host}:{port}")
        assert refused.value.code == "NOAUTH"


def test_the_file_is_found_after_a_change_of_directory(secret, monkeypatch):
    monkeypatch.chdir(secret.parent)
    target = parse_url("marrams://me@h/2?password_file=the%20secret&insecure=true")
    monkeypatch.chdir("/")
    assert parse_url(target.url) == target
    assert (target.user, target.current_password()) == ("me", "old")


def test_a_url_has_a_password_or_a_file_and_either_overrides_a_commands_own(secret):
    with pytest.raises(marram.InvalidArgument, match="both a password and a password_file"):
        parse_url("marram://:one@h?password_file=other")
    target = parse_address("marram://me@h?password_file=file", password="of the environment")
    assert not parse_url(target.url).password

"""The files that the configuration names, as editors and shells save them."""

from __future__ import annotations

from pathlib import Path

import pytest

from marram.errors import InvalidArgument
from marram.foundation.env import posix_env
from marram.foundation.protocol.replies import OK
from marram.server.config import load
from marram.server.node.access.passwords import derive_secret
from marram.server.tls import Files, Tls
from marram.storage.bucket.bucket import read_key
from tests.server.serving import serving

pytestmark = pytest.mark.slow

FORMS = [
    ("", "utf-8"),
    ("\ufeff", "utf-8"),
    ("\ufeff", "utf-16-le"),
    ("\ufeff", "utf-16-be"),
    ("\ufeff", "utf-32-le"),
]


@pytest.mark.parametrize(("mark", "encoding"), FORMS)
def test_each_file_means_the_same_in_every_form_of_unicode(tmp_path, mark, encoding):
    def save(name: str, text: str) -> str:
        (tmp_path / name).write_bytes(f"{mark}{text}\r\n".encode(encoding))
        return str(tmp_path / name)

    assert read_key(posix_env(), save("key", "ab" * 32)) == b"\xab" * 32
    save("secret", "pwĊü\r\nsecond line")
    save("users", "user ada on >né ~* +@all")
    config = load({}, {}, save("m.toml", 'password_file = "secret"\r\nusers_file = "users"'))
    options = {"password": config.password, "users_file": config.users_file}
    with serving(tmp_path, **options) as running, running.connect() as client:
        assert client.ask(b"AUTH", b"pw") != OK
        assert client.ask(b"AUTH", "pwĊü".encode()) == OK
        assert client.ask(b"AUTH", b"ada", "né".encode()) == OK


def test_a_password_with_a_byte_order_mark_still_lets_in_those_who_send_the_mark(tmp_path):
    marked = "\ufeffcanary".encode()
    (tmp_path / "secret").write_bytes(marked)
    config = load({"password_file": str(tmp_path / "secret")}, {})
    with serving(tmp_path, password=config.password) as running, running.connect() as client:
        assert client.ask(b"AUTH", marked) == OK
        settings = running.call(lambda server: server.node.settings)
    kept = settings.password  # a server of 0.3 proves, and expects, the marked password
    assert (kept.secret, settings.replication.password) == (
        derive_secret(marked, kept.parameters),
        marked,
    )


def test_a_file_in_another_encoding_is_refused_with_the_remedy(tmp_path):
    file = tmp_path / "file"
    file.write_bytes('dir = "é"'.encode("cp1252"))
    for flags, path in (({}, str(file)), ({"password_file": str(file)}, None)):
        with pytest.raises(InvalidArgument, match="line 1 is not UTF-8; save it as UTF-8"):
            load(flags, {}, path)
    for unmarked in ("utf-16-le", "utf-16-be"):
        file.write_bytes("canary\r\n".encode(unmarked))
        with pytest.raises(InvalidArgument, match=r"password_file .*; save it as UTF-8"):
            load({"password_file": str(file)}, {})
    file.write_bytes("canary".encode("utf-16")[:-1])
    with pytest.raises(InvalidArgument, match="not valid UTF-16"):
        load({"password_file": str(file)}, {})


def test_a_file_in_the_working_directory_comes_before_one_beside_the_configuration(
    tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    Path("etc/data").mkdir(parents=True)
    Path("etc/m.toml").write_text('password_file = "secret"\ndir = "data"')
    Path("etc/secret").write_text("beside")
    config = load({}, {}, "etc/m.toml")
    assert (config.password, config.dir) == ("beside", "data")
    Path("secret").write_text("here")
    assert load({}, {}, "etc/m.toml").password == "here"


def test_a_malformed_line_of_the_users_file_is_refused_without_its_password(tmp_path):
    file = tmp_path / "users"
    file.write_text("User ada on >canary")
    with (
        pytest.raises(InvalidArgument, match="users:1: line should start") as raised,
        serving(tmp_path, users_file=str(file)),
    ):
        pass
    assert "canary" not in str(raised.value)


def test_a_users_password_must_be_utf_8_but_a_pattern_may_have_any_bytes(tmp_path):
    file = tmp_path / "users"
    file.write_bytes("user ada on >né ~* +@all".encode("cp1252"))
    with (
        pytest.raises(InvalidArgument, match=r"users_file .*: line 1 is not UTF-8"),
        serving(tmp_path, users_file=str(file)),
    ):
        pass
    file.write_bytes(b"user ada on >pw ~\xff* +@all")
    with serving(tmp_path, users_file=str(file)) as running, running.connect() as client:
        assert client.ask(b"AUTH", b"ada", b"pw") == OK
        assert client.ask(b"SET", b"\xff1", b"v") == OK


def test_a_tls_file_that_is_not_pem_is_named(tmp_path):
    file = tmp_path / "cert.pem"
    file.write_text("-----BEGIN CERTIFICATE-----\n", encoding="utf-16")
    with pytest.raises(InvalidArgument, match=r"cert\.pem is not PEM.*UTF-16"):
        Tls(Files(str(file), str(file)))

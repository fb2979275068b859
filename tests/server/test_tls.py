"""TLS on every listener: which clients are accepted, why others are not, and reloading files."""

from __future__ import annotations

import datetime
import logging
import os
import pickle
import socket
import ssl
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import pytest

trustme = pytest.importorskip("trustme")

import marram  # noqa: E402
from marram.errors import InvalidArgument  # noqa: E402
from marram.foundation.env import posix_env  # noqa: E402
from marram.foundation.protocol.frames import FrameReplyParser, Op, encode_request  # noqa: E402
from marram.server.app import Server  # noqa: E402
from marram.server.config import ServerConfig  # noqa: E402
from marram.server.tls import Files, Tls  # noqa: E402
from tests.server.serving import Client, Running, serving  # noqa: E402
from tests.system.e2e.cluster import until  # noqa: E402


class Office:
    """An authority, and files that it has signed."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._authority = trustme.CA()
        self.ca = str(directory / "ca.pem")
        self._authority.cert_pem.write_to_path(self.ca)

    def issue(self, name: str, *hosts: str, days: int = 1) -> dict[str, str]:
        """A certificate and its key; days: until it ends."""
        ends = datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=days)
        begins = ends - datetime.timedelta(days=max(days, 0) + 10)
        made = self._authority.issue_cert(
            *(hosts or ("127.0.0.1",)), not_after=ends, not_before=begins
        )
        cert, key = (str(self._directory / f"{name}.{kind}") for kind in ("pem", "key"))
        made.private_key_pem.write_to_path(key)
        made.cert_chain_pems[0].write_to_path(cert)
        return {"cert": cert, "key": key}


@pytest.fixture
def office(tmp_path: Path) -> Office:
    return Office(tmp_path)


def url(running: Running, **query: str) -> str:
    host, port = running.address()
    return f"marrams://{host}:{port}?" + "&".join(f"{name}={at}" for name, at in query.items())


def reasons(caplog: pytest.LogCaptureFixture) -> str:
    """Of what was logged."""
    return " ".join(str(getattr(line, "marram_fields", "")) for line in caplog.records)


@pytest.fixture
def running(office: Office, tmp_path: Path) -> Iterator[Running]:
    own = office.issue("server")
    files = {"tls_cert": own["cert"], "tls_key": own["key"], "tls_client_ca": office.ca}
    with serving(tmp_path, http_port=0, frame_port=0, grpc_port=0, **files) as running:
        yield running


def test_every_listener_speaks_it_to_a_client_with_a_certificate(
    running: Running, office: Office
) -> None:
    me = office.issue("me")
    with marram.connect(url(running, ca=office.ca, **me)) as db:
        db.put(b"k", long := bytes(range(251)) * 20_000)  # it is sent in pieces
        assert db.get(b"k") == long
        db.put(b"k", b"v")
    context = ssl.create_default_context(cafile=office.ca)
    context.load_cert_chain(me["cert"], me["key"])
    at = "https://{}:{}/v1/kv/k".format(*running.address("http"))
    assert b'"dg=="' in urllib.request.urlopen(at, context=context).read()
    grpc = pytest.importorskip("grpc")
    from marram.grpc import GetRequest, KVStub

    trust = [Path(file).read_bytes() for file in (office.ca, me["key"], me["cert"])]
    target = "{}:{}".format(*running.address("grpc"))
    with grpc.secure_channel(target, grpc.ssl_channel_credentials(*trust)) as channel:
        assert KVStub(channel).Get(GetRequest(key=b"k")).value == b"v"


def test_a_handle_finds_its_files_after_the_working_directory_has_changed(
    running: Running, office: Office, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = {"ca": office.ca, **office.issue("me")}
    (tmp_path / "app").mkdir()
    (tmp_path / "app" / "link").symlink_to(tmp_path / "app")
    monkeypatch.chdir(tmp_path / "app")
    relative = {name: f"link/../{Path(path).name}" for name, path in files.items()}
    with marram.connect(url(running, **relative)) as db:
        monkeypatch.chdir(tmp_path.parent)
        # The snapshot takes the only connection, so the read needs a new one.
        with db.snapshot():
            assert db.get(b"k") is None


def test_a_working_directory_may_have_any_name(running, office, tmp_path, monkeypatch) -> None:
    files = {"ca": office.ca, **office.issue("me")}
    folder = tmp_path / os.fsdecode(b"caf\xe9")
    folder.mkdir()
    monkeypatch.chdir(folder)
    relative = {name: f"../{Path(path).name}" for name, path in files.items()}
    with marram.connect(url(running, **relative)) as db:
        assert "caf%E9" in repr(db)
        with pickle.loads(pickle.dumps(db)) as copy:
            assert copy.get(b"k") is None


def test_who_is_refused_is_told_why_on_one_side_or_the_other(
    running: Running, office: Office, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / "elsewhere").mkdir()
    foreign = Office(tmp_path / "elsewhere")
    expired = office.issue("old", days=-1)
    for query, said, logged in (
        ({"ca": office.ca}, "may need a certificate", "did not return a certificate"),
        ({"ca": office.ca, **expired}, "broke", "certificate has expired"),
        ({"ca": office.ca, **foreign.issue("they")}, "broke", "unable to get local issuer"),
        ({"ca": foreign.ca, **office.issue("me")}, "not trusted", "unknown ca"),
    ):
        caplog.clear()
        with pytest.raises(marram.ConnectionLost, match=said):
            marram.connect(url(running, **query), timeout=5)
        until(lambda logged=logged: logged in reasons(caplog), f"{logged!r} in the log")


@pytest.mark.parametrize("loop", ["asyncio", "auto"])
def test_a_client_without_tls_is_told_so_in_its_own_protocol(
    office: Office, tmp_path: Path, loop: str
) -> None:
    files = {f"tls_{name}": path for name, path in office.issue("server").items()}
    with serving(tmp_path, http_port=0, frame_port=0, loop=loop, **files) as running:
        with pytest.raises(marram.ServerError, match="this port needs TLS"):
            marram.connect("marram://{}:{}".format(*running.address()))
        with pytest.raises(urllib.error.HTTPError) as refused:
            urllib.request.urlopen("http://{}:{}/".format(*running.address("http")), timeout=20)
        with refused.value as answer:
            assert (answer.code, b"needs TLS" in answer.read()) == (400, True)
        with running.connect("frame") as client:
            client.send(encode_request(Op.GET, b"k", b""))
            assert "needs TLS" in FrameReplyParser().feed(client.socket.recv(4096))[0].message


@pytest.mark.slow
def test_a_node_says_that_it_does_not_trust_another_and_when_its_certificate_ends(
    office: Office, tmp_path: Path
) -> None:
    files = {f"tls_{name}": path for name, path in office.issue("server").items()}
    with serving(tmp_path / "a", frame_port=0, cluster="new", **files) as first:
        contact = first.server.addresses["frame"]
        with serving(tmp_path / "b", frame_port=0, cluster=contact, **files) as second:
            until(lambda: "--tls-ca" in str(second.call(Server.why_not_ready)), "the reason")
        assert first.call(Server.why_not_ready) is None
        office.issue("server", days=-1)
        until(lambda: "has expired" in str(first.call(Server.why_not_ready)), "the new file")


@pytest.mark.slow
def test_files_that_change_count_for_who_comes_next(
    office: Office, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    own = office.issue("server", "elsewhere.example")
    files = {"tls_cert": own["cert"], "tls_key": own["key"]}
    with serving(tmp_path, **files) as running:
        with pytest.raises(marram.ConnectionLost, match="IP address mismatch"):
            marram.connect(url(running, ca=office.ca))
        caplog.set_level(logging.INFO)
        Path(own["key"]).write_text("no key")
        running.call(lambda server: server.reload())
        assert "could not be reloaded" in caplog.text
        office.issue("server")
        until(lambda: "were reloaded" in caplog.text, "the server to look")
        with marram.connect(url(running, ca=office.ca)) as db:
            db.put(b"k", b"v")


def test_grpc_offers_http2_with_the_current_certificate(office: Office, tmp_path: Path) -> None:
    pytest.importorskip("grpc")
    own = office.issue("server")
    context = ssl.create_default_context(cafile=office.ca)
    context.set_alpn_protocols(["h2"])

    def shows_the_file() -> bool:
        plain = socket.create_connection(running.address("grpc"), timeout=20)
        with context.wrap_socket(plain, server_hostname="127.0.0.1") as secured:
            assert secured.selected_alpn_protocol() == "h2"
            shown = secured.getpeercert(binary_form=True)
        return shown == ssl.PEM_cert_to_DER_cert(Path(own["cert"]).read_text())

    with serving(tmp_path, grpc_port=0, tls_cert=own["cert"], tls_key=own["key"]) as running:
        assert shows_the_file()
        running.call(lambda server: (office.issue("server"), server.reload()))
        assert shows_the_file()


@pytest.mark.parametrize("encoding", ["ascii", "utf-8-sig"])
def test_grpc_trusts_only_the_authority_that_replaces_another(
    running: Running, office: Office, tmp_path: Path, encoding: str
) -> None:
    grpc = pytest.importorskip("grpc")
    from marram.grpc import GetRequest, KVStub

    (tmp_path / "elsewhere").mkdir()
    successor = Office(tmp_path / "elsewhere")
    authority = Path(office.ca).read_bytes()  # of the server's own certificate

    def get(signer: Office) -> None:
        me = signer.issue("me")
        key, cert = Path(me["key"]).read_bytes(), Path(me["cert"]).read_bytes()
        credentials = grpc.ssl_channel_credentials(authority, key, cert)
        with grpc.secure_channel("{}:{}".format(*running.address("grpc")), credentials) as channel:
            KVStub(channel).Get(GetRequest(key=b"k"), timeout=20)

    get(office)
    Path(office.ca).write_text(Path(successor.ca).read_text(), encoding)
    running.call(lambda server: server.reload())
    get(successor)
    with pytest.raises(grpc.RpcError):
        get(office)


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_a_session_ends_with_the_authority_that_it_was_trusted_by(
    running: Running, office: Office, tmp_path: Path, version: ssl.TLSVersion
) -> None:
    me = office.issue("me")
    context = ssl.create_default_context(cafile=office.ca)
    context.load_cert_chain(me["cert"], me["key"])
    context.maximum_version = version

    def ping(session: ssl.SSLSession | None) -> ssl.SSLSession | None:
        plain = socket.create_connection(running.address(), timeout=20)
        with context.wrap_socket(plain, server_hostname="127.0.0.1", session=session) as tls:
            tls.sendall(b"PING\r\n")
            if tls.recv(100) != b"+PONG\r\n":
                raise ConnectionError
            return tls.session

    session = ping(ping(None))
    (tmp_path / "elsewhere").mkdir()
    Path(office.ca).write_text(Path(Office(tmp_path / "elsewhere").ca).read_text())
    running.call(lambda server: server.reload())
    with pytest.raises((ssl.SSLError, ConnectionError)):
        ping(session)


def test_server_and_client_notice_new_files_that_have_the_old_time_and_size(
    office: Office, tmp_path: Path
) -> None:
    own = office.issue("server")

    def disguise_files() -> None:
        for path in (office.ca, *own.values()):
            Path(path).write_bytes(Path(path).read_bytes().ljust(4096, b"\n"))
            os.utime(path, (1, 1))

    def renew(server: Server) -> None:  # on the server's thread, so between two of its checks
        Office(tmp_path).issue("server")  # in the same files
        disguise_files()
        server.tls.check_files()

    disguise_files()
    with serving(tmp_path, tls_cert=own["cert"], tls_key=own["key"]) as running:
        marram.connect(url(running, ca=office.ca)).close()
        running.call(renew)
        context = ssl.create_default_context(cafile=office.ca)
        plain = socket.create_connection(running.address(), timeout=20)
        context.wrap_socket(plain, server_hostname="127.0.0.1").close()
        marram.connect(url(running, ca=office.ca)).close()


def test_an_unusable_file_is_logged_once(office: Office, caplog: pytest.LogCaptureFixture) -> None:
    own = office.issue("server")
    tls = Tls(Files(**own))
    os.remove(own["key"])
    tls.check_files()
    tls.check_files()
    assert caplog.text.count("could not be reloaded") == 1


def test_a_replica_follows_over_tls(office: Office, tmp_path: Path) -> None:
    own = office.issue("server")
    files = {"tls_cert": own["cert"], "tls_key": own["key"], "tls_client_ca": office.ca}
    with serving(tmp_path / "a", frame_port=0, **files) as primary:
        upstream = "{}:{}".format(*primary.address("frame"))
        with (
            serving(tmp_path / "b", frame_port=0, replica_of=upstream, **files) as replica,
            marram.connect(url(primary, ca=office.ca, **own)) as db,
            marram.connect(url(replica, ca=office.ca, **own)) as copy,
        ):
            db.put(b"k", b"v")
            assert copy.get(b"k", at_least=db.position) == b"v"


def test_options_that_do_not_fit_are_refused(office: Office, tmp_path: Path) -> None:
    own = office.issue("server")
    for wrong in (
        {"tls_cert": own["cert"]},
        {"tls_client_ca": office.ca},
        {"tls_key": own["key"], "tls_ca": office.ca},
    ):
        with pytest.raises(InvalidArgument, match="tls_"):
            ServerConfig(**wrong)
    for cert, key in ((own["cert"], own["cert"]), ("/nowhere", own["key"])):
        with pytest.raises(InvalidArgument, match="TLS"):
            serving(tmp_path, tls_cert=cert, tls_key=key).__enter__()
    for text in (
        "marram://h?ca=x",
        "marrams://h?ca=",
        "marrams://h?foo=1",
        "marrams://h?ca=a&ca=b",
    ):
        with pytest.raises(InvalidArgument):
            marram.connect(text)


def test_a_client_that_leaves_a_watch_causes_no_warning(
    office: Office, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    own = office.issue("server")
    context = ssl.create_default_context(cafile=office.ca)
    with serving(tmp_path, http_port=0, tls_cert=own["cert"], tls_key=own["key"]) as running:
        plain = socket.create_connection(running.address("http"), timeout=10)
        with context.wrap_socket(plain, server_hostname="127.0.0.1") as client:
            client.sendall(b"GET /v1/watch HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n")
            assert client.recv(4096).startswith(b"HTTP/1.1 200")
            with suppress(ssl.SSLError):  # more of the response may arrive first
                client.unwrap()
            client.shutdown(socket.SHUT_WR)
            while client.recv(4096):  # until the server has closed, too
                pass
    assert "eof_received" not in caplog.text


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_an_expired_certificate_resumes_no_session(
    office: Office, running: Running, version: ssl.TLSVersion, monkeypatch: pytest.MonkeyPatch
) -> None:
    context = ssl.create_default_context(cafile=office.ca)
    context.load_cert_chain(*office.issue("client").values())
    context.minimum_version = context.maximum_version = version

    def resumes(client: Client, session: ssl.SSLSession | None) -> bool:
        client.socket = context.wrap_socket(
            client.socket, server_hostname="127.0.0.1", session=session
        )
        assert client.ask(b"PING").text == "PONG"
        return bool(client.socket.session_reused)

    with running.connect() as first, running.connect() as valid, running.connect() as expired:
        resumes(first, None)
        if resumes(valid, first.socket.session):
            assert version is ssl.TLSVersion.TLSv1_2
            later = SimpleNamespace(wall_ms=lambda: posix_env().wall_ms() + 2 * 86_400_000)
            monkeypatch.setattr("marram.server.tls.posix_env", lambda: later)
            with pytest.raises((ConnectionError, ssl.SSLError)):
                resumes(expired, first.socket.session)

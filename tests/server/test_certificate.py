"""A server tries its own certificate: what it reports of a bad renewal, and when a chain expires.

The nodes run without sockets. Only the handshake is real, so certificates are dated by the real
clock.
"""

from __future__ import annotations

import ssl
import subprocess
import time
from datetime import UTC, datetime, timedelta
from itertools import product
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

pytest.importorskip("cryptography")

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID as Use

from marram.api.client.url import Target
from marram.errors import ConnectionLost
from marram.server.certificate import Certificate, _try, expiry_of
from marram.server.node.reports.problems import Problems
from marram.server.tls import Files, Tls
from tests.cli.running import Cli
from tests.server.node.harness import World
from tests.server.test_problems import Shard, shard  # noqa: F401
from tests.system.e2e.test_runbooks import steps

BOTH = (Use.SERVER_AUTH, Use.CLIENT_AUTH)


class Made:
    """An authority, or with `hosts` a server's certificate. It ends so many days from now."""

    def __init__(
        self,
        name: str,
        issuer: Made | None = None,
        hosts: str = "",
        days: int = 365,
        uses: tuple[Any, ...] = BOTH,
    ) -> None:
        self.key = ec.generate_private_key(ec.SECP256R1())
        self.name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
        issuer, now = issuer or self, datetime.now(UTC)
        made = x509.CertificateBuilder(
            issuer.name,
            self.name,
            self.key.public_key(),
            x509.random_serial_number(),
            now - timedelta(days=30),
            now + timedelta(days=days),
        ).add_extension(x509.BasicConstraints(ca=not hosts, path_length=None), critical=True)
        if hosts:
            names = x509.SubjectAlternativeName([x509.DNSName(host) for host in hosts])
            made = made.add_extension(names, critical=False)
            made = made.add_extension(x509.ExtendedKeyUsage(uses), critical=False)
        self.pem = made.sign(issuer.key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)
        self.key_pem = self.key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        )


class Installed:
    """A node's TLS files, connected to the node as the server does it."""

    def __init__(self, world: World, folder: Path, chain: list[Made], trusted: list[Made]) -> None:
        self._both, ca = folder / "node.pem", folder / "ca.pem"
        ca.write_bytes(b"".join(each.pem for each in trusted))
        self._write(chain)
        self._tls = Tls(Files(str(self._both), str(self._both), str(ca) if trusted else ""))
        certificate = Certificate(self._tls, world.node)
        self.problems: Problems = world.node.replication.problems
        self.problems.certificate_expires_s = certificate.expires_s
        self.problems.of_certificate = certificate.problems

    def renew(self, *chain: Made) -> None:
        self._write(list(chain))
        self._tls.check_files()

    def found(self) -> tuple[list[str], list[str]]:
        """The reasons of the problems, and of the notes."""
        problems, notes = self.problems.present(), self.problems.notes()
        return [each.reason for each in problems], [each.reason for each in notes]

    def _write(self, chain: list[Made]) -> None:
        self._both.write_bytes(chain[0].key_pem + b"".join(each.pem for each in chain))


ROOT = Made("root")
MIDDLE = Made("middle", ROOT)


def test_a_renewal_that_peers_would_refuse_is_a_problem_at_once(
    shard: Shard,  # noqa: F811
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capfdbinary: pytest.CaptureFixture[bytes],
) -> None:
    cli, good = Cli(monkeypatch, capfdbinary), [Made("node", MIDDLE, "c"), MIDDLE]
    shard.begin()
    follower = Installed(shard.worlds["c"], tmp_path, good, [ROOT])
    for why, chain in {
        "Hostname mismatch": [Made("node", MIDDLE, "x"), MIDDLE],
        "unable to get local issuer": good[:1],
        "purpose": [Made("node", MIDDLE, "c", uses=(Use.SERVER_AUTH,)), MIDDLE],
    }.items():
        follower.renew(*chain)
        assert follower.found() == (["tls_refused"], [])
        assert not follower.problems.why_not_ready()
        for at in ("a:7379", "c:7379"):
            shown = cli("cluster", "status", "--connect", at)
            assert (shown.code, shown.text.count(why)) == (1, 1), shown.text
        follower.renew(*good)
        assert cli.ok("cluster", "status", "--connect", "a:7379").endswith("All is well.\n")


def test_outside_a_cluster_it_is_a_problem_only_if_earlier_files_have_passed(
    shard: Shard,  # noqa: F811
    tmp_path: Path,
) -> None:
    primary = Installed(shard.world("a"), tmp_path, [Made("node", ROOT, "x")], [ROOT])
    assert primary.found() == ([], [])
    shard.world("b", of="a")
    shard.advance(1000)
    assert primary.found() == ([], ["tls_refused"])  # its replicas may know it as x
    primary.renew(Made("node", ROOT, "a"))
    assert primary.found() == ([], [])
    primary.renew(Made("node", ROOT, "x"))
    assert primary.found() == (["tls_refused"], [])


def test_files_with_which_the_server_could_not_restart_are_a_note(
    shard: Shard,  # noqa: F811
    tmp_path: Path,
) -> None:
    server = Installed(shard.world("a"), tmp_path, [Made("node", ROOT, "a")], [ROOT])
    (tmp_path / "ca.pem").unlink()
    server.renew(Made("node", ROOT, "a"))
    assert server.found() == ([], ["tls_refused"])
    (tmp_path / "ca.pem").write_bytes(ROOT.pem)
    server.renew(Made("node", ROOT, "a"))
    assert server.found() == ([], [])


def test_at_a_node_that_is_alone_in_its_shard_it_is_only_a_note(
    shard: Shard,  # noqa: F811
    tmp_path: Path,
) -> None:
    world = shard.world("a", cluster="new")
    shard.advance(3000)
    alone = Installed(world, tmp_path, [Made("node", ROOT, "x")], [])
    assert alone.found() == ([], ["tls_refused"])
    shard.world("b", cluster="a")
    shard.advance(3000)
    assert "tls_refused" in alone.found()[0]


def test_a_trial_needs_no_name_and_leaves_the_links_checking_names(tmp_path: Path) -> None:
    own, both, ca = Made("node", ROOT, "a"), tmp_path / "node.pem", tmp_path / "ca.pem"
    both.write_bytes(own.key_pem + own.pem)
    ca.write_bytes(ROOT.pem)
    tls = Tls(Files(str(both), str(both), str(ca)))
    for name, passes in ((None, True), ("a", True), ("b", False), ("a..b", False), (".a", False)):
        trial = _try(tls, name)
        assert (not trial.error, tls.link.check_hostname) == (passes, True), name
        assert trial.expires_s > time.time(), name


def test_status_has_a_problem_with_a_follower_whose_certificate_it_refuses_itself(
    shard: Shard,  # noqa: F811
    monkeypatch: pytest.MonkeyPatch,
    capfdbinary: pytest.CaptureFixture[bytes],
) -> None:
    def connect(target: Target, *_: Any, **__: Any) -> Any:
        if target.host == "c":
            raise ConnectionLost("it is not trusted") from ssl.SSLCertVerificationError()
        return shard.connect(target)

    shard.begin()
    monkeypatch.setattr("marram.cli.cluster.status.Connection", connect)
    shown = Cli(monkeypatch, capfdbinary)("cluster", "status", "--connect", "a:7379")
    assert shown.code == 1
    assert f"! node {shard.id_of('c')} at c:7379 cannot be asked: it is not trusted" in shown.text


def test_a_chain_expires_with_its_first_link_and_only_a_needed_one_fails_readyz(
    tmp_path: Path,
) -> None:
    soon, ended = Made("soon", ROOT, days=2), Made("ended", ROOT, days=-2)
    short_root, old_root = Made("short root", days=2), Made("old root", days=-2)
    for chain, trusted, days, is_ready in (
        ([Made("node", ROOT, "a", days=5)], [ROOT], 5, True),
        ([Made("node", ROOT, "a", days=-2)], [], -2, False),
        ([Made("node", soon, "a"), soon], [ROOT], 2, True),
        ([Made("node", soon, "a"), soon], [], 2, True),
        ([Made("node", short_root, "a")], [short_root], 2, True),
        ([Made("node", ended, "a"), ended], [ROOT], -2, False),
        ([Made("node", ended, "a"), ended], [], -2, False),
        ([Made("node", old_root, "a")], [old_root], -2, True),  # clients may have a renewed root
        ([Made("node", old_root, "a"), old_root], [], -2, True),
        ([Made("node", MIDDLE, "a"), MIDDLE, ended], [old_root, ROOT], 365, True),
        ([Made("node", MIDDLE, "a"), MIDDLE, ended], [], 365, True),
    ):
        world = World()
        world.machine.advance(int(time.time() * 1000) - world.env.wall_ms())
        problems = Installed(world, tmp_path, chain, trusted).problems
        expires_s = problems.certificate_expires_s()
        assert round((expires_s - time.time()) / 86400) == days
        assert bool(problems.why_not_ready()) is not is_ready, days
        assert b"certificate_expires:%d" % expires_s in world.client()("INFO", "machine").data
        world.close()


def test_any_two_nodes_can_connect_at_each_step_of_the_runbook_for_a_new_authority(
    tmp_path: Path,
) -> None:
    new_root, nodes = Made("new root"), {}
    for name in "ab":
        (folder := tmp_path / name).mkdir()
        for prefix, root in (("", ROOT), ("new-", new_root)):
            own = Made("node", root, name)
            for file, data in {
                "ca.pem": root.pem,
                "node.pem": own.pem,
                "node.key": own.key_pem,
            }.items():
                (folder / f"{prefix}{file}").write_bytes(data)
        paths = (str(folder / file) for file in ("node.pem", "node.key", "ca.pem", "ca.pem"))
        nodes[name] = Tls(Files(*paths))
    for _, command, _ in steps("Replace the certificate authority"):
        for name, tls in nodes.items():
            subprocess.run(["sh", "-c", command], cwd=tmp_path / name, check=True)
            tls.check_files()
            for client, server in product(nodes, repeat=2):
                ends: Any = SimpleNamespace(
                    link=nodes[client].link, listener=nodes[server].listener
                )
                assert not _try(ends, server).error, (command, name, client, server)
    assert (tmp_path / "a" / "ca.pem").read_bytes() == new_root.pem


def test_an_expiry_is_read_in_both_forms_of_a_time() -> None:
    for days in (10, 20_000):  # from 2050 on, the year has four digits
        der = ssl.PEM_cert_to_DER_cert(Made("root", days=days).pem.decode())
        assert round((expiry_of(der) - time.time()) / 86400) == days
    assert expiry_of(b"no certificate") == 0

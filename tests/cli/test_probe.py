"""`marram serve --probe` follows the server's options, and so does the image's health check."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from marram.cli.serve import serve
from tests.cli.running import Cli
from tests.ports import free_port
from tests.server.serving import Running, serving
from tests.server.test_tls import Office

DOCKERFILE = (Path(__file__).parents[2] / "deploy/docker/Dockerfile").read_text()


@pytest.fixture
def cli(monkeypatch: pytest.MonkeyPatch, capfdbinary: Any) -> Cli:
    return Cli(monkeypatch, capfdbinary, serve)


def flags(running: Running, **options: str) -> list[str]:
    """The flags with which this server could have been started."""
    ports = {"http_port": "off"}
    ports |= {f"{name}_port": running.address(name)[1] for name in running.server.addresses}
    return [f"--{name.replace('_', '-')}={value}" for name, value in (ports | options).items()]


def tls_of(office: Office, *hosts: str) -> dict[str, str]:
    return {f"tls_{kind}": path for kind, path in office.issue("server", *hosts).items()}


def test_a_probe_follows_ports_and_tls(cli: Cli, tmp_path: Path) -> None:
    office = Office(tmp_path)
    tls = tls_of(office, "db.example")
    for options in ({"password": "secret"}, tls, tls | {"tls_client_ca": office.ca}):
        with serving(tmp_path, http_port=0, **options) as running:
            given = flags(running, **options, host="0.0.0.0")
            for route in ("/livez", "/readyz", "/readyz?reads=true"):
                assert cli.ok(*given, "--probe", route) == ""
            cli.ok(*given, "--http-port=off", "--probe", "/livez")
            cli.ok(
                *given,
                "--http-port=1",
                "--processes=2",
                f"--resp-port={running.address('http')[1] - 1}",
                "--probe=/readyz",
            )
        done = cli(*given, "--probe", "/livez")
        assert done.code == 1
        assert "refused" in done.error


def test_a_server_that_is_not_ready_is_alive(cli: Cli, tmp_path: Path) -> None:
    with serving(
        tmp_path, http_port=0, frame_port=0, cluster=f"127.0.0.1:{free_port()}"
    ) as joining:
        cli.ok(*flags(joining), "--probe", "/livez")
        done = cli(*flags(joining), "--probe", "/readyz")
    assert done.code == 1
    assert "not_ready" in done.error


def test_a_server_that_refuses_its_own_certificate_is_alive(cli: Cli, tmp_path: Path) -> None:
    (tmp_path / "clients").mkdir()
    tls = tls_of(Office(tmp_path)) | {"tls_client_ca": Office(tmp_path / "clients").ca}
    with serving(tmp_path, http_port=0, **tls) as running:
        cli.ok(*flags(running, **tls), "--probe", "/livez")
        done = cli(*flags(running, **tls), "--probe", "/readyz")
    assert done.code == 1
    assert "its own certificate" in done.error


def test_a_frozen_server_is_not_alive(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("marram.cli.probe._TIMEOUT_S", 0.05)
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        done = cli("--http-port", frozen.getsockname()[1], "--probe", "/livez")
    assert done.code == 1
    assert "no answer in time" in done.error


def test_a_probe_without_a_known_port_is_refused(cli: Cli) -> None:
    for port, route in (("0", "/livez"), ("off", "/readyz")):
        done = cli("--http-port", port, "--probe", route)
        assert done.code == 2
        assert "needs an --http-port" in done.error


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="the image has GNU's sed")
def test_the_images_check_gets_the_flags_of_the_containers_command(tmp_path: Path) -> None:
    check = DOCKERFILE.partition("\n    CMD ")[2].partition("\n")[0]
    tls = tls_of(Office(tmp_path))

    def exit_code(*command: str, **variables: str) -> int:
        (tmp_path / "cmdline").write_text("".join(f"{word}\0" for word in command))
        script = check.replace("/proc/1/", f"{tmp_path}/")
        script = script.replace("marram serve", f"{sys.executable} -m marram serve")
        return subprocess.call(["sh", "-c", script], env=os.environ | variables)

    with serving(tmp_path, http_port=0, **tls) as running:
        command = ["docker-init", "--", "marram", "serve", *flags(running, **tls)]
        assert exit_code(*command, "--password", "it's serve") == 0
        variables = {f"MARRAM_{name.upper()}": path for name, path in tls.items()}
        port = str(running.address("http")[1])
        assert exit_code("sh", "-c", "marram serve", **variables, MARRAM_HTTP_PORT=port) == 0
    assert exit_code(*command) == 1

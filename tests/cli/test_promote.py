"""promote and follow, against servers in threads."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from tests.cli.running import Cli
from tests.server.serving import serving
from tests.system.e2e.cluster import until


@pytest.fixture
def cli(monkeypatch: pytest.MonkeyPatch, capfdbinary: Any) -> Cli:
    return Cli(monkeypatch, capfdbinary)


def test_promote_and_follow_change_the_roles(cli: Cli, tmp_path: Path) -> None:
    with serving(tmp_path / "p", frame_port=0) as old:
        upstream = "{}:{}".format(*old.address("frame"))
        with serving(tmp_path / "r", frame_port=0) as new:
            at = "{}:{}".format(*new.address())
            with old.connect() as client:
                client.ask(b"SET", b"k", b"v")
                assert cli.ok("follow", "--connect", at, upstream) == f"OK (follows {upstream})\n"
                assert client.ask(b"WAITAOF", b"1", b"1", b"20000") == [1, 1]
            refused = cli("put", "--connect", at, "k", "w")
            assert refused.code == 1
            assert "this is a replica" in refused.error
            reported = json.loads(cli.ok("promote", "--connect", at, "--json", "--force"))
            epoch = new.server.store.epoch
            assert reported == {"ok": True, "epoch": epoch, "sequence": 2} and epoch > 1
            assert (
                cli.ok("promote", "--connect", at) == f"OK (primary from position {epoch}-2 on)\n"
            )
            cli.ok("put", "--connect", at, "k", "w")
            other = "{}:{}".format(*old.address())
            downstream = "{}:{}".format(*new.address("frame"))
            reported = json.loads(cli.ok("follow", "--connect", other, downstream, "--json"))
            assert reported == {"ok": True, "upstream": downstream}


def test_promote_succeeds_before_the_new_primary_has_its_replicas(cli: Cli, tmp_path: Path) -> None:
    with serving(tmp_path / "p", frame_port=0) as old, old.connect() as client:
        upstream = "{}:{}".format(*old.address("frame"))
        with serving(tmp_path / "r", frame_port=0, replica_of=upstream, min_acks=1) as new:
            at = "{}:{}".format(*new.address())
            client.ask(b"SET", b"k", b"v")
            assert client.ask(b"WAITAOF", b"1", b"1", b"20000") == [1, 1]
            old.stop()
            for _ in range(2):
                said = cli.ok("promote", "--connect", at)
                assert said == f"OK (primary from position {new.server.store.epoch}-2 on)\n"
            assert "not known to have reached" in cli("get", "--connect", at, "k").error


@pytest.mark.parametrize("has_new_writes", [False, True])
def test_a_restored_replica_deposes_the_primary_only_if_it_has_new_writes(
    cli: Cli, tmp_path: Path, has_new_writes: bool
) -> None:
    original, backup, restored = tmp_path / "p/data", tmp_path / "backup", tmp_path / "r/data"
    cli.ok("put", "--dir", original, "k", "v")
    cli.ok("backup", "--dir", original, backup)
    cli.ok("restore", backup, "--dir", restored)
    assert cli.ok("get", "--dir", restored, "k") == "v"
    if has_new_writes:
        cli.ok("put", "--dir", restored, "k", "new")
    with serving(original.parent, frame_port=0) as primary:
        at, upstream = ("{}:{}".format(*primary.address(port)) for port in ("resp", "frame"))
        with serving(restored.parent, replica_of=upstream) as replica, replica.connect() as client:
            until(lambda: b"LOWER_EPOCH" in client.ask(b"INFO", b"replication"), "the refusal")
            advice = cli("doctor", "--connect", "{}:{}".format(*replica.address())).out
        if has_new_writes:
            assert "deposed" in cli("put", "--connect", at, "k", "w").error
            cli.ok("promote", "--connect", at)
        assert b"restored" in advice and b"promote" not in advice
        cli.ok("put", "--connect", at, "k", "w")


@pytest.mark.parametrize("upstream", ["", "host", "host:", ":1", "host:0", "host:x", "::1:7381"])
def test_an_upstream_that_is_none_is_bad_usage(cli: Cli, upstream: str) -> None:
    done = cli("follow", "--connect", "127.0.0.1:1", upstream)
    assert done.code == 2
    assert "is not HOST:PORT" in done.error


def test_promote_needs_a_server(cli: Cli) -> None:
    assert cli("promote").code == 2

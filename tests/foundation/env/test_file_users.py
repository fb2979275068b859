"""What root makes belongs to the owner of the directory that it is in."""

from __future__ import annotations

import asyncio
import os
import socket
import stat
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import marram
from marram.foundation.env import posix_env, processes
from marram.foundation.env.file_users import admit_to_socket
from marram.server.app import Server
from marram.shared.connect import OwnerConnector
from tests.api.client.faces import open_shared
from tests.machine import linux_only
from tests.server.serving import DEADLINE_S, config_for

SITE = 65534

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")


@pytest.fixture
def site() -> Iterator[Path]:
    """A directory of another user's, where that one can go: pytest's own are closed to others."""
    with tempfile.TemporaryDirectory() as above:
        os.chmod(above, 0o755)
        path = Path(above, "site")
        path.mkdir()
        os.chown(path, SITE, SITE)
        yield path


@contextmanager
def as_site() -> Iterator[None]:
    """Run as the other user meanwhile."""
    os.setegid(SITE)
    os.seteuid(SITE)
    try:
        yield
    finally:
        os.seteuid(0)
        os.setegid(0)


def roots(directory: Path) -> list[str]:
    """What below a directory does not belong to the other user."""
    found = {path: path.lstat() for path in directory.rglob("*")}
    assert found
    return [str(path) for path, at in found.items() if (at.st_uid, at.st_gid) != (SITE, SITE)]


@pytest.mark.slow
@linux_only("root can give a socket away safely")
def test_every_file_of_a_store_belongs_to_the_directory_s_owner(site: Path) -> None:
    for engine in ("memory", "lsm"):
        with marram.open(site / engine, engine=engine, checkpoint_log_bytes=1 << 20) as db:
            for number in range(3):
                db.put_many({b"%d-%d" % (number, key): bytes(20_000) for key in range(20)})
                db.checkpoint()
            db.compact()
            db.backup(site / f"{engine}-copy")

    assert list(site.glob("lsm/tables/*.blob"))
    with open_shared(site) as db:
        db.put(b"k", b"v")
        names = {path.name for path in (site / "data").iterdir()}
        assert names >= {"owner.sock", "owner.lock", "owner.log", "owner.touches", "LOCK"}
        assert not roots(site)
        db.backup("shared-copy")
    assert not roots(site)


def test_files_that_existed_or_lie_elsewhere_keep_their_owner(site: Path) -> None:
    env, secret = posix_env(), site.parent / "secret"
    secret.write_text("root's")
    os.link(secret, site / "hard")
    (site / "soft").symlink_to(secret)
    env.open(f"{site}/hard", write=True, create=True).close()
    with pytest.raises(OSError, match="symbolic link"):
        env.open(f"{site}/soft", write=True, create=True)
    with pytest.raises(OSError, match="symbolic link"):
        processes.LockFile(f"{site}/soft")
    for name in ("hard", "soft"):
        admit_to_socket(f"{site}/{name}")
    assert (secret.stat().st_uid, stat.S_IMODE(secret.stat().st_mode)) == (0, 0o644)


def test_files_of_another_user_say_what_to_do(site: Path) -> None:
    marram.open(site).close()
    os.chown(site / "version", 0, 0)
    hint = rf"as root, `chown -R {SITE}:{SITE} {site}`"
    with as_site(), pytest.raises(PermissionError, match=hint):
        marram.open(site)
    (site / "owner.lock").touch(0o600)
    with as_site(), pytest.raises(PermissionError, match=rf"{hint}.*/owner.lock"):
        OwnerConnector(str(site), {}, 1.0, 0).connect()


@linux_only("root can give a socket away safely")
def test_roots_server_stops_when_the_directorys_owner_connects(site: Path) -> None:
    async def come() -> None:
        own = processes.listen(str(site), "s")
        server = Server(config_for(site), local=own)
        await server.start()
        os.chown(server.directory, SITE, SITE)
        with socket.socket(socket.AF_UNIX) as client:
            with as_site():
                client.connect(f"{site}/s")
            async with asyncio.timeout(DEADLINE_S):
                await server.wait_stopped()
            await server.stop()

    asyncio.run(come())

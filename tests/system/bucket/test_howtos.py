"""The commands in docs/buckets.md, run in a shell. And what a first try gets wrong.

The servers get free ports from the environment, and the page's URL another path for each test.
"""

from __future__ import annotations

import os
import re
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from datetime import datetime
from pathlib import Path

import pytest

import marram
from benchmarks.kit.seaweed import KEYS, READ_ONLY_KEYS, key_variables
from marram.api.client.refusals import ReadsRefused
from marram.foundation.coding.batch import Batch, put
from marram.foundation.env import posix_env
from marram.foundation.options import Options
from marram.storage.bucket.archive import Archive
from marram.storage.bucket.uploader import upload_once
from marram.storage.store.opening import open_store
from tests.repo.test_documents import ROOT
from tests.simulated.disk import MemoryEnv
from tests.system.e2e.cluster import until

pytestmark = pytest.mark.timeout(600)

PAGE = (ROOT / "docs" / "buckets.md").read_text()
_STEP = re.compile(r"^    \w*\$ (.*)$", re.MULTILINE)
_MARRAM = f'marram() {{ exec "{sys.executable}" -m marram.cli.main "$@"; }}\n'


def steps(title: str) -> list[str]:
    """The commands of a section."""
    return _STEP.findall(PAGE.split(f"# {title}\n")[1].split("\n#")[0])


class Machine:
    """An empty folder, and a shell that has run the page's first commands."""

    def __init__(self, folder: Path, keys: tuple[str, str] = KEYS) -> None:
        folder.mkdir()
        self.folder, self.url = folder, f"s3://bucket/{folder.parent.name}"
        self.variables = {
            **{name: text for name, text in os.environ.items() if not name.startswith("MARRAM_")},
            **key_variables(keys),
            "KEY": keys[0],
            "SECRET": keys[1],
            "ENDPOINT": os.environ["AWS_ENDPOINT_URL"],
            "MARRAM_RESP_PORT": "0",
            "MARRAM_HTTP_PORT": "off",
            "MARRAM_FRAME_PORT": "off",
            "MARRAM_GRPC_PORT": "off",
        }

    def start(self, line: str) -> subprocess.Popen[str]:
        lines = [_MARRAM, *steps("Backups to a bucket"), line.replace("s3://bucket/app", self.url)]
        return subprocess.Popen(
            ["bash", "-c", "\n".join(lines)],
            cwd=self.folder,
            env=self.variables,
            text=True,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )

    def run(self, line: str, code: int = 0) -> str:
        with self.start(line) as process:
            output = process.communicate()[0]
        print(f"\n$ {line}\n{output}", end="")
        assert process.returncode == code and "Traceback" not in output
        return output

    @contextmanager
    def serving(self, line: str, *, is_lost: bool = False) -> Iterator[marram.RemoteDB]:
        with self.start(line) as process:
            try:
                ready = next(each for each in process.stdout if each.startswith("marram ready"))
                with marram.connect("marram://" + re.search(r"resp=(\S+)", ready)[1]) as db:
                    yield db
            finally:
                process.kill() if is_lost else process.terminate()
                print(process.communicate()[0], end="")


def test_a_container_without_a_disk(tmp_path: Path) -> None:
    (serve,) = steps("A container without a disk")
    with Machine(tmp_path / "first").serving(serve) as db:
        db[b"a"] = b"1"
    with ExitStack() as stack:
        old = stack.enter_context(Machine(tmp_path / "old").serving(serve))
        assert old[b"a"] == b"1"
        new = stack.enter_context(Machine(tmp_path / "new").serving(serve))

        def is_refused() -> bool:
            try:
                old[b"a"] = b"lost"
            except marram.ReadOnly:
                return True
            return False

        until(is_refused, "the old server to notice")
        assert new[b"a"] == b"1"


def test_a_lost_machine(tmp_path: Path) -> None:
    *commands, serve = steps("A lost machine")
    with Machine(tmp_path / "lost").serving(serve, is_lost=True) as db:
        db[b"a"] = b"1"
        listing = Machine(tmp_path / "watcher")
        until(lambda: "positions 0 to 1" in listing.run(commands[0]), "an upload")
    new = Machine(tmp_path / "new")
    for line in commands:
        new.run(line)
    with new.serving(serve) as db:
        assert db.increment(b"a") == 2
    assert "OK (" in new.run("marram verify --dir s3://bucket/app")
    assert len(new.run(commands[0]).splitlines()) == 1  # it went on in the same series
    assert "All is well" in new.run("marram doctor --dir s3://bucket/app")


def test_a_laptop_with_yesterdays_data(tmp_path: Path) -> None:
    restore, serve = steps("A laptop with yesterday's data")
    laptop = Machine(tmp_path / "laptop", READ_ONLY_KEYS)
    point_ms = round(datetime.fromisoformat(restore.split()[-1]).timestamp() * 1000)
    archive = Archive.open(posix_env(), laptop.url)
    then = MemoryEnv(wall_ms=point_ms - 3600_000)  # production, on a simulated clock
    with closing(open_store("/data", then, Options())) as production:
        for text in b"yesterday", b"today":
            production.write(Batch(None, [put(0, b"a", text)]))
            upload_once(production, archive)
            then.advance(20 * 3600_000)
    laptop.run(restore)
    with laptop.serving(serve) as db:
        assert db[b"a"] == b"yesterday"
    assert "AccessDenied" in laptop.run(steps("A container without a disk")[0], 1)
    assert not (laptop.folder / "data").exists()


def test_an_encrypted_replica_needs_only_the_bucket(tmp_path: Path) -> None:
    primary, replica = Machine(tmp_path / "primary"), Machine(tmp_path / "replica", READ_ONLY_KEYS)
    (tmp_path / "key").write_text(os.urandom(32).hex())
    serve = "marram serve --backup-key-file ../key"
    with primary.serving(f"{serve} --backup-to s3://bucket/app") as db:
        listing = "marram backup --list s3://bucket/app --backup-key-file ../key"
        until(lambda: "series 1" in replica.run(listing), "the first upload")
        with replica.serving(f"{serve} --replica-of s3://bucket/app") as copy:
            db[b"a"] = b"1"

            def is_copied() -> bool:
                with suppress(ReadsRefused):
                    return b"a" in copy
                return False

            until(is_copied, "the replica")
        assert "is encrypted" in replica.run("marram backup --list s3://bucket/app", 1)


def test_a_bucket_that_cannot_be_read_ends_the_start(tmp_path: Path) -> None:
    (serve,) = steps("A container without a disk")
    machine = Machine(tmp_path / "machine", (KEYS[0], "wrong"))
    assert "SignatureDoesNotMatch" in machine.run(serve, 1)
    machine.variables["SECRET"] = KEYS[1]
    assert "NoSuchBucket" in machine.run("marram serve --restore-from s3://missing/app", 1)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        machine.variables["ENDPOINT"] = f"http://127.0.0.1:{closed.getsockname()[1]}"
        assert "refused" in machine.run(serve, 1)
        closed.listen()  # and never answers
        assert "failed" in machine.run(serve, 1)
    assert not any(machine.folder.iterdir())

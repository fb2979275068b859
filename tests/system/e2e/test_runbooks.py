"""docs/runbooks*.md, done literally: their commands run in a shell, on real processes."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import marram
from marram.api.client.url import parse_address
from marram.cli.cluster.status import ask, reply_of
from tests.ports import free_ports
from tests.repo.test_documents import ROOT
from tests.system.e2e.cluster import until
from tests.system.e2e.disks import mount, umount
from tests.system.e2e.test_group_disks import DISK_BYTES, fill

pytestmark = pytest.mark.slow

KEYS = {b"k%d" % number: b"v" for number in range(20)}
_STEP = re.compile(r"^ {4,}(\w*)\$ (.*?)(?: +# (.*))?$", re.MULTILINE)
_MARRAM = f'marram() {{ "{sys.executable}" -m marram.cli.main "$@"; }}\n'


def steps(title: str) -> list[tuple[str, str, str]]:
    """(prompt, command, what it prints) of a section."""
    pages = [page.read_text() for page in (ROOT / "docs").glob("runbooks*.md")]
    (page,) = [page for page in pages if f"## {title}\n" in page]
    section = page.split(f"## {title}\n")[1].split("\n## ")[0]
    found = _STEP.findall(section)
    assert found
    return found


class Machine:
    """A folder with a node's marram.toml, and the server that runs there."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        resp, self._http, frame = free_ports(3)
        self.address, self.peer = f"127.0.0.1:{resp}", f"127.0.0.1:{frame}"
        self.process: subprocess.Popen[bytes] | None = None
        folder.mkdir(exist_ok=True)
        (folder / "secret").write_text("old\n")
        (folder / "new-secret").write_text("new one\n")
        (folder / "marram.toml").write_text(
            f"resp_port = {resp}\nhttp_port = {self._http}\nframe_port = {frame}\n"
            'grpc_port = "off"\npassword_file = "secret"\n'
        )

    def serve(self, command: str, variables: dict[str, str]) -> None:
        line = command.replace("marram", f'exec "{sys.executable}" -m marram.cli.main', 1)
        with (self.folder.parent / f"{self.folder.name}.log").open("ab") as log:
            self.process = subprocess.Popen(
                ["bash", "-c", line],
                cwd=self.folder,
                env=variables,
                stdout=subprocess.PIPE,
                stderr=log,
            )
        assert self.process.stdout is not None
        with self.process.stdout as output:
            assert output.readline().startswith(b"marram ready")

    def kill(self) -> None:
        if self.process is not None:
            self.process.send_signal(signal.SIGKILL)
            self.process.wait()

    def why_not_ready(self) -> str:
        try:
            urllib.request.urlopen(f"http://127.0.0.1:{self._http}/readyz", timeout=20).close()
        except urllib.error.HTTPError as error:
            with error:
                return error.read().decode()
        return ""


class Site:
    """Machines, of which a, b and c are a shard that has the key k; and an operator's shell."""

    def __init__(self, folder: Path) -> None:
        self.machines = {name: Machine(folder / name) for name in "abcde"}
        self._variables = {name: text for name, text in os.environ.items() if "MARRAM_" not in name}

    def begin(self) -> None:
        for name in "abc":
            self.run(name, f"marram serve --cluster {'new' if name == 'a' else '$PEER'}", via="a")
        self.run("a", "marram cluster status --connect $ANY | grep -c ' voter'", "2", via="a")
        with self.connect("old", "abc") as db:
            db[b"k"] = b"v"

    def begin_with_shards(self) -> None:
        """Make a and b a shard each, with KEYS. Their backups are on the machines d and e."""
        self.run("a", "marram serve --cluster new --backup-dir ../d", via="a")
        self.run("b", "marram serve --cluster $PEER --shard new --backup-dir ../e", via="a")
        self.run("a", "marram cluster status --connect $ANY", ", 0 slots", via="a")
        with self.connect("old", "a") as db:
            db.put_many(KEYS)
        self.run("a", "marram cluster rebalance --connect $ANY --yes", via="a")
        for name in "ab":
            ask(parse_address(self.machines[name].address, password="old"), b"BACKUP", b"backup")

    def connect(self, password: str, names: str) -> Any:
        hosts = ",".join(self.machines[name].address for name in names)
        return marram.connect(f"marram://:{password}@{hosts}")

    def run(self, name: str, command: str, prints: str = "", *, via: str, **given: str) -> None:
        """Run a command on a machine. via: the machine that $ANY and $PEER name."""
        machine, other = self.machines[name], self.machines[via]
        variables = {**self._variables, "ANY": other.address, "PEER": other.peer, **given}
        if command.startswith("marram serve"):
            machine.serve(command, variables)
            return
        variables |= {"MARRAM_PASSWORD": "old"}
        variables |= {"PID": str(machine.process.pid)} if machine.process else {}

        def attempt() -> bool:
            done = subprocess.run(
                ["bash", "-c", _MARRAM + command],
                cwd=machine.folder,
                env=variables,
                capture_output=True,
                text=True,
                check=False,
            )
            print(f"{name}$ {command}\n{done.stdout}{done.stderr}")
            assert prints or not done.returncode
            return prints in done.stdout

        until(attempt, f"{command} to print {prints!r}")
        if command == "kill $PID":
            assert machine.process is not None
            assert machine.process.wait(30) == 0

    def follow(self, title: str, prompts: dict[str, str], via: str, **given: str) -> None:
        """Do a whole runbook. prompts: the machines that each prompt stands for."""
        for prompt, command, prints in steps(title):
            for name in prompts[prompt] if prompt else via:
                self.run(name, command, prints, via=via, **given)


@contextlib.contextmanager
def started(folder: Path, begin: Callable[[Site], None] = Site.begin) -> Iterator[Site]:
    site = Site(folder)
    try:
        begin(site)
        yield site
    finally:
        for machine in site.machines.values():
            machine.kill()


def test_a_full_disk(tmp_path: Path) -> None:
    with contextlib.ExitStack() as stack:
        for name in "abc":
            (tmp_path / name).mkdir()
            mount("-t", "tmpfs", "-o", f"size={DISK_BYTES}", "tmpfs", str(tmp_path / name))
            stack.callback(umount, tmp_path / name)
        site = stack.enter_context(started(tmp_path))
        for name in "bca":  # the leader's last, or it may begin to hand over meanwhile
            fill(tmp_path / name / "ballast")
        # /readyz names the oldest problem, which at the leader may be its lack of a majority.
        until(lambda: "Make room" in site.machines["b"].why_not_ready(), "/readyz to say so")
        until(site.machines["a"].why_not_ready, "the leader not to be ready")
        with site.connect("old", "abc") as db:
            with pytest.raises(marram.StoreFull):
                db[b"large"] = bytes(8 << 20)
            assert db.pop(b"k") == b"v"
            site.follow("A disk is full", {"full": "abc"}, "b")
            db[b"large"] = bytes(8 << 20)
        assert not site.machines["a"].why_not_ready()


def test_replacing_the_leader(tmp_path: Path) -> None:
    with started(tmp_path) as site:
        old, new = site.machines["a"].address, site.machines["d"].address
        site.follow("Replace a node", {"new": "d", "old": "a"}, "a", OLD=old, NEW=new)
        site.machines["b"].kill()  # so that the new node's vote is needed
        with site.connect("old", "cd") as db:
            db[b"k"] += b"2"
            assert db[b"k"] == b"v2"


def test_moving_the_first_node(tmp_path: Path) -> None:
    with started(tmp_path) as site:
        old = ask(parse_address(site.machines["a"].address, password="old"), b"CLUSTER", b"MYID")
        site.follow("Move a node", {"moved": "a"}, "b", OLD=old[:8].decode())
        site.machines["b"].kill()  # so that the moved node's vote is needed
        with site.connect("old", "ac") as db:
            assert db[b"k"] == b"v"


def test_moving_the_whole_cluster(tmp_path: Path) -> None:
    with started(tmp_path) as site:
        site.follow("Move a whole cluster", {"each": "abc", "newest": "c", "others": "ab"}, "c")
        with site.connect("old", "ab") as db:
            assert db[b"k"] == b"v"


def test_changing_the_password(tmp_path: Path) -> None:
    with started(tmp_path) as site:
        allow, reload, store, check = steps("Change the password")
        site.run("b", *allow[1:], via="b")
        with site.connect("new%20one", "abc") as db:
            site.connect("old", "abc").close()
            for name in "cab":
                site.run(name, *reload[1:], via="b")
                db[b"k"] += name.encode()
        site.run("b", *store[1:], via="b")
        site.run("b", *check[1:], via="b")
        for name in "abc":
            with pytest.raises(marram.ServerError, match="WRONGPASS"):
                site.connect("old", name)
        site.machines["a"].kill()  # the others must log in to each other
        with site.connect("new%20one", "bc") as db:
            db[b"k"] += b"!"
            assert db[b"k"] == b"vcab!"


def test_a_lost_majority(tmp_path: Path) -> None:
    with started(tmp_path) as site:
        site.run("a", "marram cluster status --connect $ANY | grep -c 'lacks 0'", "3", via="a")
        for name in "ab":
            site.machines[name].kill()
        until(lambda: "no leader" in site.machines["c"].why_not_ready(), "/readyz to say so")
        site.follow("The majority is lost", {"survivors": "c", "newest": "c", "new": "de"}, "c")
        with site.connect("old", "de") as db:
            assert db[b"k"] == b"v"


def test_a_lost_shard(tmp_path: Path) -> None:
    with started(tmp_path, Site.begin_with_shards) as site, site.connect("old", "a") as db:
        site.machines["b"].kill()
        site.follow("A shard is lost", {"new": "e"}, "a", BACKUP="backup")
        assert dict(db.items()) == KEYS


def test_a_lost_shard_without_a_backup(tmp_path: Path) -> None:
    with started(tmp_path, Site.begin_with_shards) as site, site.connect("old", "a") as db:
        lost = parse_address(site.machines["b"].address, password="old")
        name, count = ask(lost, b"CLUSTER", b"MYSHARDID")[:8].decode(), reply_of(lost, b"DBSIZE")
        site.machines["b"].kill()
        site.follow("A shard is lost, and has no backup", {}, "a", SHARD=name)
        assert 0 < len(db) == len(KEYS) - count < len(KEYS)


def test_a_lost_cluster(tmp_path: Path) -> None:
    with started(tmp_path, Site.begin_with_shards) as site:
        for name in "ab":
            site.machines[name].kill()
        prompts = {"each": "de", "first": "d", "others": "e"}
        site.follow("The cluster is lost", prompts, "d", BACKUP="backup")
        with site.connect("old", "e") as db:
            assert dict(db.items()) == KEYS

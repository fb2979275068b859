"""doctor: every check sees the trouble it is there for, and a healthy store has none."""

from __future__ import annotations

import errno
import json
from pathlib import Path
from typing import Any

import pytest

import marram
from marram.api.client.figures import info_sections
from marram.cli.cluster.status import problem
from marram.cli.doctor import Figures, Level, examine
from marram.server.node.settings import Settings
from marram.storage.tools.machine import exposed_file
from tests.cli.running import Cli
from tests.server.node.harness import World
from tests.server.serving import serving
from tests.simulated.faulty import Fault

PAGES = "/sys/kernel/mm/transparent_hugepage/enabled"
PROC = {
    "/proc/self/limits": "Limit  Soft Limit  Hard Limit\nMax open files   65536  65536  files\n",
    "/proc/self/fd/0": "",
    "/proc/self/status": "Name:\tmarram\nVmSwap:\t       0 kB\nVmRSS:\t  100000 kB\n",
    "/proc/meminfo": "MemAvailable:    8000000 kB\n",
    PAGES: "always [madvise] never\n",
}


def figures(world: World) -> Figures:
    """What the server would tell."""
    return info_sections(world.client()("INFO", "everything").data)


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> World:
    """A server that lacks nothing."""
    monkeypatch.setattr("marram.compiled.state", lambda: "compiled")
    monkeypatch.setattr("marram.compiled.outdated", list)
    world = World(settings=Settings(backup_dir="/backups", backup_every_s=3600))
    for path, text in PROC.items():
        world.machine.put_file(path, text.encode())
    world.client()("SET", "k", "v")
    pass_time(world, 100)
    return world


def test_a_healthy_server_has_no_findings(world: World) -> None:
    assert examine(figures(world)) == []


def put(path: str, old: str, new: str) -> Any:
    """Trouble: the system says something else."""

    def change(world: World) -> None:
        assert old in PROC[path]
        world.machine.put_file(path, PROC[path].replace(old, new).encode())

    return change


def fail_checkpoint(world: World) -> None:
    world.env.add(Fault("*", "*checkpoint*", error=errno.ENOSPC, times=None))
    world.client()("CHECKPOINT")


def fail_backup(world: World) -> None:
    world.env.add(Fault("*", "/backups/*", times=None))
    pass_time(world, 3_600_000)


def lose_backups(world: World) -> None:
    world.node.upkeep.backups._is_running = True  # one that never ends
    pass_time(world, 3 * 3_600_000)


def save_diverged(world: World) -> None:
    world.machine.put_file("/data/diverged-1-2-3.log", b"")


def hold_log(world: World) -> None:
    world.store.history.hold("a replica", 0)
    world.store.history._limit_bytes = 10
    world.client()("CHECKPOINT")


def pass_time(world: World, ms: int) -> None:
    world.machine.advance(ms)
    world.node.tick()
    world.settle()


def set_clock(world: World) -> None:
    world.machine.set_wall_ms(world.machine.wall_ms() - 3_600_000)
    world.store.watch_clocks()


@pytest.mark.parametrize(
    ("trouble", "name"),
    [
        (World.break_disk, "failed store"),
        (lambda world: setattr(world.machine, "free", 1 << 29), "disk nearly full"),
        (fail_checkpoint, "log cannot be reclaimed"),
        (hold_log, "log is held"),
        (lambda world: setattr(world.node.upkeep.backups, "every_s", 0), "no backup"),
        (fail_backup, "backup fails"),
        (lose_backups, "backup fails"),
        (save_diverged, "writes rolled back"),
        (put("/proc/meminfo", "8000000", "5000"), "machine's memory"),
        (put("/proc/self/limits", "65536  65536", "1024  1024"), "file descriptors"),
        (put("/proc/self/status", "  0 kB", "  900000 kB"), "swap"),
        (put(PAGES, "[madvise] never", "madvise [never]"), "huge pages"),
        (set_clock, "clock"),
        (lambda world: world.client()("REPLICAOF", "127.0.0.1", "1"), "replica alone"),
    ],
)
def test_trouble_is_named(world: World, trouble: Any, name: str) -> None:
    trouble(world)
    assert name in [finding.name for finding in examine(figures(world))]


@pytest.mark.parametrize("durability", ["none", "interval"])
def test_weak_durability_is_named(durability: str) -> None:
    found = examine(figures(World(durability=durability)))
    assert "durability" in [finding.name for finding in found]


def test_a_store_near_its_limit_is_named() -> None:
    world = World(memory_limit=1_000_000)
    for number in range(10):
        world.client()("SET", f"key {number}", "x" * 93_000)
    assert "memory limit" in [finding.name for finding in examine(figures(world))]


MEMBER = {"role": "voter", "node": "ab", "lag": 0, "connected": True, "address": ""}


@pytest.mark.parametrize(
    ("figures", "name"),
    [
        ({"cluster": {"details": [problem("node_down", "it is", "")]}}, "node down"),
        ({"cluster": {"problems": [], "groups": [{"members": [MEMBER] * 2}]}}, "shard of two"),
        ({"replication": {"slave0": "ip=10.0.0.1,port=7379,lag_seconds=60.5"}}, "replica lags"),
        ({"marram": {"sync_mean_us": 50_000}}, "slow disk"),
        ({"machine": {"leftovers": ["newVersion"]}}, "left by a crash"),
        ({"machine": {"code": "interpreted"}}, "interpreted"),
        ({"machine": {"outdated_modules": 3}}, "outdated code"),
        ({"machine": {"exposed_file": "logfile.0"}}, "readable by everyone"),
        (
            {"machine": {"certificate_expires": 86400}, "server": {"server_time_usec": 1}},
            "certificate",
        ),
    ],
)
def test_what_takes_several_machines_or_a_real_one_is_named(figures: Figures, name: str) -> None:
    assert [finding.name for finding in examine(figures)] == [name]


def test_the_worst_comes_first() -> None:
    found = examine(
        {
            "marram": {"durability": "interval", "store_failure": "gone"},
            "machine": {"swapped_bytes": 1 << 30},
        }
    )
    assert [each.level for each in found] == [Level.NOW, Level.SOON, Level.ADVICE]


@pytest.fixture
def cli(monkeypatch: Any, capfdbinary: Any) -> Cli:
    return Cli(monkeypatch, capfdbinary)


def test_a_server_and_a_directory_are_asked(cli: Cli, tmp_path: Path) -> None:
    with serving(tmp_path) as running:
        done = cli("doctor", "--connect", "{}:{}".format(*running.address()))
        assert done.code == 1
        assert "soon    no backup: no backups are scheduled.\n" in done.text
        in_use = cli("doctor", "--dir", tmp_path / "data", "--json")
        assert "use --connect for more checks" in in_use.error
    file = tmp_path / "data" / "newVersion"  # as a crash leaves it
    file.write_text("1")
    found = json.loads(cli("doctor", "--dir", tmp_path / "data", "--json").text)
    assert ["left by a crash", "advice"] in [[each["name"], each["level"]] for each in found]


def test_a_damaged_directory_is_not_well(cli: Cli, tmp_path: Path) -> None:
    with marram.open(tmp_path) as db:
        db.put_many((b"k%d" % number, b"value") for number in range(50))
        db.put(b"last", b"value")
    file = tmp_path / "logfile.0"
    data = bytearray(file.read_bytes())
    data[data.index(b"k25")] ^= 1
    file.write_bytes(data)
    done = cli("doctor", "--dir", tmp_path)
    assert done.code == 1
    assert done.text.startswith("now     damage: ")
    assert "logfile.0 @ " in done.text


def test_files_that_others_can_read_are_found(tmp_path: Path) -> None:
    file = tmp_path / "logfile.0"
    file.touch()
    tmp_path.chmod(0o755)
    file.chmod(0o600)
    assert not exposed_file(str(tmp_path))
    file.chmod(0o644)
    assert exposed_file(str(tmp_path)) == "logfile.0"
    tmp_path.chmod(0o700)
    assert not exposed_file(str(tmp_path))

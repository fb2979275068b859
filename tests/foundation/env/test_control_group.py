"""What the control groups have left, from files like the kernel's."""

from __future__ import annotations

from pathlib import Path

import pytest

from marram.foundation.env.control_group import ControlGroups

STAT = "anon 500\nfile 400\nshmem 100\ninactive_file 200\nactive_file 100\nslab_reclaimable 10"


def machine(root: Path, own: str, swap_kb: int = 0) -> None:
    (root / "proc/self").mkdir(parents=True)
    (root / "proc/self/cgroup").write_text(f"{own}\n")
    (root / "proc/meminfo").write_text(f"SwapTotal:  99 kB\nSwapFree:   {swap_kb} kB\n")


def group(root: Path, path: str, **files: object) -> None:
    (folder := root / "sys/fs/cgroup" / path).mkdir(parents=True, exist_ok=True)
    for name, text in ({"current": 950, "stat": STAT} | files).items():
        (folder / f"memory.{name.replace('_', '.')}").write_text(f"{text}\n")


def test_the_page_cache_is_free_and_a_limit_may_change(tmp_path: Path) -> None:
    machine(tmp_path, "0::/")
    group(tmp_path, "", max=1000)
    groups = ControlGroups(tmp_path)
    assert groups.memory() == [(360, 1000)]
    group(tmp_path, "", max=2000)
    assert groups.memory() == [(1360, 2000)]
    group(tmp_path, "", max=1000, stat="")  # as if it could not be read
    assert groups.memory() == [(1000, 1000)]
    group(tmp_path, "", max="max")
    assert groups.memory() == []


def test_the_groups_above_a_service_count_too(tmp_path: Path) -> None:
    machine(tmp_path, "0::/a.slice/b.slice/marram.service")
    group(tmp_path, "a.slice/b.slice/marram.service", max=1000)
    group(tmp_path, "a.slice/b.slice", max="max")
    group(tmp_path, "a.slice", max=5000, current=5000)
    assert ControlGroups(tmp_path).memory() == [(360, 1000), (310, 5000)]


@pytest.mark.parametrize(
    ("allowed", "free_kb", "room"), [("max", 0, 0), ("max", 2, 2048), (500, 2, 400), (0, 2, 0)]
)
def test_swap_counts_if_it_is_allowed_and_there(tmp_path, allowed, free_kb, room):
    machine(tmp_path, "0::/pod/marram", free_kb)
    group(tmp_path, "pod/marram", max=1000, swap_max="max", swap_current=100)
    group(tmp_path, "pod", swap_max=allowed, swap_current=100)
    assert ControlGroups(tmp_path).memory() == [(360 + room, 1000)]


def test_there_is_no_limit_without_cgroup_2(tmp_path: Path) -> None:
    assert ControlGroups(tmp_path).memory() == []
    machine(tmp_path, "4:memory:/box")
    group(tmp_path, "box", max=1000)
    assert ControlGroups(tmp_path).memory() == []

"""doctor: what is wrong with a store, or will be, and what to do about it.

Owns the checks and their words; the figures are INFO's (server/node/info.py), or of a directory
that is looked at without opening it (tools/machine.py).

D1  each check is a function of the figures: it gives a Finding, or None. It is silent about figures
    that are not there.
D2  worst first. What costs speed alone is advice, and does not change the exit code.

Threading: the main thread.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from enum import IntEnum
from typing import Any, Final, NamedTuple

import click

from marram.cli import progress
from marram.cli.options import Place, json_option, print_json, whole_place_options
from marram.cli.render import size_text
from marram.foundation.env import layout
from marram.foundation.env.api import Env

_GIB: Final = 1 << 30
_SLOW_SYNC_US: Final = 20_000
_DAY_S: Final = 24 * 3600
_TRIES: Final = 5

Figures = dict[str, dict[str, Any]]
"""By section, as INFO has them; "cluster" is what CLUSTER STATUS says."""


class Level(IntEnum):
    """How much it matters."""

    ADVICE = 1
    SOON = 2
    NOW = 3


class Finding(NamedTuple):
    """Something that is wrong, and what to do."""

    level: Level
    name: str
    problem: str
    advice: str


Check = Callable[[Figures], Finding | None]


# -- data at risk ----------------------------------------------------------------------------------


def failed_store(figures: Figures) -> Finding | None:
    """A write to the disk failed, and the store takes no more."""
    failure = figures["marram"].get("store_failure")
    if not failure:
        return None
    return Finding(
        Level.NOW,
        "failed store",
        f"the store has failed: {failure}",
        "see to the disk, then restart the server: what was acknowledged is on disk",
    )


def damage(figures: Figures) -> Finding | None:
    """Bytes are not what was written: the store does not open, or a read will fail."""
    problems = figures["machine"].get("problems")
    if not problems:
        return None
    return Finding(
        Level.NOW,
        "damage",
        "; ".join(problems),
        "see to the disk, then `marram restore` a backup, or copy the data of a replica",
    )


def full_disk(figures: Figures) -> Finding | None:
    """There is less free than the next checkpoint may take, or a GiB."""
    free = figures["machine"].get("disk_free_bytes")
    wanted = max(_GIB, figures["marram"].get("data_bytes", 0))
    if free is None or free >= wanted:
        return None
    return Finding(
        Level.NOW,
        "disk nearly full",
        f"the disk has {size_text(free)} left, and a checkpoint may need {size_text(wanted)}",
        "make room, or move the store to a larger disk",
    )


def unreclaimed_log(figures: Figures) -> Finding | None:
    """Checkpoints fail, so that the log grows."""
    error = figures["marram"].get("checkpoint_last_error")
    if not error:
        return None
    size = size_text(figures["marram"].get("log_bytes", 0))
    return Finding(
        Level.NOW,
        "log cannot be reclaimed",
        f"the last checkpoint failed, and the log has {size}: {error}",
        "see to the cause, then `marram checkpoint`",
    )


def held_log(figures: Figures) -> Finding | None:
    """Somebody who is behind keeps more of the log than it is allowed."""
    own = figures["marram"]
    kept, limit = own.get("history_kept_bytes", 0), own.get("history_limit_bytes", 0)
    if kept <= limit or not own.get("history_held_by"):
        return None
    return Finding(
        Level.SOON,
        "log is held",
        f"{size_text(kept)} of old log are kept for {own['history_held_by']}",
        "see why they are behind: on a full disk the log goes, and they start anew",
    )


def weak_durability(figures: Figures) -> Finding | None:
    """A power cut loses what was acknowledged."""
    lost = {"none": "all that the system has not written yet", "interval": "the last interval"}
    durability = figures["marram"].get("durability")
    if durability not in lost:
        return None
    level = Level.SOON if durability == "none" else Level.ADVICE
    return Finding(
        level,
        "durability",
        f"with durability {durability} a power cut loses {lost[durability]}",
        "start with --durability sync, if that matters",
    )


def old_backup(figures: Figures) -> Finding | None:
    """There is no backup, or the newest one is old."""
    own = figures["marram"]
    if "backup_interval" not in own:
        return None
    every_s, last_s = own["backup_interval"], own["backup_last_time"]
    if not every_s:
        return Finding(
            Level.SOON,
            "no backup",
            "no backups are scheduled",
            "start with --backup-dir DIR --backup-every 1h, DIR on another disk",
        )
    if own["backup_last_status"] == "err":
        return Finding(
            Level.NOW,
            "backup fails",
            f"the last backup failed: {own['backup_last_error']}",
            "see to the cause; it is tried again",
        )
    age_s = figures["server"]["server_time_usec"] // 1_000_000 - last_s
    if not last_s or age_s <= 2 * every_s + 600:
        return None
    return Finding(
        Level.SOON,
        "old backup",
        f"the newest backup is {age_s // 60} minutes old, and one is due every {every_s // 60}",
        "see the server's log",
    )


def exposed_data(figures: Figures) -> Finding | None:
    """Every user of the machine can read the data."""
    name = figures["machine"].get("exposed_file")
    if not name:
        return None
    return Finding(
        Level.SOON,
        "readable by everyone",
        f"every user of this machine can read {name}",
        "chmod -R go= the directory",
    )


def remains(figures: Figures) -> Finding | None:
    """Batches that a deposed primary had alone wait for somebody to look at them."""
    count = figures["machine"].get("files_set_aside")
    if not count:
        return None
    return Finding(
        Level.SOON,
        "writes set aside",
        f"{count} files hold writes that were taken back when another server became primary",
        "see `marram diverged --help`",
    )


def leftovers(figures: Figures) -> Finding | None:
    """A crash left files."""
    names = figures["machine"].get("leftovers")
    if not names:
        return None
    return Finding(
        Level.ADVICE,
        "left by a crash",
        f"a crash left {', '.join(names)}",
        "nothing: the next opening removes them",
    )


# -- other servers ---------------------------------------------------------------------------------


def troubled_group(figures: Figures) -> Finding | None:
    """A member is silent, or nobody leads."""
    problems = figures["cluster"].get("problems")
    if not problems:
        return None
    return Finding(Level.NOW, "group", "; ".join(problems), "see `marram cluster status`")


def group_of_two(figures: Figures) -> Finding | None:
    """A group that stands still if either fails."""
    for group in figures["cluster"].get("groups", ()):
        if sum(member["role"] != "learner" for member in group["members"]) == 2:
            return Finding(
                Level.SOON,
                "group of two",
                "a group has two voters: if either is lost, it takes no writes",
                "start a third with --cluster HOST:PORT",
            )
    return None


def lagging_replica(figures: Figures) -> Finding | None:
    """A replica is far behind, or away from its primary."""
    told = figures["replication"]
    if told.get("link_state", "connected") != "connected":
        return Finding(
            Level.NOW,
            "replica alone",
            f"the primary is not connected: {told.get('link_trouble') or told['link_state']}",
            "see to the primary, or `marram promote` this one",
        )
    behind = {f"{told.get('primary_address', 'its primary')}": told.get("lag_seconds", 0)}
    for name, text in told.items():
        fields = dict(part.partition("=")[::2] for part in str(text).split(","))
        if name.startswith("slave") and "lag_seconds" in fields:
            behind[f"{fields['ip']}:{fields['port']}"] = float(fields["lag_seconds"])
    who = max(behind, key=lambda name: behind[name])
    if behind[who] < 10:
        return None
    return Finding(
        Level.SOON,
        "replica lags",
        f"{behind[who]:.0f} s lie between this server and {who}",
        "see to the network, and to that server's disk and processor",
    )


# -- the machine -----------------------------------------------------------------------------------


def short_memory(figures: Figures) -> Finding | None:
    """The store is near its own limit, or the process near the machine's."""
    memory, machine = figures["memory"], figures["machine"]
    used, limit = memory.get("used_memory", 0), memory.get("maxmemory", 0)
    if limit and used > 0.9 * limit and figures["marram"].get("engine") == "memory":
        return Finding(
            Level.NOW,
            "memory limit",
            f"{size_text(used)} of {size_text(limit)} are in "
            "use: then writes that add data are refused",
            "raise --memory-limit, or convert to the engine lsm",
        )
    resident = machine.get("resident_bytes", 0)
    most = machine.get("memory_limit_bytes") or resident + machine.get("memory_free_bytes", _GIB)
    if resident <= 0.9 * most:
        return None
    return Finding(
        Level.NOW,
        "machine's memory",
        f"the server has {size_text(resident)} of the "
        f"{size_text(most)} there are: the system may kill it",
        "give it more, or set --memory-limit",
    )


def few_files(figures: Figures) -> Finding | None:
    """Few file descriptors are left."""
    machine = figures["machine"]
    limit = machine.get("files_limit")
    if limit is None or (limit >= 4096 and machine["files_open"] < 0.8 * limit):
        return None
    return Finding(
        Level.SOON,
        "file descriptors",
        f"{machine['files_open']} of {limit} file descriptors are in use",
        "raise the limit: ulimit -n 65536, or LimitNOFILE",
    )


def expiring_certificate(figures: Figures) -> Finding | None:
    """TLS will end, or has."""
    expires_s = figures["machine"].get("certificate_expires")
    if expires_s is None:
        return None
    days = (expires_s - figures["server"]["server_time_usec"] // 1_000_000) // _DAY_S
    if days >= 21:
        return None
    when = f"expires in {days} days" if days >= 0 else "has expired"
    return Finding(
        Level.SOON if days >= 3 else Level.NOW,
        "certificate",
        f"the TLS certificate {when}",
        "put a new one in its place: the server reads it by itself",
    )


def wrong_clock(figures: Figures) -> Finding | None:
    """The wall clock was set back or ahead while the store was written."""
    ahead_s = figures["marram"].get("clock_ahead_ms", 0) / 1000
    if abs(ahead_s) < 1:
        return None
    return Finding(
        Level.SOON,
        "clock",
        f"the wall clock was wrong, by {abs(ahead_s):.0f} s so far as the store knows",
        "run chrony or another time service; deadlines are right",
    )


def slow_disk(figures: Figures) -> Finding | None:
    """Each group of writes waits long for the disk."""
    mean_us = figures["marram"].get("sync_mean_us", 0)
    if mean_us < _SLOW_SYNC_US:
        return None
    return Finding(
        Level.SOON,
        "slow disk",
        f"the disk takes {mean_us / 1000:.0f} ms to make a write durable",
        "use a disk of its own, or an SSD with power loss protection",
    )


def swapped(figures: Figures) -> Finding | None:
    """Parts of the server are on the disk."""
    size = figures["machine"].get("swapped_bytes", 0)
    if size < 16 << 20:
        return None
    return Finding(
        Level.SOON,
        "swap",
        f"{size_text(size)} of the server are swapped out: reads wait for the disk",
        "give it more memory, or turn swap off",
    )


def small_pages(figures: Figures) -> Finding | None:
    """The kernel gives no huge pages."""
    if figures["machine"].get("huge_pages") != "never":
        return None
    return Finding(
        Level.ADVICE,
        "huge pages",
        "the kernel gives no huge pages: look-ups among many keys take up to a quarter longer",
        "echo madvise > /sys/kernel/mm/transparent_hugepage/enabled",
    )


def slow_code(figures: Figures) -> Finding | None:
    """marram runs interpreted, or older than its sources."""
    machine = figures["machine"]
    if machine.get("outdated_modules"):
        return Finding(
            Level.SOON,
            "outdated code",
            f"{machine['outdated_modules']} compiled modules are older than their sources",
            "make build, then restart",
        )
    if machine.get("code") != "interpreted":
        return None
    return Finding(
        Level.ADVICE,
        "interpreted",
        "marram runs interpreted, which is several times slower",
        "install a C compiler, then install marram again",
    )


CHECKS: Final[tuple[Check, ...]] = (
    damage, failed_store, full_disk, unreclaimed_log, held_log, weak_durability, old_backup,
    exposed_data, remains, leftovers, troubled_group, group_of_two, lagging_replica, short_memory,
    few_files, expiring_certificate, wrong_clock, slow_disk, swapped, small_pages, slow_code,
)  # fmt: skip


def examine(figures: Figures) -> list[Finding]:
    """All that is wrong, worst first."""
    names = ("marram", "machine", "server", "memory", "replication", "cluster")
    whole = {name: figures.get(name, {}) for name in names}
    found = [finding for check in CHECKS if (finding := check(whole)) is not None]
    return sorted(found, key=lambda finding: -finding.level)


# -- the command -----------------------------------------------------------------------------------


@click.command()
@whole_place_options
@json_option
def doctor(place: Place, as_json: bool) -> int:
    """Say what is wrong with a server or a directory, and what to do.

    Worst first; the exit code is 1 if something needs care. A server (--connect) knows most: its
    disk, backups, replicas, memory. Of a directory every byte is checked, if it is not in use, and
    nothing is changed.
    """
    if place.directory is None:
        figures = _of_server(place)
    else:
        figures = _of_directory(os.path.abspath(place.directory))
    found = examine(figures)
    if as_json:
        print_json([each._asdict() | {"level": each.level.name.lower()} for each in found])
    else:
        for each in found:
            click.echo(f"{each.level.name.lower():6}  {each.name}: {each.problem}.")
            click.echo(f"        {each.advice}")
        if not found:
            click.echo("All is well.")
    return int(any(each.level > Level.ADVICE for each in found))


def _of_server(place: Place) -> Figures:
    from marram.api.client.figures import info_sections
    from marram.cli.cluster.rebalance import ask, ask_status

    assert place.address is not None
    figures = info_sections(ask(place.target(), b"INFO", b"everything"))
    if figures["cluster"]["cluster_enabled"]:
        figures["cluster"] = ask_status(place.target())
    return figures


def _of_directory(directory: str) -> Figures:
    """What can be told without opening it: every byte is read, if nobody has it open."""
    from marram.errors import Locked, NotAStore
    from marram.foundation.env import posix_env
    from marram.server.cluster.record import read_ballot, why_removed
    from marram.storage.store.clock import read_ahead
    from marram.storage.store.recovery import is_store
    from marram.storage.tools.machine import figures
    from marram.storage.tools.verify import verify_locked

    env = posix_env()
    if not env.exists(directory) or not is_store(env, directory):
        raise NotAStore(f"{directory} holds no store")
    machine = figures(env, directory)
    for name in ("swapped_bytes", "resident_bytes", "files_limit"):  # of this process
        machine.pop(name, None)
    own: dict[str, Any] = {"clock_ahead_ms": read_ahead(env, directory)}
    own["data_bytes"] = os.path.getsize(layout.checkpoint_path(
        directory, layout.read_version(env, directory)))  # fmt: skip
    try:
        from marram.foundation.env.lock import DirectoryLock

        lock = DirectoryLock.acquire(env, directory, write=False)
    except Locked as error:
        click.echo(f"{error}; --connect has it tell more", err=True)
    else:
        try:
            with progress.show("doctor", size=True) as told:
                machine["problems"] = verify_locked(lock, directory, told).problems
            machine["leftovers"] = layout.unfinished(env.list_dir(directory))
            with suppress(OSError):  # a full disk, or one that may only be read
                own["sync_mean_us"] = _sync_us(env, directory)
        finally:
            lock.release()
    ballot = read_ballot(env, directory)
    removed_by = b"" if ballot is None else ballot.removed_by
    problems = [why_removed(removed_by)] if removed_by else []
    return {"marram": own, "machine": machine, "cluster": {"problems": problems}}


def _sync_us(env: Env, directory: str) -> int:
    """How long a small write takes to be durable there: the mean of a few."""
    path = f"{directory}/{layout.NEW_CLOCK}"  # the next opening removes it, should we not get to it
    file = env.open(path, write=True, create=True)
    try:
        started_ns = env.monotonic_ns()
        for number in range(_TRIES):
            file.write(bytes(4096), number * 4096)
            file.sync_data()
        return (env.monotonic_ns() - started_ns) // _TRIES // 1000
    finally:
        file.close()
        env.remove(path)

"""The command doctor: health checks of a server or a store's directory, with advice.

A server's figures come from INFO (server/control/info.py). A directory is inspected without
opening the store (storage/tools/machine.py). If programs share it, its owner is asked like a
server.

A server reports the problems that it has now (server/node/reports/problems.py). The checks here
predict future problems. Each check takes the statistics (Figures), and returns a Finding. It
returns None if all is well, or if its statistics are missing.

Findings are printed worst first, and among equals the oldest first, because that often causes the
others. Notes, and advice such as on a setting that only costs speed, do not change the exit code.

Threading: the main thread.
"""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from datetime import datetime
from enum import IntEnum
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import click

from marram.cli import progress
from marram.cli.backups import archive_at, key_option, verify_archive
from marram.cli.options import Location, json_option, print_json, store_options
from marram.cli.sharing import connect_to_owner, directly_or_shared
from marram.errors import Error, Locked, NotAStore
from marram.foundation.arguments import LOCK_WAIT_S
from marram.foundation.env import layout, posix_env
from marram.foundation.env.api import Env
from marram.foundation.env.paths import absolute
from marram.foundation.options import size_text

if TYPE_CHECKING:
    from marram.api.client.url import Target
    from marram.storage.bucket.archive import Archive

_GIB: Final = 1 << 30
_SLOW_SYNC_US: Final = 20_000
_DAY_S: Final = 24 * 3600
_TRIES: Final = 5
# A backlog is reported from this many unfinished checkpoints on. Each leaves one more log.
_UNFINISHED_CHECKPOINTS: Final = 3
# This is three times the depth of level 0 that triggers a compaction.
_DEEP_LEVEL0: Final = 12
# This is twice the size of log that triggers a checkpoint by default, on either engine.
_LONG_LOG_BYTES: Final = 256 << 20

Figures = dict[str, dict[str, Any]]
"""INFO's fields by section. The section "cluster" also has the reply of CLUSTER STATUS, and
"replication" the notes about the replicas."""


class Level(IntEnum):
    """How urgent a finding is."""

    ADVICE = 1
    NOTE = 2
    SOON = 3
    NOW = 4


class Finding(NamedTuple):
    """Something that is wrong, and what to do. since_ms: by the server's clock; 0 if unknown."""

    level: Level
    name: str
    problem: str
    advice: str
    since_ms: int = 0


Check = Callable[[Figures], Finding | None]


# -- data at risk ----------------------------------------------------------------------------------


def failed_store(figures: Figures) -> Finding | None:
    """A write to the disk failed, so the store refuses further writes."""
    failure = figures["marram"].get("store_failure")
    if not failure:
        return None
    return Finding(
        Level.NOW,
        "failed store",
        f"the store has failed: {failure}",
        "check the disk, then restart the server: all acknowledged writes are on disk",
    )


def damage(figures: Figures) -> Finding | None:
    """Files are corrupt: the store won't open, or a read will fail."""
    problems = figures["machine"].get("problems")
    if not problems:
        return None
    advice = "check the disk, then `marram restore` a backup, or copy the data of a replica"
    # Don't advise a restore for a node of a cluster, because it would forget its votes.
    if figures["cluster"].get("cluster_enabled"):
        advice = (
            "check the disk, start a new node with an empty directory, `marram cluster replace`"
        )
    return Finding(Level.NOW, "damage", "; ".join(problems), advice)


def full_disk(figures: Figures) -> Finding | None:
    """The disk has less free space than the next checkpoint may need, or less than 1 GiB."""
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
    """Checkpoints fail, so the log keeps growing."""
    error = figures["marram"].get("checkpoint_last_error")
    if not error:
        return None
    size = size_text(figures["marram"].get("log_bytes", 0))
    return Finding(
        Level.NOW,
        "log cannot be reclaimed",
        f"the last checkpoint failed, and the log has {size}: {error}",
        "fix the cause, then run `marram checkpoint`",
    )


def backlog(figures: Figures) -> Finding | None:
    """Checkpoints or compactions are far behind, which slows openings or reads."""
    own = figures["marram"]
    unfinished = own.get("log_number", 0) - own.get("generation", 0)
    log_bytes, depth = own.get("log_bytes", 0), figures["lsm"].get("level0_depth", 0)
    replayed = f"an opening replays {size_text(log_bytes)} of log"
    # unreclaimed_log() reports failing checkpoints, together with their cause.
    if own.get("checkpoint_last_error"):
        return None
    if unfinished >= _UNFINISHED_CHECKPOINTS:
        problem = f"the last {unfinished} checkpoints were not finished, and {replayed}"
        return Finding(Level.SOON, "backlog", problem, "run `marram checkpoint`")
    if depth >= _DEEP_LEVEL0:
        problem = f"compactions are behind: a read may have to ask {depth} tables of level 0"
        return Finding(Level.SOON, "backlog", problem, "run `marram compact`")
    if log_bytes > max(_LONG_LOG_BYTES, 2 * own.get("data_bytes", 0)):
        return Finding(Level.ADVICE, "backlog", replayed, "run `marram checkpoint`")
    return None


def held_log(figures: Figures) -> Finding | None:
    """Lagging consumers of the log keep more old log on disk than the limit allows."""
    own = figures["marram"]
    kept, limit = own.get("history_kept_bytes", 0), own.get("history_limit_bytes", 0)
    if kept <= limit or not own.get("history_held_by"):
        return None
    return Finding(
        Level.SOON,
        "log is held",
        f"{size_text(kept)} of old log are kept for {own['history_held_by']}",
        "find out why they lag: on a full disk the old log is deleted, and they must start over",
    )


def held_write_lock(figures: Figures) -> Finding | None:
    """An exclusive transaction has lasted for longer than other writers wait."""
    own = figures["marram"]
    if own.get("write_lock_s", 0) < LOCK_WAIT_S:
        return None
    return Finding(
        Level.NOW,
        "writes are locked",
        f"the client at {own['write_lock_client_addr']} has been in an exclusive transaction for "
        f"{own['write_lock_s']} seconds",
        f"let it finish, or roll it back with `CLIENT KILL ID {own['write_lock_client_id']}`",
    )


def weak_durability(figures: Figures) -> Finding | None:
    """A power cut would lose acknowledged writes."""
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
            "start with --backup-to URL; or --backup-dir DIR --backup-every 1h, on another disk",
        )
    if own.get("backup_replaced"):
        advice = "stop one of the two servers, or give this one another --backup-to"
        return Finding(Level.NOW, "replaced", own["backup_last_error"], advice)
    if own["backup_last_status"] == "err":
        return Finding(
            Level.NOW,
            "backup fails",
            f"the last backup failed: {own['backup_last_error']}",
            "fix the cause; the server will retry",
        )
    age_s = figures["server"]["server_time_usec"] // 1_000_000 - last_s
    # Skip replicas and followers, whose primary makes the backups. Such a server reports a lack of
    # backups in its own notes.
    if not last_s or age_s <= 2 * every_s + 600 or figures["replication"]["role"] != "master":
        return None
    return Finding(
        Level.SOON,
        "old backup",
        f"the newest backup is {age_s // 60} minutes old, and one is due every {every_s // 60}",
        "see the server's log",
    )


def bad_archive(figures: Figures) -> Finding | None:
    """The backups at a URL are damaged, or cannot be restored up to a recent time."""
    own = figures["marram"]
    if problems := own.get("archive_problems"):
        advice = "if the store is intact, back it up to a new URL now"
        return Finding(Level.NOW, "damaged backup", problems[0], advice)
    if own.get("archive_lacks_copy"):
        problem = "the newest writes cannot be restored: they have no copy to begin with yet"
        return Finding(Level.NOW, "backup lacks a copy", problem, "keep the server running")
    if own.get("archive_age_s", 0) > _DAY_S + 3600:
        problem = f"the newest backup is {own['archive_age_s'] // 3600} hours old"
        return Finding(Level.SOON, "old backup", problem, "check the server that writes it")
    return None


def backup_key(figures: Figures) -> Finding | None:
    """The backups are encrypted."""
    if not figures["marram"].get("backup_encrypted"):
        return None
    problem = "the backups are lost if their key is"
    return Finding(Level.ADVICE, "backup key", problem, "keep a copy of it on another machine")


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


def diverged_files(figures: Figures) -> Finding | None:
    """There are diverged-*.log files: unreplicated writes of a former primary, to be reviewed."""
    count = figures["machine"].get("files_set_aside")
    if not count:
        return None
    return Finding(
        Level.SOON,
        "writes rolled back",
        f"{count} files hold writes that were rolled back when another server became primary",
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


def shard_of_two(figures: Figures) -> Finding | None:
    """A shard has two voters, so it stops if either fails."""
    for group in figures["cluster"].get("groups", ()):
        if sum(member["role"] != "learner" for member in group["members"]) == 2:
            return Finding(
                Level.SOON,
                "shard of two",
                "a shard has two voters: if either is lost, it refuses writes",
                "start a third with --cluster HOST:PORT",
            )
    return None


def lagging_replica(figures: Figures) -> Finding | None:
    """A replica lags by 10 seconds or more, or is disconnected from its primary."""
    from marram.cli.cluster.notes import replicas_in

    info = figures["replication"]
    is_alone = info.get("link_state", "connected") != "connected"
    # Skip the nodes of a cluster, because their shard elects a new leader by itself.
    if is_alone and not figures["cluster"].get("cluster_enabled"):
        return Finding(
            Level.NOW,
            "replica alone",
            f"the primary is not connected: {info.get('link_trouble') or info['link_state']}",
            "if that lasts, check the primary",
        )
    behind = {f"{info.get('primary_address', 'its primary')}": info.get("lag_seconds", 0)}
    for fields in replicas_in(info):
        behind[f"{fields['ip']}:{fields['port']}"] = float(fields["lag_seconds"])
    worst = max(behind, key=lambda name: behind[name])
    if behind[worst] < 10:
        return None
    return Finding(
        Level.SOON,
        "replica lags",
        f"the replication lag between this server and {worst} is {behind[worst]:.0f} s",
        "check the network, and that server's disk and processor",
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
            "use: at the limit, writes that add data are refused",
            "raise --memory-limit, or convert to the lsm engine",
        )
    resident = machine.get("resident_bytes", 0)
    most = machine.get("memory_limit_bytes") or resident + machine.get("memory_free_bytes", _GIB)
    if resident <= 0.9 * most:
        return None
    return Finding(
        Level.NOW,
        "machine's memory",
        f"the server uses {size_text(resident)} of the "
        f"{size_text(most)} available: the system may kill it",
        "give it more memory, or set --memory-limit",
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
    """The TLS certificate, or another of its chain, expires within 21 days, or has expired."""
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
        f"the TLS certificate, or another of its chain, {when}",
        "replace the file: the server reloads it automatically",
    )


def wrong_clock(figures: Figures) -> Finding | None:
    """The wall clock was set back or ahead while the store was written."""
    ahead_s = figures["marram"].get("clock_ahead_ms", 0) / 1000
    if abs(ahead_s) < 1:
        return None
    return Finding(
        Level.SOON,
        "clock",
        f"the wall clock was wrong, by {abs(ahead_s):.0f} s as far as the store knows",
        "run chrony or another time service; keys still expire on time",
    )


def slow_disk(figures: Figures) -> Finding | None:
    """Syncs are slow, and every commit group waits for one."""
    mean_us = figures["marram"].get("sync_mean_us", 0)
    if mean_us < _SLOW_SYNC_US:
        return None
    return Finding(
        Level.SOON,
        "slow disk",
        f"the disk takes {mean_us / 1000:.0f} ms to make a write durable",
        "use a dedicated disk, or an SSD with power loss protection",
    )


def swapped(figures: Figures) -> Finding | None:
    """Part of the server's memory is swapped out."""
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
    """Transparent huge pages are turned off."""
    if figures["machine"].get("huge_pages") != "never":
        return None
    return Finding(
        Level.ADVICE,
        "huge pages",
        "the kernel gives no huge pages: look-ups among many keys take up to a quarter longer",
        "echo madvise > /sys/kernel/mm/transparent_hugepage/enabled",
    )


def slow_code(figures: Figures) -> Finding | None:
    """marram runs interpreted, or its compiled modules are older than their sources."""
    machine = figures["machine"]
    if machine.get("outdated_modules"):
        return Finding(
            Level.SOON,
            "outdated code",
            f"{machine['outdated_modules']} sources have changed since the last build",
            "make build, then restart",
        )
    if machine.get("code") != "interpreted":
        return None
    return Finding(
        Level.ADVICE,
        "interpreted",
        "marram runs interpreted, which is several times slower",
        "on Linux, install a compiled wheel; or a C compiler, and then marram again",
    )


CHECKS: Final[tuple[Check, ...]] = (
    damage,
    failed_store,
    full_disk,
    unreclaimed_log,
    backlog,
    held_log,
    held_write_lock,
    weak_durability,
    old_backup,
    bad_archive,
    backup_key,
    exposed_data,
    diverged_files,
    leftovers,
    shard_of_two,
    lagging_replica,
    short_memory,
    few_files,
    expiring_certificate,
    wrong_clock,
    slow_disk,
    swapped,
    small_pages,
    slow_code,
)


_NAMES: Final = {
    "damaged": "damage",
    "store_failed": "failed store",
    "upstream_down": "replica alone",
}
"""Maps the reason of a server's problem to the name of the check that finds the same problem."""


def examine(figures: Figures) -> list[Finding]:
    """Return what the server reports and what the checks find, the worst and oldest first."""
    whole: Figures = defaultdict(dict, figures)
    listed = {
        Level.NOW: whole["cluster"].get("details") or _listed_in(whole["problems"]),
        Level.NOTE: whole["cluster"].get("notes")
        or _listed_in(whole["notes"]) + whole["replication"].get("notes", []),
    }
    found = [
        Finding(
            level,
            _NAMES.get(each["reason"], each["reason"].replace("_", " ")),
            each["text"],
            each["advice"] or "see `marram cluster status`",
            each["since_ms"],
        )
        for level, findings in listed.items()
        for each in findings
    ]
    reported = {finding.name for finding in found}
    reported |= {"disk nearly full"} if "disk full" in reported else set()
    found += [each for check in CHECKS if (each := check(whole)) and each.name not in reported]
    return sorted(found, key=_urgency)


def _urgency(finding: Finding) -> tuple[int, bool, int]:
    return -finding.level, not finding.since_ms, finding.since_ms


def _listed_in(section: dict[str, Any]) -> list[dict[str, Any]]:
    """The problems or notes in INFO's fields problem0_reason, problem0_text, and so on."""
    problems: dict[str, dict[str, Any]] = {}
    for name, value in section.items():
        number, _, field = name.partition("_")
        problems.setdefault(number, {})[field] = value
    return list(problems.values())


# -- the command -----------------------------------------------------------------------------------


@click.command()
@store_options
@json_option
@key_option
def doctor(location: Location, as_json: bool, key_file: str) -> int:
    """Check a server or a directory, and suggest fixes.

    The worst and oldest finding is first; the exit code is 1 if one needs attention. A server
    (--connect) gets the most checks: disk, backups, replicas, memory; so does every other node of
    its cluster. In a directory that is shared or not in use, every byte is verified; so it is if
    --dir is the URL of backups. Nothing is changed.
    """
    from marram.cli.cluster.status import fragile

    if location.directory is None:
        figures = _of_server(location.target())
    elif (archive := archive_at(location.directory, key_file)) is not None:
        figures = _of_archive(archive, key_file)
    else:
        directory = absolute(location.directory)
        figures = directly_or_shared(directory, lambda: _of_directory(directory), _of_owner)
    found = examine(figures)
    cluster = figures.get("cluster", {}) if location.address else {}
    for shard in cluster.get("groups", []):
        found += _examine_others(location.target(), shard, cluster.get("node"), found)
    found.sort(key=_urgency)
    if as_json:
        print_json([each._asdict() | {"level": each.level.name.lower()} for each in found])
    else:
        for each in found:
            since = datetime.fromtimestamp(each.since_ms / 1000)
            name = f"{each.name}, since {since:%b %d %H:%M:%S}" if each.since_ms else each.name
            click.echo(f"{each.level.name.lower():6}  {name}: {each.problem}.")
            click.echo(f"        {each.advice}")
        for line in fragile(cluster.get("groups", [])):
            click.echo(line)
        if not found:
            click.echo("All is well.")
    return int(any(each.level > Level.NOTE for each in found))


def _of_server(target: Target) -> Figures:
    from marram.api.client.figures import info_sections
    from marram.cli.cluster.notes import notes_of_replicas, status_with_notes
    from marram.cli.cluster.status import ask

    figures = info_sections(ask(target, b"INFO", b"everything"))
    if figures["cluster"]["cluster_enabled"]:
        figures["cluster"] |= status_with_notes(target)
    else:
        figures["replication"]["notes"] = notes_of_replicas(target, figures["replication"])
    return figures


def _examine_others(
    server: Target, shard: dict[str, Any], asked: str | None, known: list[Finding]
) -> list[Finding]:
    """Run the checks at a shard's other nodes. A finding that several share is listed once.

    asked: the id of the node that was already examined.
    known: that node's findings, which include the problems of the whole cluster.
    """
    from marram.api.client.figures import info_sections
    from marram.cli.cluster.status import addresses, ask, target_at

    nodes: dict[str, Figures] = {}
    others = [node for node in shard["members"] if node["node"] != asked]
    for address in addresses(node for node in others if node["connected"]):
        # Skip an unreachable node, because the cluster's status already reports it.
        with suppress(Error):
            nodes[address] = info_sections(ask(target_at(server, address), b"INFO", b"everything"))
    is_own = others != shard["members"]
    # One node's backups are enough for a shard. In the shard of `asked`, a lack of backups is
    # already among the known findings.
    needs_backup = not (is_own or any(f["marram"].get("backup_interval") for f in nodes.values()))
    seen = {each.problem for each in known if is_own}
    found = []
    for at, figures in nodes.items():
        for each in examine(figures):
            is_new = not each.since_ms and each.problem not in seen
            if is_new and (needs_backup or each.name != "no backup"):
                seen.add(each.problem)
                text = f"at {at}, of shard {shard['id'][:8]}: {each.problem}"
                found.append(each._replace(problem=text))
    return found


def _of_owner(target: Target) -> Figures:
    """Ask the owner of a shared directory for its statistics, and have it verify every byte."""
    with connect_to_owner(target) as owner:
        figures = _of_server(target)
        figures.setdefault("machine", {})["problems"] = owner.verify().problems
    # A background owner cannot schedule backups, so avoid the finding "no backup".
    if not figures["marram"].get("backup_interval"):
        figures["marram"].pop("backup_interval", None)
    return figures


def _of_archive(archive: Archive, key_file: str) -> Figures:
    """Verify the backups at a URL, and see how far they can be restored."""
    own: dict[str, Any] = {"archive_problems": verify_archive(archive).problems}
    own["backup_encrypted"] = bool(key_file)
    if not own["archive_problems"]:
        found, newest = archive.series()
        own["archive_age_s"] = (archive.bucket.env.wall_ms() - found[-1].end.wall_ms) // 1000
        own["archive_lacks_copy"] = found[-1].end != newest
    return {"marram": own}


def _of_directory(directory: str) -> Figures:
    """Inspect a directory without opening the store. If it is not locked, verify every byte."""
    from marram.cli.cluster.status import problem
    from marram.foundation.env.lock import DirectoryLock, is_shared
    from marram.server.replication.record import HOW_TO_REJOIN, read_ballot, removal
    from marram.storage.store.clock import read_ahead
    from marram.storage.store.recovery import is_store
    from marram.storage.tools.machine import figures
    from marram.storage.tools.verify import verify_files

    env = posix_env()
    if not env.exists(directory) or not is_store(env, directory):
        raise NotAStore(f"{directory} holds no store")
    machine = figures(env, directory)
    # Drop the statistics that describe the doctor's own process.
    for name in ("swapped_bytes", "resident_bytes", "files_limit"):
        machine.pop(name, None)
    own: dict[str, Any] = {"clock_ahead_ms": read_ahead(env, directory)}
    own |= _of_generation(env, directory)
    try:
        lock = DirectoryLock.acquire(env, directory, write=False)
    except Locked as error:
        if is_shared(error.owner_address):
            raise
        click.echo(f"{error}; use --connect for more checks", err=True)
    else:
        try:
            with progress.show("doctor", size=True) as on_progress:
                machine["problems"] = verify_files(lock.env, directory, on_progress).problems
            machine["leftovers"] = layout.unfinished(env.list_dir(directory))
            with suppress(OSError):  # the disk may be full or read-only
                own["sync_mean_us"] = _sync_us(env, directory)
        finally:
            lock.release()
    ballot = read_ballot(env, directory)
    cluster: dict[str, Any] = {"cluster_enabled": ballot is not None}
    if ballot is not None and ballot.removed_by:
        cluster["details"] = [problem("removed", removal(ballot.removed_by), HOW_TO_REJOIN)]
    return {"marram": own, "machine": machine, "cluster": cluster}


def _of_generation(env: Env, directory: str) -> dict[str, int]:
    """Return the numbers and sizes of a directory's checkpoint and live logs, by INFO's names."""
    generation = layout.read_version(env, directory)
    logs = [n for n in layout.numbered(env.list_dir(directory))["logfile"] if n >= generation]
    own = {"generation": generation, "log_number": max(logs, default=generation)}
    # A file may be missing because a running store has just removed it. Otherwise the verification
    # reports it.
    with suppress(FileNotFoundError):
        own["data_bytes"] = os.path.getsize(layout.checkpoint_path(directory, generation))
        own["log_bytes"] = sum(os.path.getsize(layout.log_path(directory, n)) for n in logs)
    return own


def _sync_us(env: Env, directory: str) -> int:
    """Measure the mean time of a 4 KiB write and its sync in the directory, in microseconds."""
    # Use the name of a temporary file of the store, so that the next open removes it if this
    # process dies.
    path = f"{directory}/{layout.NEW_CLOCK}"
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

"""How the processes of a shared directory agree on one `backup_to`, and pass it to an owner.

A handle that was opened with `backup_to` *asks* for backups. Its plan is in the file owner.backup,
on which it holds a shared lock (presence.py). So the plan holds exactly while such a handle is
open, whichever process or release has the store meanwhile.

Rule uploads-are-asked-for: only a process that has asked uploads, and a background owner that it
has started, which inherits its environment. Any other process could have another endpoint or other
credentials. It only keeps the log, and is replaced by the next process that asks (connect.py).

owner.lock has a plan under BACKUP if the process that has the store carries it out.

Not here: what a handle reports, and what its close() waits for (uploads.py).
Threading: any thread.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping
from contextlib import closing, suppress
from typing import Final

from marram.errors import InvalidArgument
from marram.foundation.env import posix_env
from marram.foundation.env.layout import OWNER_BACKUP
from marram.foundation.env.presence import is_anyone_present
from marram.foundation.env.processes import LockFile
from marram.storage.bucket.plan import BackupPlan

BACKUP: Final = "backup"

BACKUP_ERROR: Final = "backup_error"
"""The key in owner.lock of the reason why an owner could not begin to upload."""

NEXT_BACKUP: Final = "next_backup"
"""The key in owner.lock of the plan for an owner that is starting, which removes it.

It is no argument of that owner, because one of an earlier release would fail on it.
"""

_TEXT_MAX: Final = 1 << 16
_DAY_S: Final = 24 * 3600


def entry(plan: BackupPlan | None, key: str = BACKUP) -> dict[str, object]:
    """Return what to add to owner.lock for a plan."""
    return {} if plan is None else {key: plan._asdict()}


def plan_in(info: Mapping[str, object], key: str = BACKUP) -> BackupPlan | None:
    """Return the plan that entry() has written, without the fields of later releases."""
    found = info.get(key)
    if not isinstance(found, dict):
        return None
    return BackupPlan(**{name: found[name] for name in BackupPlan._fields})


def asked_plan(directory: str) -> BackupPlan | None:
    """Return the plan of the open handles that ask for backups; None if there are none."""
    return _written_plan(directory) if is_anyone_present(f"{directory}/{OWNER_BACKUP}") else None


def agree(
    directory: str, wanted: BackupPlan, given: Collection[str], running: BackupPlan | None
) -> BackupPlan:
    """Return the plan for a new handle, and record it if it is the first. Needs owner.lock.

    given: the names of the handle's arguments. Those left out take the values in use.
    running: the plan of the process that has the store.
    Raises InvalidArgument if an argument differs; OSError.
    """
    held = asked_plan(directory)
    check_same_archive(directory, wanted, held)
    check_same_archive(directory, wanted, running)
    present = held or running or wanted
    if "backup_every" in given and wanted.every_s != present.every_s:
        raise _refusal(directory, f"backup_every={present.every_s:g}")
    if "backup_keep_days" in given and wanted.keep_s != present.keep_s:
        raise _refusal(directory, f"backup_keep_days={present.keep_s // _DAY_S}")
    if held is not None:
        return held._replace(key_file=wanted.key_file, is_home=held.is_home or wanted.is_home)
    plan = wanted._replace(every_s=present.every_s, keep_s=present.keep_s)
    if _written_plan(directory) != plan:  # else a full disk need not refuse the opening
        with closing(LockFile(f"{directory}/{OWNER_BACKUP}")) as file:
            file.write(json.dumps(entry(plan)).encode())
    return plan


def check_same_archive(directory: str, wanted: BackupPlan, present: BackupPlan | None) -> None:
    """Raise InvalidArgument if there is a plan already, with another URL or another key."""
    if present is None or wanted.has_archive_of(present):
        return
    if wanted.url != present.url:
        raise _refusal(directory, f"backup_to={present.url!r}")
    if present.key_id:
        raise _refusal(directory, f"the key of backup_key_file={present.key_file!r}")
    raise _refusal(directory, "no backup_key_file")


def _refusal(directory: str, present: str) -> InvalidArgument:
    return InvalidArgument(
        f"{directory} is shared with {present} now: give the same, or open the store after all "
        "other processes have closed it"
    )


def _written_plan(directory: str) -> BackupPlan | None:
    path = f"{directory}/{OWNER_BACKUP}"
    with suppress(OSError, ValueError), closing(posix_env().open(path)) as file:
        return plan_in(json.loads(file.read(_TEXT_MAX, 0)))
    return None

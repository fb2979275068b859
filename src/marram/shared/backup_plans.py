"""How the processes of a shared directory agree on one `backup_to`, and pass it to an owner.

A handle that was opened with `backup_to` *asks* for backups. Its settings, a BackupPlan, are in the
file owner.backup, on which the handle holds a shared lock (presence.py). So the plan is in force
exactly while such a handle is open, whichever process or release owns the store meanwhile.

Rule uploads-are-asked-for: only a server uploads for a shared directory. That is `marram serve`
with --backup-to, or a background owner that an asking process has started, and that inherits its
environment. Such an owner keeps the store until it exits. If it is killed, a process that has not
asked may come next. That process could have a different endpoint or different credentials, so it
only keeps the log, and is replaced by a process that asks, even by an idle one (sharing.py).

If the store's owner is uploading, owner.lock has its plan under the key BACKUP.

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
"""Key in owner.lock: the reason why the owner could not begin to upload."""

NEXT_BACKUP: Final = "next_backup"
"""Key in owner.lock: the backup plan for an owner that is starting. That owner removes the key.

The plan is not passed as an argument, because an owner's arguments must never change (connect.py).
"""

MUST_UPLOAD: Final = "must_upload"
"""Key in owner.lock, beside NEXT_BACKUP: whether a wrong setting keeps that owner from starting.

It does for open(), which then raises the error. An owner that replaces another one serves anyway.
"""

_TEXT_MAX: Final = 1 << 16
_DAY_S: Final = 24 * 3600


def entry(plan: BackupPlan | None, key: str = BACKUP) -> dict[str, object]:
    """Return the entry that records a backup plan in owner.lock; {} if there is no plan."""
    return {} if plan is None else {key: plan._asdict()}


def plan_in(info: Mapping[str, object], key: str = BACKUP) -> BackupPlan | None:
    """Return the plan that entry() has written, without the fields of later releases."""
    found = info.get(key)
    if not isinstance(found, dict):
        return None
    return BackupPlan(**{name: found[name] for name in BackupPlan._fields})


def asked_plan(directory: str) -> BackupPlan | None:
    """Return the plan of the open handles that have `backup_to`; None if there are none."""
    return _written_plan(directory) if is_anyone_present(f"{directory}/{OWNER_BACKUP}") else None


def agree(
    directory: str, wanted: BackupPlan, given: Collection[str], running: BackupPlan | None
) -> BackupPlan:
    """Return the backup plan for a new handle, and save it if no other handle has one.

    The caller holds owner.lock.

    given: the names of the arguments passed to open(). Omitted ones take the values in use.
    running: the plan of the process that owns the store.
    Raises InvalidArgument if an argument conflicts with the plan in use; OSError.
    """
    held = asked_plan(directory)
    check_same_archive(directory, wanted, held)
    check_same_archive(directory, wanted, running)
    present = held or running or wanted
    if "backup_every" in given and wanted.every_s != present.every_s:
        raise _refusal(directory, f"backup_every={present.every_s:g}")
    # A plan without a retention keeps at least seven days.
    keep_s = present.keep_s or 7 * _DAY_S
    if "backup_keep_days" in given and wanted.keep_s != keep_s:
        raise _refusal(directory, f"backup_keep_days={keep_s // _DAY_S}")
    if held is not None:
        return held._replace(key_file=wanted.key_file, is_home=held.is_home or wanted.is_home)
    plan = wanted._replace(every_s=present.every_s, keep_s=present.keep_s)
    # Write the file only if the plan has changed, so that reopening works on a full disk.
    if _written_plan(directory) != plan:
        with closing(LockFile(f"{directory}/{OWNER_BACKUP}")) as file:
            file.write(json.dumps(entry(plan)).encode())
    return plan


def check_same_archive(directory: str, wanted: BackupPlan, present: BackupPlan | None) -> None:
    """Raise InvalidArgument if the `present` plan has a different URL or encryption key."""
    if present is None or wanted.has_archive_of(present):
        return
    if wanted.url != present.url:
        raise _refusal(directory, f"backup_to={present.url!r}")
    if present.key_id:
        raise _refusal(directory, f"the key of backup_key_file={present.key_file!r}")
    raise _refusal(directory, "no backup_key_file")


def _refusal(directory: str, present: str) -> InvalidArgument:
    return InvalidArgument(
        f"{directory} is shared with {present} now: every process must use the same setting. "
        "To change it, open the store after all other processes have closed it"
    )


def _written_plan(directory: str) -> BackupPlan | None:
    path = f"{directory}/{OWNER_BACKUP}"
    with suppress(OSError, ValueError), closing(posix_env().open(path)) as file:
        return plan_in(json.loads(file.read(_TEXT_MAX, 0)))
    return None

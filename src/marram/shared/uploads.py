"""Backup statistics and the final upload for a shared handle, which asks the store's owner.

An owner answers two requests from its local clients, each with JSON (server/app.py). Both are sent
as BACKUP with a name that no real backup can have. An owner that replies with an error is treated
as not uploading, and so is an owner with another URL or key.

Not here: which process uploads (backup_plans.py), and the uploads (storage/bucket/continuous.py).
Threading: any thread.
"""

from __future__ import annotations

import json
from math import inf
from typing import TYPE_CHECKING, Final

from marram.commands.call import Call
from marram.storage.bucket.plan import ASK_FIGURES, ASK_UPLOAD, BackupPlan

if TYPE_CHECKING:
    from marram.foundation.protocol.replies import Reply
    from marram.storage.store.stats import BackupStats

NOT_UPLOADED: Final = (
    "the process that has the store does not upload there, because it lacks this backup_to or is "
    "of another release; if it is `marram serve`, start it with --backup-to"
)


def figures_at_owner(plan: BackupPlan) -> Call[BackupStats]:
    """Return the request for stats()["backup"]."""

    def read(replies: list[Reply]) -> BackupStats:
        why, figures = _answer(plan, replies[0])
        return figures or _failing(plan, why)

    return Call([(b"BACKUP", ASK_FIGURES)], read)


def upload_at_owner(plan: BackupPlan) -> Call[str]:
    """Return the request that waits until all writes are uploaded; it gives "", or a reason."""
    return Call([(b"BACKUP", ASK_UPLOAD)], lambda got: _answer(plan, got[0])[0], extra_s=inf)


def _answer(plan: BackupPlan, reply: Reply) -> tuple[str, BackupStats | None]:
    """Parse an owner's reply into its error text, or "", and its backup statistics, or None."""
    found = json.loads(reply) if isinstance(reply, bytes) else {}
    if found.get("archive") != [plan.url, plan.key_id]:
        return NOT_UPLOADED, None
    return found["error"], found["figures"]


def _failing(plan: BackupPlan, why: str) -> BackupStats:
    return {
        "every_s": plan.every_s,
        "running": False,
        "count": 0,
        "failures": 1,
        "last_ms": 0,
        "last_sequence": 0,
        "last_error": why,
        "url": plan.url,
        "replaced": False,
        "uploaded_bytes": 0,
        "upload_s": 0.0,
    }

"""Scheduled backups: when the next one is due, and how the last one went.

A backup that fails or is late does not affect clients, but is one of the server's problems. After a
failure it is tried again after RETRY_S, or when the next one is due if that is sooner. The first
run, and one a day, also reads the newest backup back. A server that cannot tell whether its data is
the store's, such as one that a witness contradicts, makes no run.

With --backup-to, a ContinuousBackup does all this instead, and is only started and watched here. If
--restore-from is the same URL, the bucket is the store's home: the next server starts from what is
there. So once another server has taken it over, this one refuses writes, which would be lost, and
reads, which would be outdated.

Only a leader uploads. So writes that the bucket lacks for long are a leader's problem, and on a
replica only a note: its primary may back up to another place. A shard's followers report nothing.

The owner of a shared directory gets a program's plan instead of these options. If it replaces an
owner, it serves even if it cannot upload, keeps the log, and gives the reason (shared/uploads.py).

Not here: making a backup (storage/bucket/).
Threading: tick() runs on the node's thread, the backup in a background thread. Each field that they
share is set by a single assignment.
"""

from __future__ import annotations

import json
import logging
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final, Protocol

from marram.errors import InvalidArgument
from marram.foundation.env.api import Env
from marram.server.node.settings import Settings
from marram.storage.bucket.plan import HOLDER, BackupPlan
from marram.storage.store.store import Store

if TYPE_CHECKING:
    from marram.storage.bucket.continuous import ContinuousBackup, Standing
    from marram.storage.bucket.folder import FolderBackup

_logger = logging.getLogger("marram.backup")

RETRY_S: Final = 300
_IS_BACKUP: Final = (
    "the store is itself a backup, so it is not backed up until its first write: restore it, and "
    "use the restored store"
)
# A running backup counts as late this long after the next backup was due.
_LATE_S: Final = 600
_VERIFY_EVERY_NS: Final = 24 * 3600 * 10**9


class Leadership(Protocol):
    """What a continuous backup must know of the node's role (server/replication/)."""

    read_refusal: str

    @property
    def is_leading(self) -> bool:
        """Whether this node leads, and the store's `committed` is final."""

    @property
    def is_member(self) -> bool:
        """Whether this node is in a cluster."""

    def note_replaced(self, why: str) -> None:
        """Refuse clients because another server has taken over the bucket; "" to serve them."""


def plan_of(settings: Settings, env: Env) -> BackupPlan | None:
    """Return the plan of --backup-to, if that is given. Raises InvalidArgument."""
    if not settings.backup_to:
        return None
    from marram.storage.bucket.bucket import key_id_of

    return BackupPlan(
        url=settings.backup_to,
        key_file=settings.backup_key_file,
        key_id=key_id_of(env, settings.backup_key_file),
        every_s=settings.backup_every_s or 1,
        keep_s=settings.backup_keep_s,
        # Retain no log for a later process. Only a shared directory's plan needs that.
        log_bytes=0,
        is_home=settings.restore_from == settings.backup_to,
    )


class Backups:
    """Starts a backup at the interval given by --backup-every."""

    def __init__(self, store: Store, settings: Settings, env: Env) -> None:
        self.every_s: int = settings.backup_every_s if settings.backup_dir else 0
        self.continuous: ContinuousBackup | None = None
        # The plan of the continuous backup, even if that backup could not start.
        self.plan: BackupPlan | None = None
        # This is set only if the store is also restored from the bucket that it uploads to. Clients
        # are then refused when another server takes that bucket over.
        self._replication: Leadership | None = None
        self._store = store
        self._env = env
        self._settings = settings
        # The first backup is due at once, because the writes since the last backup have no copy.
        self._due_ns = env.monotonic_ns()
        self._began_ns = self._due_ns  # when the last backup began
        self._is_running = False
        self._verify_due_ns = self._due_ns
        self._leadership: Leadership | None = None
        self._folder: FolderBackup | None = None
        if self.every_s and not settings.backup_to:
            # A server without backups never loads these (rule one-release-per-process).
            import_module("marram.storage.bucket.continuous")
            from marram.storage.bucket.folder import FolderBackup

            self._folder = FolderBackup(store, settings.backup_dir, settings.backup_keep_s or None)
        self._count = 0
        self._failures = 0
        self._last_error = ""
        self._knows_commit = False
        # The position that the bucket should reach next, and when the wait for it began.
        self._awaited = store.committed, self._due_ns

    def open(
        self,
        replication: Leadership,
        of_programs: BackupPlan | None = None,
        *,
        must_upload: bool = True,
    ) -> None:
        """Start the continuous backup, if there is one. It blocks: call it before serving.

        With `must_upload`, a wrong setting raises InvalidArgument or UnsupportedFormat.
        """
        self._leadership = replication
        plan = self.plan = of_programs or plan_of(self._settings, self._env)
        # Only a periodic backup is served read-only, and its old data must not be uploaded.
        if plan is None or self._store.options.read_only:
            return
        from marram.storage.bucket.continuous import ContinuousBackup

        try:
            archive = plan.open_archive(self._env)
        except InvalidArgument as error:
            if must_upload:
                raise
            self._failures, self._last_error = 1, str(error)
            _logger.error("nothing is uploaded to %s: %s", plan.url, error)
            return
        standing = partial(self._standing, replication)
        self.continuous = ContinuousBackup(
            self._store, archive, plan.every_s, plan.keep_s, standing, is_home=plan.is_home
        )
        # Release the hold on the log from startup. The ContinuousBackup now has its own hold.
        self._store.history.unhold(HOLDER)
        self._replication = replication if plan.is_home else None
        # A server starts even if it was replaced, so that it can be told to follow its successor.
        must_be_current = plan.is_home and of_programs is not None
        self.continuous.start(must_upload=must_upload, must_be_current=must_be_current)
        self.tick()

    def report(self, error: str = "") -> bytes:
        """Return the backup's state as JSON, for a program that shares the directory."""
        plan, backup = self.plan, self.continuous
        found = {
            "archive": None if plan is None else [plan.url, plan.key_id],
            "figures": None if backup is None else backup.figures(),
            "error": error or self._last_error,
        }
        return json.dumps(found).encode()

    def upload_and_report(self) -> bytes:
        """Like report(), once the bucket has all committed writes. For a background thread."""
        return self.report("" if self.continuous is None else self.continuous.upload_now())

    def tick(self) -> None:
        """Start the next backup if it is due."""
        if self.continuous is not None:
            if self._is_uploaded(self._awaited[0]):
                self._awaited = self._store.committed, self._env.monotonic_ns()
            if self._replication is not None:
                self._replication.note_replaced(self.continuous.replaced)
            return
        folder = self._folder
        if folder is None or self._is_running or self._env.monotonic_ns() < self._due_ns:
            return
        # Make no backup of a new replica, which has no data until its first full sync. Nor of a
        # store that is itself an unchanged backup: its old data would pass for the newest.
        store = self._store
        has_none = (store.read_only and not store.last) or store.checkpointer.is_resting()
        if not has_none and store.failure is None and not self._is_unsure():
            self._began_ns, self._is_running = self._env.monotonic_ns(), True
            try:
                self._env.start("marram-backup", partial(self._run, folder))
            except RuntimeError as error:
                # No more threads can be started.
                self._due_ns = self._env.monotonic_ns() + self._failed(error) * 10**9
                self._is_running = False

    def figures(self) -> dict[str, Any]:
        """Return the statistics for INFO and the metrics.

        every_s: the interval; 0 if there are no scheduled backups.
        last_ms: the wall-clock time up to which the newest backup has all writes; 0 for none.
        last_error: "" if the last backup succeeded, and none is late or suspended.

        With --backup-to only:
        url: where the backups are uploaded.
        replaced: whether another server has taken over that URL.
        uploaded_bytes: the size of the uploaded batches.
        upload_s: how long the last upload took.
        """
        if self.continuous is not None:
            found = self.continuous.figures()
            lack = "" if self._store.read_only else self.lack()
            return {**found, "last_error": found["last_error"] or lack}
        newest = None if self._folder is None else self._folder.end
        took_s, late = (self._env.monotonic_ns() - self._began_ns) // 10**9, ""
        if self.every_s and took_s > self.every_s + _LATE_S:
            if self._is_running:
                late = f"it is late: it has been running for {took_s} s"
            elif self._is_unsure():
                late = "it is late: this server makes no backups until it serves the store again"
        is_asked = self.every_s or self.plan is not None
        suspended = _IS_BACKUP if is_asked and self._store.checkpointer.is_resting() else ""
        return {
            "every_s": self.every_s if self.plan is None else self.plan.every_s,
            "running": self._is_running,
            "count": self._count,
            "failures": self._failures,
            "last_ms": 0 if newest is None else newest.wall_ms,
            "last_sequence": 0 if newest is None else newest.mark.sequence,
            "last_error": self._last_error or late or suspended,
        }

    def check_disk(self, folder: str) -> None:
        """Raise OSError if this is the folder of the periodic backups, and its disk is missing."""
        if self._folder is not None and folder == self._settings.backup_dir:
            self._folder.check_disk()

    def lack(self) -> str:
        """Return a message if the bucket has lacked committed writes for too long, else ""."""
        position, since_ns = self._awaited
        waited_s = (self._env.monotonic_ns() - since_ns) // 10**9
        if self.plan is None or waited_s <= 2 * self.plan.every_s + _LATE_S:
            return ""
        lack = f"{self.plan.url} has lacked committed writes for {waited_s // 60} minutes"
        return "" if self._is_uploaded(position) else lack

    def _is_uploaded(self, position: int) -> bool:
        """Whether the bucket can restore the writes up to this position, if there is a bucket."""
        if self.continuous is None or not position:
            return True
        found = self.continuous.figures()
        return found["last_ms"] > 0 and found["last_sequence"] >= position

    def _is_unsure(self) -> bool:
        """Whether this server's data may be rolled back, or may not be the store's at all."""
        from marram.storage.bucket.continuous import Standing

        return self._leadership is not None and self._standing(self._leadership) is Standing.UNSURE

    def _standing(self, replication: Leadership) -> Standing:
        from marram.storage.bucket.continuous import Standing

        # Right after a start, `committed` may be too high until other nodes confirm it. Once reads
        # have been allowed, it stays reliable.
        self._knows_commit |= not replication.read_refusal
        if replication.is_leading:
            return Standing.LEADS
        if not replication.is_member:
            return Standing.REPLICA if self._store.read_only else Standing.UNSURE
        return Standing.FOLLOWS if self._knows_commit else Standing.UNSURE

    def _failed(self, error: Exception) -> int:
        """Record a failed run; return the seconds until the next one."""
        self._store.damage.note(error)
        self._failures += 1
        self._last_error = str(error) or type(error).__name__
        pause_s = min(self.every_s, RETRY_S)
        _logger.error("a backup failed, retrying in %d s: %s", pause_s, self._last_error)
        return pause_s

    def _run(self, folder: FolderBackup) -> None:
        pause_s, root = self.every_s, self._settings.backup_dir
        try:
            verifies = self._began_ns >= self._verify_due_ns
            folder.run(verifies=verifies)
            if verifies:
                self._verify_due_ns = self._began_ns + _VERIFY_EVERY_NS
            if not (self._count or folder.is_on_other_disk):
                _logger.warning(
                    "%s is on the store's own disk, so both would be lost together: mount another "
                    "disk there, or name another --backup-dir",
                    root,
                )
            self._count += 1
            self._last_error = ""
        except Exception as error:
            # Catch everything, because no caller of this thread would report the error.
            if self._store.closed is None:
                pause_s = self._failed(error)
        finally:
            self._due_ns = self._began_ns + pause_s * 10**9
            self._is_running = False

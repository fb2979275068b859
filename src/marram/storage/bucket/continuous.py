"""ContinuousBackup: uploads a store's log at an interval, in the background, until it is closed.

One thread uploads the segments, in a *round* at each interval. A second thread runs a *job* now and
then, which is a copy or the upkeep, so that neither delays the next segment. Writers never wait for
these threads. While the bucket fails or hangs, the log is kept on disk, and the failure is logged.
figures() reports the failure, and also an upload that is late.

A store that does not lead, such as a follower in a cluster, uploads nothing. It only watches where
the archive ends, to keep the log from there on. But when it stops, it uploads the committed writes
that the archive lacks, because its shard may have no leader that could.

A close with a timeout retries an unavailable bucket until that timeout. Any other failure,
such as a wrong key, ends the close at once.

Not here: what is uploaded, and which of two writers continues (uploader.py).
Threading: any thread may call the public methods. A job passes each result on by assigning one
attribute, so no lock is needed.
"""

from __future__ import annotations

import atexit
import logging
import math
import threading
from collections import deque
from collections.abc import Callable
from contextlib import nullcontext, suppress
from enum import Enum
from typing import TYPE_CHECKING, Final

from marram.errors import Interrupted, InvalidArgument, StoreFailed, UnsupportedFormat
from marram.foundation.env.api import Task
from marram.storage.bucket.archive import Archive
from marram.storage.bucket.objects import BucketUnavailable
from marram.storage.bucket.plan import lack_text
from marram.storage.bucket.segment import End, claim_of
from marram.storage.bucket.upkeep import Upkeep
from marram.storage.bucket.uploader import (
    NewCopy,
    OtherStore,
    Replaced,
    Uploader,
)
from marram.storage.store.store import Store

if TYPE_CHECKING:
    from marram.storage.store.stats import BackupStats

_logger = logging.getLogger("marram.backup")

START_WAIT_S: Final = 5.0
_EXIT_WAIT_S: Final = 30.0
_UPLOAD_WAIT_S: Final = 30.0
_TOO_SLOW: Final = "the upload did not finish in time"
# A round of uploads that takes longer than this is reported as late.
_LATE_S: Final = 30.0
_POLL_S: Final = 0.1  # how soon a change of role is noticed
_WATCH_S: Final = 30.0
_RETRY_S: Final = 10.0
# A failed job is retried seldom, because each attempt at a copy writes a checkpoint.
_RETRY_JOB_S: Final = 60.0


class Standing(Enum):
    """A store's role, as far as it decides whether the store uploads to the archive."""

    LEADS = "it takes writes, and its committed position is final"
    FOLLOWS = "it could lead, and its committed position is final"
    UNSURE = "it could lead, but some of its batches may yet be rolled back"
    REPLICA = "it leads only after a promotion; until then the archive is its primary's"


class ContinuousBackup:
    """The backup of one open store.

    `replaced` is "", or the message that another writer has taken over the archive. It is reset
    when the store stops leading, or begins a later epoch.

    `key_file` is the default for a program's uploads to other URLs.
    """

    def __init__(
        self,
        store: Store,
        archive: Archive,
        every_s: float,
        keep_s: int,
        standing: Callable[[], Standing] = lambda: Standing.LEADS,
        on_replaced: Callable[[str], None] = lambda why: None,
        key_file: str = "",
        *,
        is_home: bool = False,
    ) -> None:
        """A `keep_s` of 0 uses the archive's recorded retention. is_home: see BackupPlan.

        standing() and on_replaced() may be called in a background thread. Raises InvalidArgument
        if the store was opened for reading.
        """
        if store.options.read_only:
            raise InvalidArgument(f"nothing can be uploaded to {archive.url}: {store.read_only}")
        self.replaced = ""
        self.key_file = key_file
        self._store = store
        self._env = store.env
        self._url = archive.url
        self._every_s = every_s
        self._is_home = is_home
        self._standing = standing
        self._on_replaced = on_replaced
        self._uploader = Uploader(store, archive, self._is_leading)
        self._uploader.claim = claim_of(store.env.hostname(), store.directory)
        self._upkeep = Upkeep(archive, keep_s or None, self._check_going_on)
        self._has_stated_retention = False
        self._closing = threading.Event()
        # A close retries an unavailable bucket only if its caller has given a timeout.
        self._has_timeout = False
        self._is_given_up = False
        # This is set if the last failure since _finish() began was a BucketUnavailable.
        self._was_unavailable = False
        self._has_tried = threading.Event()
        # start() raises this error if the first attempt has found a wrong setting.
        self._refusal: Exception | None = None
        self._must_upload = True
        self._must_be_current = False
        self._task: Task | None = None
        self._job: Task | None = None
        self._job_due_s = 0.0
        self._new_copy: NewCopy | None = None
        self._errors = {"upload": "", "job": "", "watch": ""}
        # The writes up to this position are safe: the archive can restore them, or the writer that
        # has taken over has restored them.
        self._safe = -1
        self._wanted = 0  # the committed position when closing began
        self._urgent = 0  # the position that upload_soon() was given
        # Each upload_now() waits for one of these events, which the next round sets.
        self._requests: deque[threading.Event] = deque()
        self._failures = 0
        self._upload_s = 0.0
        self._copied_s = 0.0  # when a copy last uploaded a part
        self._round_began_s = math.inf  # inf between rounds

    def start(self, *, must_upload: bool = True, must_be_current: bool = False) -> None:
        """Start uploading, and wait up to START_WAIT_S for the first attempt.

        With `must_upload`, raise InvalidArgument or UnsupportedFormat if that attempt finds a wrong
        setting, such as a wrong key file. With `must_be_current` too, also if another writer has
        taken over the archive. An unreachable bucket raises nothing.
        """
        self._must_upload, self._must_be_current = must_upload, must_be_current
        self._task = self._env.start("marram-backup", self._run)
        # Upload the last writes even if the program exits without closing its store.
        atexit.register(self.close, _EXIT_WAIT_S)
        self._has_tried.wait(START_WAIT_S)
        if self._refusal is not None:
            self.close()
            raise self._refusal

    def upload_soon(self, sequence: int) -> None:
        """Upload as soon as this position is committed, without waiting for the interval."""
        self._urgent = sequence

    def _has_uploaded(self, sequence: int) -> bool:
        """Whether the last check found this position restorable."""
        return self._uploader.is_restorable and self._uploader.confirmed >= sequence

    def upload_now(self) -> str:
        """Upload all that is committed, check the archive, and wait for a copy if one is needed.

        Returns "" on success, and otherwise why the archive may lack some writes. Raises Closed if
        the store is closed meanwhile. It gives up after _UPLOAD_WAIT_S without progress.
        """
        wanted, tried = self._store.committed, threading.Event()
        began_s, sent_bytes = self._now_s(), self._uploader.uploaded_bytes
        self._requests.append(tried)
        while self._now_s() < max(began_s, self._copied_s) + _UPLOAD_WAIT_S:
            if sent_bytes != self._uploader.uploaded_bytes and self._uploader.confirmed < wanted:
                began_s, sent_bytes = self._now_s(), self._uploader.uploaded_bytes
            has_tried = tried.wait(_POLL_S)
            self._store.group_commit.check_not_closed()
            if self.replaced or self._task is None or self._task.join(0):
                return "" if self._safe >= wanted else self._last_error() or "the backup has ended"
            if has_tried:
                is_complete = self._has_uploaded(wanted)
                lacks_copy = not is_complete and not self._is_job_running()
                why = self._errors["upload"] or (self._errors["job"] if lacks_copy else "")
                if why or is_complete:
                    return why
                self._env.wait(_POLL_S)
        return _TOO_SLOW

    def begin_close(self, *, has_timeout: bool = True) -> bool:
        """Begin the work of close() without waiting for it; return whether that work is done.

        With `has_timeout`, an unavailable bucket is retried. The caller must then call close() with
        a timeout, which ends the retries.
        """
        self._has_timeout = has_timeout
        if not self._closing.is_set():
            self._wanted = self._store.committed
            self._closing.set()
        # A replica has nothing to upload, so its stop need not wait for a request in flight.
        is_watching = self._round_began_s < math.inf and self._standing() is Standing.REPLICA
        return is_watching or self._task is None or self._task.join(0)

    def close(self, timeout_s: float | None = None) -> str:
        """Upload the rest, check the archive, finish a copy, and stop; give up after the timeout.

        Returns "" if the archive can restore all that was committed when closing began. Otherwise
        it logs the reason, and returns it.
        """
        atexit.unregister(self.close)
        # The store counts as closed in a forked child too, which has no backup threads to stop.
        if self._store.closed is not None:
            return ""
        self.begin_close(has_timeout=timeout_s is not None)
        self._is_given_up = self._task is not None and not self._task.join(timeout_s)
        if self._safe >= self._wanted or self._refusal is not None or not self._is_responsible():
            return ""
        why = self._last_error()
        if self._is_given_up:
            why = f"{_TOO_SLOW}: {why}" if why else _TOO_SLOW
        why = why or "only a leader can upload them, and this node is none"
        text = lack_text(self._url, why)
        _logger.error("%s", text)
        return text

    def close_with_store(self) -> str:
        """Wait for the writes in flight, and then close(). The store must refuse new writes."""
        store = self._store
        if store.closed is None:
            # Ignore a failure of the store, because the waiting writers get that error themselves.
            with suppress(StoreFailed):
                store.wait(store.last)
            if self._task is not None and self._task.join(0) and store.committed > self._wanted:
                # Our exit handler has stopped the thread, and another exit handler has written
                # since. So upload those writes in this thread.
                self._wanted = store.committed
                self._finish()
        return self.close()

    def figures(self) -> BackupStats:
        """Return the statistics; see server/node/maintenance/backups.py."""
        uploader, end = self._uploader, self._uploader.end
        took_s = self._now_s() - self._round_began_s
        late = f"it is late: {self._url} has not taken the newest writes for {took_s:.0f} s"
        error = self._last_error()
        return {
            "every_s": self._every_s,
            "running": self._is_job_running(),
            "count": uploader.segments,
            "failures": self._failures,
            "last_ms": uploader.complete_ms,
            "last_sequence": 0 if end is None else end.mark.sequence,
            "last_error": error or (late if took_s > _LATE_S else ""),
            "url": self._url,
            "replaced": bool(self.replaced),
            "uploaded_bytes": uploader.uploaded_bytes,
            "upload_s": self._upload_s,
        }

    def _last_error(self) -> str:
        return self.replaced or next(filter(None, self._errors.values()), self._uploader.damage)

    def _is_leading(self) -> bool:
        return self._store.closed is None and self._standing() is Standing.LEADS

    def _is_responsible(self) -> bool:
        """Whether the store may have writes that no other store will upload."""
        standing = self._standing()
        is_empty = standing is not Standing.LEADS and not self._store.committed
        return not (standing is Standing.REPLICA or is_empty)

    # -- the thread that uploads the log -----------------------------------------------------------

    def _run(self) -> None:
        due_s, role, served = self._now_s(), None, 0
        copy: NewCopy | None = None
        try:
            while not self._closing.is_set() and self._store.closed is None:
                before, role = role, (self._store.epoch if self._is_leading() else 0)
                if role != before:
                    due_s, self.replaced, self._safe = self._now_s(), "", -1
                if copy is not self._new_copy and (copy := self._new_copy) is not None:
                    # Run a round now, because a new copy cannot be restored until it is listed.
                    due_s = self._now_s()
                if not role:
                    # Hold the log again, because a full sync from the leader may have replaced it.
                    self._uploader.hold_log()
                elif (urgent := self._urgent) != served and urgent <= self._store.committed:
                    due_s, served = self._now_s(), urgent
                if requests := [self._requests.popleft() for _ in range(len(self._requests))]:
                    due_s = self._now_s()
                    self._uploader.check_soon()
                    if not self._uploader.is_restorable:
                        # Retry a failed copy at once, because its cause may be gone.
                        self._job_due_s = due_s
                if self._now_s() >= due_s:
                    self._round_began_s = self._now_s()
                    due_s = max(due_s + self._round(bool(role)), self._now_s())
                    self._round_began_s = math.inf
                    self._has_tried.set()
                for request in requests:
                    request.set()
                self._closing.wait(min(due_s - self._now_s(), _POLL_S))
            if self._refusal is None and self._store.closed is None and self._is_responsible():
                self._finish()
                while self._may_finish_later():
                    self._env.wait(_POLL_S)
                    self._finish()
        except BaseException as error:
            self._errors["upload"] = f"the backup's thread has ended: {error!r}"
            self._failures += 1
            raise
        finally:
            self._has_tried.set()
            if self._store.closed is None:
                self._uploader.close()
            else:
                # Remove the exit handler, which would keep the closed store in memory.
                atexit.unregister(self.close)

    def _round(self, is_leading: bool) -> float:
        """Do what is due; return the seconds from this round's start to the next one's."""
        if not is_leading:
            self._new_copy, self._errors["job"] = None, ""
            return _WATCH_S if self._attempt("watch", self._watch) else _RETRY_S
        self._errors["watch"] = ""
        if self.replaced or self._attempt("upload", self._upload):
            self._start_job()
            return self._every_s
        return min(self._every_s, _RETRY_S)

    def _watch(self) -> None:
        before = self._uploader.end
        self._uploader.watch()
        # If the archive has grown, another node is uploading, so clear this node's upload error.
        if self._uploader.end != before:
            self._succeeded("upload")

    def _upload(self) -> None:
        uploader, new, started_s = self._uploader, self._new_copy, self._now_s()
        segments, damage = uploader.segments, uploader.damage
        # After a copy, upload a segment even without writes. Otherwise the series could end before
        # the time of its copy.
        uploader.upload(even_if_idle=new is not None, watches=self._is_home)
        if uploader.segments != segments:
            self._upload_s = self._now_s() - started_s
        if uploader.damage and not damage:
            self._failures += 1
        if not self._has_stated_retention:
            # Record the retention now, because the process may exit before its first upkeep. If
            # recording fails, that upkeep tries again and reports the error.
            self._has_stated_retention = True
            with suppress(OSError):
                self._upkeep.record_retention()
        if new is not None and uploader.list_copy(new):
            self._new_copy = None
            # list_copy() has asked for a check of the archive, which this upload() makes.
            uploader.upload()

    def _finish(self) -> None:
        """Upload the remaining log, and wait for the thread that makes copies.

        Without that wait, a short-lived program would never finish a copy.
        """
        self._was_unavailable = False
        if not self._is_leading():
            self._attempt("watch", self._upload_for_leader)
            return
        if not self.replaced and self._attempt("upload", self._upload_rest):
            self._start_job()
        if self._job is not None:
            self._job.join()
        is_unfinished = self._new_copy is not None or self._safe < 0
        if is_unfinished and not self.replaced and not self._errors["upload"]:
            self._attempt("upload", self._upload_last_copy)
        if not self._last_error():
            self._attempt("upload", self._uploader.note_stop)

    def _may_finish_later(self) -> bool:
        """Whether the archive lacks writes only because of an outage, and the close may retry."""
        has_time = self._has_timeout and not self._is_given_up and self._store.closed is None
        return has_time and self._was_unavailable and self._safe < self._wanted

    def _upload_rest(self) -> None:
        self._uploader.check_soon()
        self._upload()
        self._note_safe()

    def _upload_last_copy(self) -> None:
        self._safe = -1
        self._upload()
        self._uploader.complete(lambda *_: self._check_going_on())
        self._note_safe()

    def _upload_for_leader(self) -> None:
        self._uploader.complete_for_leader(may_upload=self._standing() is Standing.FOLLOWS)
        self._note_safe()

    def _note_safe(self) -> None:
        end = self._uploader.end
        self._safe = end.mark.sequence if end and self._uploader.is_restorable else -1

    def _attempt(self, kind: str, work: Callable[[], None]) -> bool:
        """Run `work`, and record how it went; return whether it succeeded."""
        try:
            with nullcontext() if kind == "watch" else self._upkeep.making_room(self._store):
                work()
        except Exception as error:
            # Record every error, because a background thread has no caller to report it.
            self._store.damage.note(error)
            if self._store.closed is None and not self._is_given_up:
                self._failed(kind, error)
            return False
        self._succeeded(kind)
        return True

    def _succeeded(self, kind: str) -> None:
        had_failed, self._errors[kind] = self._errors[kind], ""
        if had_failed:
            # Check the archive, because the bucket may have lost objects during its outage.
            self._uploader.check_soon()
            if not self._last_error():
                _logger.info("the backup to %s works again", self._url)

    def _failed(self, kind: str, error: Exception) -> None:
        text = str(error) or type(error).__name__
        self._was_unavailable = isinstance(error, BucketUnavailable)
        is_mistake = isinstance(error, InvalidArgument | UnsupportedFormat)
        is_replaced = isinstance(error, Replaced)
        is_first = self._must_upload and not self._has_tried.is_set()
        if is_first and is_mistake and (not is_replaced or isinstance(error, OtherStore)):
            self._refusal = error
        elif is_first and is_replaced and self._must_be_current:
            directory = self._store.directory
            self._refusal = InvalidArgument(
                f"{directory} is outdated: {text}. To get the bucket's data, move {directory} "
                "away. To use that directory's data, leave out restore_from and backup_to"
            )
        elif is_replaced:
            self.replaced = text
            # The writer that has taken over has restored all of this store's uploaded batches.
            if not isinstance(error, OtherStore):
                self._safe = self._uploader.confirmed
            _logger.error("backups have stopped: %s", text)
            self._on_replaced(text)
        else:
            if not self._errors[kind]:
                _logger.error("a backup failed, and is retried: %s", text)
            self._errors[kind] = text
        self._failures += 1

    # -- the thread for copies and upkeep ----------------------------------------------------------

    def _is_job_running(self) -> bool:
        return self._job is not None and not self._job.join(0)

    def _start_job(self) -> None:
        end, is_running = self._uploader.end, self._is_job_running()
        if end is None or self.replaced or is_running or self._now_s() < self._job_due_s:
            return
        if self._new_copy is None and self._uploader.needs_copy():
            work = self._copy
        elif self._upkeep.is_due(end):
            work = self._upkeep.run
        else:
            return

        def run() -> None:
            if not self._attempt("job", lambda: work(end)):
                self._job_due_s = self._now_s() + _RETRY_JOB_S

        try:
            self._job = self._env.start("marram-backup-copy", run)
        except RuntimeError as error:
            # No thread could be started. The next round tries again.
            self._failed("job", error)

    def _copy(self, end: End) -> None:
        def on_part(done: int, total: int) -> None:
            self._check_going_on()
            self._copied_s = self._now_s()

        self._new_copy = self._uploader.upload_copy(end, on_part)

    def _check_going_on(self) -> None:
        if self._is_given_up or self.replaced or self._store.closed is not None:
            raise Interrupted("the backup was stopped")

    def _now_s(self) -> float:
        return self._env.monotonic_ns() / 1e9

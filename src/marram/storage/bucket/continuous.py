"""ContinuousBackup: uploads a store's log at an interval, in the background, until it is closed.

One thread uploads the segments. A second one runs now and then, for a copy or for upkeep, so that
neither delays the next segment. Writers never wait for either: while the bucket fails or hangs, the
log waits on disk, and the failure is logged and shown in figures().

A store that does not lead, such as a follower in a cluster, uploads nothing. It only watches where
the archive ends, to keep the log from there on.

Not here: what is uploaded, and by which of two writers (uploader.py).
Threading: start(), close() and figures() from any thread. The second thread hands its outcome over
in single assignments.
"""

from __future__ import annotations

import atexit
import logging
import threading
from collections.abc import Callable
from typing import Any, Final

from marram.errors import Interrupted, InvalidArgument, UnsupportedFormat
from marram.foundation.env.api import Task
from marram.storage.bucket.archive import Archive
from marram.storage.bucket.segment import End
from marram.storage.bucket.upkeep import Upkeep
from marram.storage.bucket.uploader import NewCopy, OtherStore, Replaced, Uploader
from marram.storage.store.store import Store

_logger = logging.getLogger("marram.backup")

START_WAIT_S: Final = 5.0
_EXIT_WAIT_S: Final = 30.0
_POLL_S: Final = 0.1  # how soon a change of role is noticed
_WATCH_S: Final = 30.0
_RETRY_S: Final = 10.0
_RETRY_JOB_S: Final = 60.0  # each attempt at a copy makes a checkpoint


class ContinuousBackup:
    """The backup of one open store.

    replaced: why another writer has the archive now; "" if none has. It is reset when the store
    stops leading, or begins a later epoch.
    """

    def __init__(
        self,
        store: Store,
        archive: Archive,
        every_s: float,
        keep_s: int,
        is_leading: Callable[[], bool] = lambda: True,
        on_replaced: Callable[[str], None] = lambda why: None,
    ) -> None:
        """is_leading: see Uploader. on_replaced: called in a background thread."""
        self.replaced = ""
        self._store = store
        self._env = store.env
        self._url = archive.url
        self._every_s = every_s
        self._is_leading = is_leading
        self._on_replaced = on_replaced
        self._uploader = Uploader(store, archive, is_leading)
        self._upkeep = Upkeep(archive, keep_s, self._check_going_on)
        self._closing = threading.Event()
        self._is_given_up = False
        self._has_tried = threading.Event()
        self._refusal: Exception | None = None  # a mistake that the first attempt has found
        self._task: Task | None = None
        self._job: Task | None = None
        self._job_due_s = 0.0
        self._new_copy: NewCopy | None = None
        self._errors = {"upload": "", "job": ""}
        self._failures = 0
        self._upload_s = 0.0

    def start(self) -> None:
        """Start uploading, and wait up to START_WAIT_S for the first attempt.

        Raises InvalidArgument or UnsupportedFormat if that shows a mistake which will not pass,
        such as a wrong key file. A bucket that does not answer is no such mistake.
        """
        self._task = self._env.start("marram-backup", self._run)
        atexit.register(self.close, _EXIT_WAIT_S)  # for a program that does not close its store
        self._has_tried.wait(START_WAIT_S)
        if self._refusal is not None:
            self.close()
            raise self._refusal

    def close(self, timeout_s: float | None = None) -> bool:
        """Upload the rest, finish a copy that has begun, and stop; give up after the timeout.

        Returns False, and logs why, if the archive lacks writes that this store had to upload.
        """
        atexit.unregister(self.close)
        if self._store.closed is not None:  # as in a forked child, which has none of the threads
            return True
        committed = self._store.committed
        self._closing.set()
        self._is_given_up = self._task is not None and not self._task.join(timeout_s)
        figures = self.figures()
        has_all = figures["last_ms"] and figures["last_sequence"] >= committed and not self.replaced
        if has_all or self._refusal is not None or not self._is_leading():
            return True
        why = "the upload did not finish in time" if self._is_given_up else figures["last_error"]
        _logger.error("%s may lack the newest writes (%s): keep the directory", self._url, why)
        return False

    def figures(self) -> dict[str, Any]:
        """Return the statistics; see server/node/backups.py."""
        uploader, job, end = self._uploader, self._job, self._uploader.end
        return {
            "every_s": self._every_s,
            "running": job is not None and not job.join(0),
            "count": uploader.segments,
            "failures": self._failures,
            "last_ms": uploader.complete_ms,
            "last_sequence": 0 if end is None else end.mark.sequence,
            "last_error": self.replaced or self._errors["upload"] or self._errors["job"],
            "url": self._url,
            "replaced": bool(self.replaced),
            "uploaded_bytes": uploader.uploaded_bytes,
            "upload_s": self._upload_s,
        }

    # -- the thread that uploads the log -----------------------------------------------------------

    def _run(self) -> None:
        due_s, role = self._now_s(), None
        try:
            while not self._closing.is_set() and self._store.closed is None:
                before, role = role, (self._store.epoch if self._is_leading() else 0)
                if role != before:
                    due_s, self.replaced = self._now_s(), ""
                if self._now_s() >= due_s:
                    due_s = max(due_s + self._round(bool(role)), self._now_s())
                    self._has_tried.set()
                self._closing.wait(min(due_s - self._now_s(), _POLL_S))
            if self._refusal is None and self._store.closed is None and self._is_leading():
                self._finish()
        finally:
            self._has_tried.set()
            if self._store.closed is None:
                self._uploader.close()

    def _round(self, is_leading: bool) -> float:
        """Do what is due; return the seconds from this round's start to the next one's."""
        if not is_leading:
            self._new_copy, self._errors["job"] = None, ""
            return _WATCH_S if self._attempt("upload", self._uploader.watch) else _RETRY_S
        if self.replaced or self._attempt("upload", self._upload):
            self._start_job()
            return self._every_s
        return min(self._every_s, _RETRY_S)

    def _upload(self) -> None:
        uploader, new, started_s = self._uploader, self._new_copy, self._now_s()
        segments = uploader.segments
        uploader.upload(even_if_idle=new is not None)  # a series must not end before its copy
        if uploader.segments != segments:
            self._upload_s = self._now_s() - started_s
        if new is not None and uploader.list_copy(new):
            self._new_copy = None

    def _finish(self) -> None:
        """Upload the rest; then wait for the job, so that short runs get their copies too."""
        if not self.replaced and self._attempt("upload", self._upload):
            self._start_job()
        if self._job is not None:
            self._job.join()
        if self._new_copy is not None and not self.replaced:
            self._attempt("upload", self._upload)

    def _attempt(self, kind: str, work: Callable[[], None]) -> bool:
        """Run `work`, and record how it went; return whether it succeeded."""
        try:
            work()
        except Exception as error:  # nothing above this thread would report it
            if self._store.closed is None and not self._is_given_up:
                self._failed(kind, error)
            return False
        if self._errors[kind]:
            _logger.info("the backup to %s works again", self._url)
        self._errors[kind] = ""
        return True

    def _failed(self, kind: str, error: Exception) -> None:
        text = str(error) or type(error).__name__
        is_mistake = isinstance(error, InvalidArgument | UnsupportedFormat)
        is_replaced = isinstance(error, Replaced)
        is_first = not self._has_tried.is_set()
        if is_first and is_mistake and (not is_replaced or isinstance(error, OtherStore)):
            self._refusal = error
        elif is_replaced:
            self.replaced = text
            _logger.error("backups have stopped: %s", text)
            self._on_replaced(text)
        else:
            if not self._errors[kind]:
                _logger.error("a backup failed, and is retried: %s", text)
            self._errors[kind] = text
        self._failures += 1

    # -- the thread for copies and upkeep ----------------------------------------------------------

    def _start_job(self) -> None:
        end, is_running = self._uploader.end, self._job is not None and not self._job.join(0)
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

        self._job = self._env.start("marram-backup-copy", run)

    def _copy(self, end: End) -> None:
        self._new_copy = self._uploader.upload_copy(end, lambda *_: self._check_going_on())

    def _check_going_on(self) -> None:
        if self._is_given_up or self.replaced or self._store.closed is not None:
            raise Interrupted("the backup was stopped")

    def _now_s(self) -> float:
        return self._env.monotonic_ns() / 1e9

"""Where a shared directory's store is, seen from one process: here, or at a background owner.

Whichever process has the store listens on owner.sock. So a process that finds no listener is alone,
and opens the store itself (local_host.py); all others are clients. The same rule brings the store
back: a background owner exits when one process is left, and that process's next call finds no
listener.

Rule moved-changes-nothing: a call that finds that the store has moved raises Moved before it has
changed anything. So the handle can repeat the call at the new owner, even if it is an increment.

Each move pauses all calls, and a cron job that connects every minute should not cause two moves
each time. So a hand-over asks the new owner to stay for twice the time since the previous
hand-over.

All handles of a process on one directory share one store, which is closed with the last handle.
open() resolves symbolic links once, so that a changed link cannot lead a handle to a second store.

With `backup_to`, a process never opens the store itself, because only a server uploads for a shared
directory (backup_plans.py).

Not here: the methods of the handles (handle.py, aio.py).
Threading: any thread. After fork() the child is a visitor like any other process.
"""

from __future__ import annotations

import atexit
import logging
import os
import socket
import sys
import threading
from collections.abc import Callable, Collection
from contextlib import ExitStack, suppress
from functools import partial
from queue import Empty, SimpleQueue
from typing import TYPE_CHECKING, Any, Final, TypeVar
from weakref import WeakKeyDictionary, WeakSet, WeakValueDictionary, ref

from marram.api.embedded.db import open_db
from marram.api.embedded.preloading import load_for_buckets, load_for_store
from marram.errors import (
    BackupFailed,
    Closed,
    Error,
    InvalidArgument,
    Locked,
    Moved,
    Unsupported,
)
from marram.foundation.env import posix_env
from marram.foundation.env.forks import in_child, keep_from_children, notice_fork
from marram.foundation.env.green import is_patched
from marram.foundation.env.layout import OWNER_BACKUP, OWNER_LOG, OWNER_SOCKET, VERSION
from marram.foundation.env.lock import is_shared
from marram.foundation.env.paths import resolved
from marram.foundation.env.presence import Presence
from marram.foundation.env.processes import is_log_held
from marram.foundation.env.resource import Resource
from marram.foundation.native.stack import check_stack
from marram.foundation.options import Options, options_from
from marram.shared.backup_plans import BACKUP, BACKUP_ERROR, agree, asked_plan, plan_in
from marram.shared.connect import (
    ALONE,
    HAND_BACK_S,
    PROGRAMS,
    SHARING_LIBRARY,
    OwnerConnector,
    holder_of,
    prepare_to_share,
)
from marram.shared.local_host import LocalHost
from marram.shared.preloading import load_client
from marram.shared.terms import DEFAULT_TERMS
from marram.shared.uploads import NOT_UPLOADED, upload_at_owner
from marram.shared.waits import LINGER_S
from marram.storage.bucket.plan import BackupPlan, lack_text
from marram.storage.store.store import Store
from marram.version import __version__

if TYPE_CHECKING:
    from marram.api.embedded.bucket import Source

T = TypeVar("T")

_logger = logging.getLogger("marram.backup")

# If hand-overs are at least this far apart, their pauses are tolerable, and the store is handed
# back without extra delay.
_RARE_S: Final = 600.0
# A handle with `backup_to` checks this often that the process which has the store uploads.
_UPLOADS_CHECK_S: Final = 1.0


class _Directory:
    """The state that all of this process's handles on one directory share."""

    def __init__(self, path: str) -> None:
        # This lock is held while the store is looked for, opened or closed.
        self.lock = threading.RLock()
        self.host: LocalHost | None = None  # this process's current or most recent LocalHost
        # This set has a Sharing for each open() that is not closed yet.
        self.sharings: WeakSet[Sharing] = WeakSet()
        # This shared file lock tells other processes that this one has open handles. It is not held
        # while this process owns the store.
        self.presence = Presence(f"{path}/{OWNER_LOG}")
        self.opened_ns = 0  # when this process last opened the store
        self._handed_over_ns: int | None = None

    def hand_back_s(self) -> float:
        """Record a hand-over; return how long the new owner must wait before handing back."""
        last_ns, self._handed_over_ns = self._handed_over_ns, posix_env().monotonic_ns()
        since_s = _RARE_S if last_ns is None else (self._handed_over_ns - last_ns) / 1e9
        return HAND_BACK_S if since_s >= _RARE_S else max(HAND_BACK_S, 2 * since_s)

    def is_used(self) -> bool:
        """Whether a handle is left that was neither closed nor garbage collected."""
        return bool(self.sharings)

    def plan(self) -> BackupPlan | None:
        """Return the plan of a handle that has `backup_to`, if there is one. Needs the lock."""
        return next((each.plan for each in self.sharings if each.plan is not None), None)

    def close_if_unused(self) -> None:
        """Close the store, unless a remaining handle can use it. The caller holds `lock`."""
        host = self.host
        try:
            if not self.is_used():
                if host is not None:
                    host.close()
            elif host is not None and all(each.refuses(host.options) for each in self.sharings):
                # The store's terms are too weak for all remaining handles. Release it, so that
                # their next call reopens it with their own options.
                host.give_up()
        finally:
            if not self.is_used():
                self.presence.end()


_directories: WeakValueDictionary[str, _Directory] = WeakValueDictionary()  # by real path


class Sharing(OwnerConnector, Resource):
    """The state of one open() of a shared directory. Its handles use it to locate the store.

    It is also the connector of the handles' client. connect() raises Moved if the store is in this
    process.

    path: the directory as given to open(). `name` is the same with symbolic links resolved.
    plan: the backup plan from this open()'s `backup_to`. The inherited attribute `backup` may come
        from another open() in this process.
    restore_from, may_create: the arguments of open() that say what to do if the store is missing.
    """

    library = SHARING_LIBRARY
    least_terms = DEFAULT_TERMS
    restore_from: Source | None = None
    may_create = True

    def __init__(
        self,
        directory: str,
        options: dict[str, Any],
        linger_s: float,
        near_bytes: int,
        plan: BackupPlan | None = None,
    ) -> None:
        """Nothing is opened before find()."""
        notice_fork()
        self.path, directory = directory, resolved(directory)
        load_for_store(directory, options.get("engine"))
        if plan is not None:
            # An unpickled handle may have to restore the store.
            load_for_buckets()
            # Import the client now, because close() needs it to ask for the final upload.
            load_client()
        OwnerConnector.__init__(self, directory, options, linger_s, near_bytes)
        Resource.__init__(self, posix_env())
        self.plan = plan
        self._asking = Presence(f"{directory}/{OWNER_BACKUP}")
        # This is the last process that asked for backups through this object.
        self._asking_pid = 0
        self._parts: WeakKeyDictionary[Any, Callable[[Any], None]] = WeakKeyDictionary()
        self.limits: Options = options_from(options)
        self._was_client = False
        self._directory = _directories.setdefault(directory, _Directory(directory))
        # This is the last LocalHost whose options have passed check_options().
        self._checked: ref[LocalHost] | None = None
        self.presence = self._directory.presence
        with self._directory.lock:
            self._directory.sharings.add(self)

    def ask_for_backups(self, wanted: BackupPlan, given: Collection[str]) -> None:
        """Agree on a backup plan with the other handles. Call this before find().

        Raises the errors of agree(), and InvalidArgument if a server owns the store, and does not
        upload it.
        """
        with self.locked():
            # owner.lock may be left from an owner that has exited. Use its plan only if some
            # process has the store open.
            holder = holder_of(self.name)
            info = self._owner_info() if holder else {}
            running = plan_in(info)
            if holder and running is None and PROGRAMS in info and is_shared(holder.owner_address):
                raise InvalidArgument(
                    f"`marram serve` has {self.name} open without --backup-to, so nothing would be "
                    f"uploaded to {wanted.url}: restart that server with that option, or stop it"
                )
            self.plan = agree(self.name, wanted, given, running)
            self._keep_asking()

    def find(self) -> None:
        """Open the store, or wait until its owner answers. Raises what marram.open() does.

        Raises InvalidArgument if an option that was given differs from the store's, or if the
        store's terms are weaker than this handle accepts.
        """
        try:
            self.connect().close()
        except Moved:
            self._adopt(self._owner_info())
        else:
            self.adopt_options()
            load_client()
        # Import the engine, which is known only now if another process has just created the store.
        # A thread that renews a lease may later open the store here, and must not import.
        load_for_store(self.name, self.options.get("engine"))
        self.limits = options_from(self.options)

    def store(self) -> Store | None:
        """Return the store if this process owns it, or else None.

        Raises Closed, and the errors of check_options().
        """
        self.check_not_closing()
        return self._store_here()

    def _store_here(self) -> Store | None:
        notice_fork()
        host = self._directory.host
        if host is None or (store := host.store) is None:
            return None
        if self._checked is None or self._checked() is not host:
            if self.plan is not None:
                # Returning None leads to _reach(), which moves the store to an owner that uploads.
                return None
            self.check_options(host.options)
            self._checked = ref(host)
        return store

    @property
    def is_alone(self) -> bool:
        """Whether this process has the store."""
        host = self._directory.host
        return host is not None and host.store is not None

    def check_moved(self, error: Closed, used: Store | None) -> None:
        """Raise `error`, unless it came from a move of the store, so that the call can be retried.

        used: the local store that the call ran on; None if it ran at a background owner.
        """
        present = self.store()
        if not isinstance(error, Moved) and (used is None or used is present):
            raise error

    def call_owner(self) -> None:
        """Move the store to a background owner and wait for that, for calls that need a server."""
        self._visitor().connect().close()

    def _visitor(self) -> OwnerConnector:
        """Return a connector that reaches a background owner, as another process's would."""
        connector = OwnerConnector(self.name, self.options, self.linger_s, 0)
        connector.backup, connector._version = self.backup, self._version
        return connector

    # -- closing (rule close-is-a-state) ---------------------------------------------------------

    def on_close(self, part: T, end: Callable[[T], None]) -> None:
        """Have end(part) called when close() begins, unless `part` was garbage collected.

        `end` must not block.
        """
        self._parts[part] = end
        if self.is_closing:
            end(part)

    def _refuse_calls(self) -> None:
        """End the watches, connections and write locks that belong to this open().

        Closing the store would end them, but the store may stay open for another open().
        """
        notice_fork()
        for reference in self._parts.keyrefs():
            if (part := reference()) is not None:
                self._parts[part](part)
        if (host := self._directory.host) is not None:
            host.write_lock.revoke(self)

    def _close_at_exit(self) -> None:
        if (host := self._directory.host) is not None and host.store is not None:
            host.store._close_at_exit()

    def _run_shielded(self, job: Callable[[], None]) -> None:
        # Run the job on this thread if it already holds the directory's lock, as when a signal
        # handler interrupts _reach(). Another thread would deadlock on that lock.
        if self._directory.lock._is_owned():  # type: ignore[attr-defined]
            job()
        else:
            super()._run_shielded(job)

    def _release(self) -> None:
        """Sync, finish the uploads, and close the store if no other open() uses it."""
        # The callbacks run in reverse order, and each runs even if another has raised.
        with ExitStack() as steps:
            steps.callback(self._leave)
            # `_agreed` is None if open() has failed.
            if self._agreed is None:
                return
            steps.callback(self._finish_uploads)
            if self._agreed.get("durability") != "sync":
                self._sync()

    def _sync(self) -> None:
        """Sync this handle's writes, because the store may stay open for other handles."""
        host = self._directory.host
        if host is not None and (store := host.store) is not None:
            # A store that moves meanwhile is synced by its hand-over.
            with suppress(Closed):
                if store.failure is None:
                    store.sync()
        # An owner that has exited cleanly has synced, and has removed its socket.
        elif (
            self._was_client
            and os.path.lexists(f"{self.name}/{OWNER_SOCKET}")
            and ALONE not in self._owner_info()
        ):
            from marram.api.client.pooled import PooledDB
            from marram.api.client.target import Target

            with PooledDB.at(Target(self.name, connector=self._visitor()), None, 1) as owner:
                owner.sync()

    def _leave(self) -> None:
        directory = self._directory
        with directory.lock:
            directory.sharings.discard(self)
            self._asking.end()
            directory.close_if_unused()
            if not directory.is_used():
                self.end_unused_owner()

    def _finish_uploads(self) -> None:
        """Return once the bucket of `backup_to` has all writes so far, or raise BackupFailed."""
        plan = self.plan
        # Skip the upload if this process only inherited or unpickled the handle.
        if plan is None or self._asking_pid != posix_env().pid():
            return
        from marram.api.client.pooled import PooledDB
        from marram.api.client.target import Target

        try:
            # Use a new connection, because close() has already shut down those of the handles.
            with PooledDB.at(Target(self.name, connector=self), None, 1) as owner:
                why = owner._send(upload_at_owner(plan))
        except (Error, OSError) as error:
            why = str(error)
        if why:
            text = lack_text(plan.url, why)
            _logger.error("%s", text)
            raise BackupFailed(text)

    def _is_in_background(self) -> bool:
        """See OwnerConnector. Also detect an owner that this process has only just launched.

        owner.lock then still names this process, but the new owner already holds owner.log.
        """
        if self._owner_info().get(ALONE) == posix_env().pid():
            return is_log_held(f"{self.name}/{OWNER_LOG}")
        return super()._is_in_background()

    def local_stats(self, store: Store) -> dict[str, Any]:
        """Return the local store's statistics, plus the sections that a background owner adds."""
        return {
            **store.stats(),
            "server": {
                "marram_version": __version__,
                "uptime_s": (posix_env().monotonic_ns() - self._directory.opened_ns) // 10**9,
                "clients": len(self._directory.sharings),
            },
            "replication": {
                "role": "master",
                "connected_slaves": 0,
                "epoch": store.epoch,
                "own_address": "",
                "history_mark": "{}-{}-{:08x}".format(*store.history.newest()),
                "deposed_by_epoch": 0,
                "min_acks": 0,
                "awaited_replicas": 0,
                "min_acks_good_replicas": 0,
                "full_syncs_given": 0,
                "writes_refused": "",
                "reads_refused": "",
            },
        }

    def __reduce__(self) -> Any:
        arguments = self.name, self.options, self.linger_s, self.near_bytes, self.plan
        kept = ("_given", "_agreed", "path", "restore_from", "may_create", "least_terms")
        return Sharing, arguments, {name: getattr(self, name) for name in kept}

    # -- as a connector --------------------------------------------------------------------------

    def connect(self) -> socket.socket:
        """See OwnerConnector. Also log an error if the owner does not upload to our `backup_to`."""
        found = super().connect()
        if self.plan is not None:
            self._keep_asking()
            info = self._owner_info()
            has_plan = not info or self.plan.has_archive_of(plan_in(info))
            if why := info.get(BACKUP_ERROR) if has_plan else NOT_UPLOADED:
                _logger.error("uploads to %s pause: %s", self.plan.url, why)
        return found

    def _keep_asking(self) -> None:
        """Take the shared lock on owner.backup, which signals that this process wants backups.

        An inherited or unpickled handle must take that lock again in its new process.
        """
        if self.plan is not None:
            is_first, self._asking_pid = self._asking_pid != posix_env().pid(), posix_env().pid()
            # This fails if the directory was removed, which the next call reports.
            with suppress(OSError):
                self._asking.show()
            if is_first and _host_suits_threads():
                closes: SimpleQueue[None] = SimpleQueue()
                self.on_close(closes, lambda queue: queue.put(None))
                # Without this thread, uploads resume at the handle's next call.
                with suppress(RuntimeError):
                    posix_env().start("marram-uploads", partial(_keep_uploading, ref(self), closes))

    def resume_uploads(self) -> None:
        """Move the store to an owner that uploads, if a process without `backup_to` has it."""
        # The lock keeps close() from ending this handle's presence before connect() shows it.
        with self._directory.lock:
            is_open = self._agreed is not None and not self.is_closing
            if is_open and BACKUP not in self._owner_info() and self._is_outdated():
                self.connect().close()

    def _reach(self) -> socket.socket:
        notice_fork()
        directory = self._directory
        with directory.lock:
            # Raise Closed if close() has already finished. A store opened now would never be
            # closed.
            if self not in directory.sharings:
                self.check_not_closing()
            self.backup = self.plan or directory.plan()
            if directory.host is not None:
                directory.host.check()
                if self.plan is not None:
                    directory.host.give_up()
            if self._store_here() is not None:
                raise Moved("the store is in this process")
            # Keep the socket from forked children right away, because the wait for its first reply
            # may be long.
            found = keep_from_children(super()._reach())
            self._was_client = True
            # An owner hands the store back only to a client with this name.
            self.library = SHARING_LIBRARY if self._can_host() else OwnerConnector.library
            return found

    def _start(self, options: dict[str, Any]) -> None:
        """Open the store here and raise Moved; or start a background owner, if that is better."""
        self._prepare(options)
        if self.backup is not None:
            return super()._start(options)
        # A leftover socket means that the owner was killed. Its other clients will reconnect, so
        # opening the store here would lead to a hand-over, and to a second recovery.
        was_killed = self._was_client and os.path.exists(f"{self.name}/{OWNER_SOCKET}")
        if was_killed or not self._can_host():
            with suppress(Unsupported):
                return super()._start(options)
        try:
            self._open_here(options)
        except Locked:
            # The directory is locked by an unreachable owner, or by a process that does not share
            # it. Start a background owner: it waits for an unreachable owner to exit, and otherwise
            # reports Locked.
            return super()._start(options)
        raise Moved("the store is in this process")

    def _prepare(self, options: dict[str, Any]) -> None:
        """Restore or create the directory as open() did, in case it was emptied or replaced."""
        check_stack(2)
        if self.restore_from is not None and not os.path.exists(f"{self.name}/{VERSION}"):
            from marram.api.embedded.bucket import restore_if_missing

            engine = options.get("engine")
            restore_if_missing(self.name, posix_env(), self.restore_from, self.plan, engine)
        prepare_to_share(self.name, Options(create=self.may_create))
        if self.plan is not None and asked_plan(self.name) is None:
            agree(self.name, self.plan, (), None)

    def _can_host(self) -> bool:
        return self.backup is None and _host_suits_threads()

    def _open_here(self, options: dict[str, Any]) -> None:
        listener = None
        # Go on without a socket if none can be created, because a single process needs none. Test
        # suites that forbid sockets raise RuntimeError.
        with suppress(Unsupported, RuntimeError):
            # Listen before opening the store, so that other processes wait in the socket's backlog
            # during recovery.
            listener = self._listen()
        try:
            store = open_db(self.name, **options).store
            try:
                directory = self._directory
                directory.presence.end()
                directory.opened_ns = posix_env().monotonic_ns()
                directory.host = LocalHost(store, listener, self.linger_s, directory)
            except BaseException:
                store.close()
                raise
        except BaseException:
            if listener is not None:
                with listener, suppress(OSError):
                    posix_env().remove(f"{self.name}/{OWNER_SOCKET}")
            raise


def _keep_uploading(reference: ref[Sharing], closes: SimpleQueue[None]) -> None:
    """Run a thread that resumes the uploads for an idle handle, until that is closed or dropped.

    The thread ends at an error, because each further attempt could move the store again.
    """
    while (sharing := reference()) is not None and not sharing.is_closing:
        try:
            sharing.resume_uploads()
        except (Error, OSError) as error:
            _logger.error("uploads of %s pause until the next call: %s", sharing.name, error)
            return
        del sharing
        with suppress(Empty):
            closes.get(timeout=_UPLOADS_CHECK_S)


def _host_suits_threads() -> bool:
    """Whether background threads work in this process, which owning the store requires.

    They do not in two kinds of master process. uWSGI's master forks without holding the GIL; if
    another thread holds the GIL at that moment, the worker hangs. gunicorn's master never yields,
    so under gevent the greenlet that would hand the store over never runs.
    """
    worker_id = getattr(sys.modules.get("uwsgi"), "worker_id", None)
    if worker_id is not None and worker_id() == 0:
        return False
    return not (is_patched() and "gunicorn.arbiter" in sys.modules)


def _forget_in_child() -> None:
    """Reset the state in a forked child, which does not own the parent's stores.

    The locks are replaced, because a thread of the parent may have held them at the fork.
    """
    for directory in list(_directories.values()):
        directory.lock, directory.host = threading.RLock(), None
        for sharing in directory.sharings:
            sharing._was_client = False


def _at_exit() -> None:
    notice_fork()
    for path, directory in list(_directories.items()):
        if directory.host is not None:
            directory.host.at_exit()
        # The owner may be killed with this process's container, so let it upload the rest first.
        # A failure is logged.
        for sharing in list(directory.sharings):
            if not sharing.is_closing:
                with suppress(BackupFailed):
                    sharing._finish_uploads()
        # This process's container may stop when the process exits, killing a background owner in
        # it. So stop such an owner cleanly first (containers.py).
        if directory.presence.is_shown:
            directory.presence.end()
            OwnerConnector(path, {}, LINGER_S, 0).end_unused_owner()


in_child(_forget_in_child)
atexit.register(_at_exit)

"""Refuses to begin a store that would take the place of a lost one, but lack its data.

Rule backups-witness: an empty directory cannot know its past. If the place for its backups already
has some, the disk was probably lost or is not mounted. A new store would report every key as
missing, and accept writes beside the backups that have the real data. A store that is restored from
another URL would even supersede those backups.

A bucket or a folder that fails or hangs may have such backups too. So no store begins until that
place has answered. A start waits for it, because a new bucket may come up together with its server.
It does not wait for a directory that is missing, which is more likely mistyped or not created.

Not here: which servers found a store (server/empty_start.py), and which programs
(api/embedded/bucket.py).
Threading: any thread. Only restore_at_start() changes a file or an object.
"""

from __future__ import annotations

import logging
import shlex
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from marram.errors import Corruption, Error, InvalidArgument, UnsupportedFormat
from marram.foundation.env.api import Env, Task
from marram.foundation.env.layout import VERSION
from marram.storage.bucket.archive import Archive
from marram.storage.bucket.choice import chain_in, series_in
from marram.storage.bucket.folder import archive_in
from marram.storage.bucket.objects import BucketUnavailable
from marram.storage.bucket.restore import NoBackups, Purpose, restore_if_empty
from marram.storage.bucket.segment import claim_of
from marram.storage.store.backup_end import is_scheduled
from marram.storage.store.store import Store
from marram.storage.tools.folder import archives_in, names_in, stores_in

_logger = logging.getLogger("marram.backup")

ANSWER_WAIT_S: Final = 45.0
"""How long a start waits for an answer. A program waits longer for a shared directory's owner."""
_RETRY_S: Final = 0.5
_SILENT_NS: Final = 5 * 10**9


class Names(NamedTuple):
    """How the caller spells its options, for messages."""

    backup_to: str
    restore_from: str


OF_SERVER: Final = Names("--backup-to", "--restore-from")
OF_PROGRAM: Final = Names("backup_to", "restore_from")


class Question:
    """A question to a place of backups. It is asked in another thread, and again after a failure.

    Threading: one thread at a time. Nothing is asked before the first call.
    """

    def __init__(self, env: Env, place: str, option: str, ask: Callable[[], bool]) -> None:
        """option: the one that has named `place`."""
        self._env = env
        self._place = place
        self._option = option
        self._ask = ask
        self._task: Task | None = None
        self._retry_at_ns = 0
        # The task sets these two fields.
        self._answer: bool | None = None
        self._failure: Error | OSError | None = None

    def poll(self, wait_s: float = 0) -> bool:
        """Return the answer. Raises BucketUnavailable if there is none yet."""
        env = self._env
        is_idle = self._task is None or self._task.join(0)
        if is_idle and self._answer is None and env.monotonic_ns() >= self._retry_at_ns:
            self._retry_at_ns = env.monotonic_ns() + int(_RETRY_S * 1e9)
            try:
                self._task = env.start("marram-backup", self._run)
            except RuntimeError as error:
                self._failure = OSError(error)
        if self._task is not None:
            self._task.join(wait_s)
        if self._answer is None:
            raise BucketUnavailable(
                f"cannot tell whether {self._place} has the backups of a lost store: "
                f"{self._failure or 'it has not answered yet'}"
            )
        return self._answer

    def wait(self) -> bool:
        """Return the answer. Raises BucketUnavailable if none comes within ANSWER_WAIT_S; Error."""
        env, has_warned = self._env, False
        began_ns = env.monotonic_ns()
        while True:
            try:
                return self.poll(_RETRY_S)
            except BucketUnavailable as error:
                # Waiting does not cure marram's own refusals, such as Forked.
                if isinstance(self._failure, Error):
                    raise self._failure from None
                waited_ns = env.monotonic_ns() - began_ns
                if waited_ns >= ANSWER_WAIT_S * 1e9 or isinstance(self._failure, FileNotFoundError):
                    raise BucketUnavailable(
                        f"{error}. Start again once it can be read. To begin a new store before "
                        f"that, start once without {self._option}"
                    ) from None
                if not has_warned and (self._failure or waited_ns >= _SILENT_NS):
                    has_warned = True
                    _logger.warning("%s. The start waits for up to %g s", error, ANSWER_WAIT_S)
            env.wait(_RETRY_S)

    def _run(self) -> None:
        try:
            self._answer = self._ask()
        except (Error, OSError) as error:
            self._failure = error


def has_backups(archive: Archive, option: str) -> Question:
    """Return the question whether an archive has any store's backups."""
    return Question(archive.bucket.env, archive.url, option, partial(_is_used, archive))


def has_periodic_backups(env: Env, root: str) -> Question:
    """Return the question whether a folder has any store's periodic backups."""

    def look() -> bool:
        earlier = [f"{root}/{name}" for name in names_in(env, root) if is_scheduled(name)]
        if any(env.exists(f"{path}/{VERSION}") for path in earlier):
            return True
        return any(_is_used(archive_in(env, path)) for path in archives_in(env, root))

    return Question(env, root, "--backup-every", look)


def is_ahead(archive: Archive, sequence: int) -> Question:
    """Return the question whether an archive reaches beyond a sequence number."""

    def look() -> bool:
        return (end := archive.end()) is not None and end.mark.sequence > sequence

    return Question(archive.bucket.env, archive.url, OF_SERVER.backup_to, look)


def restore_at_start(
    source: Archive,
    target: Archive | None,
    directory: str,
    purpose: Purpose,
    engine: str | None,
    names: Names,
) -> None:
    """Restore from `source` unless the directory has a store. That store backs up to `target`.

    Raises InvalidArgument if `target` has backups that `source` lacks, and NoBackups if `source`
    has none and is not `target`. Also raises what Question.wait() and restore() raise.
    """
    is_home = target is not None and target.url == source.url
    if (
        target is not None
        and not is_home
        and not source.bucket.env.exists(f"{directory}/{VERSION}")
        and has_backups(target, names.backup_to).wait()
        and not _has_all_of(source, target)
    ):
        raise InvalidArgument(why_superseded(source.url, target.url, names))
    try:
        restore_if_empty(source, directory, purpose, engine, may_begin_empty=is_home)
    except NoBackups:
        raise NoBackups(why_not_restored(source.url, names)) from None


def check_has_no_successor(home: Archive, directory: str) -> None:
    """Raise InvalidArgument if an empty server would take its bucket from a promoted one.

    Once their directories are empty, a former primary differs from its successor only by host name
    and path. Any other server may take over after the successor's clean stop, or by the operator.
    """
    env = home.bucket.env
    if env.exists(f"{directory}/{VERSION}"):
        return
    # The restore reports damage, and names the point that it can give.
    with suppress(Corruption, UnsupportedFormat):
        if (end := home.end()) and end.claim not in (b"", claim_of(env.hostname(), directory)):
            raise InvalidArgument(
                f"{directory} has no data, and a restore would take {home.url} from a server that "
                "was promoted, and may still run. To follow that server, add --replica-of "
                "HOST:FRAMEPORT. To replace it, stop it first. If it is lost, start once with "
                "--replica-of none"
            )


def check_may_add(store: Store, root: str) -> None:
    """Raise InvalidArgument if a folder's periodic backups are all of other stores.

    A program without backups may have begun this store in the place of a lost one.
    """
    env = store.env
    ids = {each.store_id for path in archives_in(env, root) for each in series_in(env, path)}
    if store.store_id not in ids:
        ids |= {each.store_id for each in stores_in(env, root)[0] if is_scheduled(each.name)}
    if ids and store.store_id not in ids:
        raise InvalidArgument(
            f"{root} has the backups of another store than {store.directory}. If that store was "
            f"lost, run `marram restore {shlex.quote(root)}` with an empty --dir. To back up this "
            "new store, name another folder"
        )


def why_lost(directory: str, place: str, option: str) -> str:
    """Return the refusal for a directory without data. option: the one that has named `place`."""
    return (
        f"{directory} has no data, but {place} has the backups of another store. If that store was "
        f"here, mount its disk, or run `marram restore {shlex.quote(place)} --dir "
        f"{shlex.quote(directory)}`. To begin a new store, give it another {option}"
    )


def why_superseded(source: str, target: str, names: Names) -> str:
    """Return the refusal for a restore from `source` that lacks some backups of `target`."""
    return (
        f"{target} has backups that {source} lacks, and a store restored from there would "
        f"supersede them. To go on with those backups, give {names.restore_from} the URL of "
        f"{names.backup_to}. To go on with {source}, name another {names.backup_to}, or first run "
        f"`marram restore` and leave out {names.restore_from}"
    )


def why_not_restored(source: str, names: Names) -> str:
    """Return the refusal for a URL without backups, to which the store would not upload either."""
    return (
        f"{source} has no backups: check that URL. To begin a new store, leave out "
        f"{names.restore_from}, or give {names.backup_to} the same URL"
    )


def _is_used(archive: Archive) -> bool:
    # An interrupted first upload may have left only the empty copy of a new store.
    return any(not copy.is_initial for copy in archive.copies()) or archive.listing(0).last > 0


def _has_all_of(source: Archive, target: Archive) -> bool:
    """Whether the log of `source` is known to pass through the newest state of `target`."""
    with suppress(Corruption, UnsupportedFormat):
        end, own = target.end(), source.end()
        if end is not None and own is not None and end.store_id == own.store_id:
            return chain_in(source, source.copies(), end.mark.sequence) == end.mark.chain
    return False

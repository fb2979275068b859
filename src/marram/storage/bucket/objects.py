"""Objects: the four operations that backups need of an object store, also for a plain directory.

Names are relative to the URL, and have one folder at most: "log/000000000017".

* An object appears whole or not at all, and is durable when create() returns.
* Any operation may raise OSError. After a failed create(), the object may or may not exist.
* A bucket or a directory that does not exist is an error, and never looks empty.

Not here: cloud storage (cloud.py), and what the objects contain (bucket.py).
Threading: any thread, and several at once.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, Protocol
from urllib.parse import unquote, urlsplit

from marram.errors import InvalidArgument
from marram.foundation.env import layout
from marram.foundation.env.api import Env, LockedDirectory
from marram.foundation.env.installation import install_command
from marram.foundation.env.paths import absolute, directory_path, is_url
from marram.storage.store.disk.reserve import NO_SPACE
from marram.storage.tools.backup import check_room, make_folder

CLOUDS: Final = ("s3", "gs", "az")
PROBE: Final = "probe"
"""A directory with this file is an archive (archive.py)."""
_LOCK_TRIES: Final = 3000
_LOCK_PAUSE_S: Final = 0.005


class BucketUnavailable(OSError):
    """A request has failed for a reason that may pass, such as a reset or a busy bucket."""


class Objects(Protocol):
    """The objects below one URL."""

    url: str

    def create(self, name: str, data: bytes) -> bool:
        """Create an object unless the name is taken; return whether it was free."""
        ...

    def read(self, name: str) -> bytes | None:
        """Return an object's bytes; None if there is none."""
        ...

    def sizes(self, folder: str, after: str = "") -> dict[str, int]:
        """Return the size of each object in a folder whose name sorts after `after`, by name."""
        ...

    def delete(self, names: Sequence[str]) -> None:
        """Delete objects, and ignore those that are missing."""
        ...


def locate(url: str) -> str:
    """Return a cloud's URL without a final slash, or a directory's absolute path.

    Raises InvalidArgument if `url` is neither such a URL nor a path.
    """
    if "://" not in url and url and "\0" not in url:
        return directory_path(url)
    scheme, _, rest = url.partition("://")
    bucket = rest.partition("/")[0]
    # A secret key may contain a slash, so after "KEY:" search the whole URL for the "@".
    has_keys = "@" in (rest if ":" in bucket else bucket)
    if has_keys or "?" in rest or "#" in rest:
        raise InvalidArgument(
            "a backup's URL must not contain access keys or options: set them in the environment, "
            "as in AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_ENDPOINT_URL"
        )
    if scheme == "file" and rest.startswith("/") and "\0" not in unquote(rest):
        return absolute(_without_root_of_drive(unquote(urlsplit(url).path)))
    is_plain = rest.isprintable() and not {"", ".", ".."} & set(rest.rstrip("/").split("/"))
    if scheme not in CLOUDS or not is_plain:
        raise InvalidArgument(
            f"{url[:200]!r} is not a valid URL for backups: write s3://BUCKET/PATH, "
            "gs://BUCKET/PATH, az://CONTAINER/PATH or file:///DIRECTORY"
        )
    return url.rstrip("/")


def _without_root_of_drive(path: str) -> str:
    """Drop the slash before a drive: on Windows, "/C:/backups" in a URL means "C:/backups"."""
    return path[1:] if os.path.splitdrive(path[1:])[0] else path


def check_apart(place: str, directory: str, name: str) -> None:
    """Raise InvalidArgument if `place`, a result of locate(), and `directory` overlap.

    This follows symbolic links, so it hangs if one of the mounts does.
    """
    if not is_url(place) and _overlap(os.path.realpath(place), os.path.realpath(directory)):
        raise InvalidArgument(f"backups to {place} would share a folder with {name}: name another")


def check_names_apart(place: str, directory: str, name: str) -> None:
    """Like check_apart(), but only if the names overlap, so a hanging mount cannot delay a start.

    The uploader's thread finds out whether a symbolic link makes the store and `place` overlap.
    """
    if not is_url(place) and _overlap(place, directory):
        check_apart(place, directory, name)


def _overlap(*paths: str) -> bool:
    outer, inner = sorted(os.path.normcase(os.path.join(os.path.abspath(it), "")) for it in paths)
    return inner.startswith(outer)


def missing_package(what: str, error: ImportError) -> InvalidArgument:
    """Return the error for a package of the extra `s3` that is not installed."""
    return InvalidArgument(f"{what} needs the package {error.name}: {install_command('s3')}")


class DirectoryObjects:
    """Keeps objects as files. A hard link makes create() atomic, or else a rename under a lock.

    A crash may leave a temporary file, named like its object plus a suffix. That file is listed
    like an object, so pruning deletes it together with its neighbours.
    """

    def __init__(self, env: Env, path: str) -> None:
        self.url = path
        self._env = env

    def create(self, name: str, data: bytes) -> bool:
        """See Objects. The root is never created: its file system may not be mounted."""
        env, path = self._env, f"{self.url}/{name}"
        folder, new = path.rpartition("/")[0], f"{path}.{env.random_bytes(8).hex()}"
        if not env.exists(folder):
            self._check_root()
            make_folder(env, folder, self.url)
        check_room(env, folder, len(data))
        try:
            layout.write_new(env, new, lambda _: data)
            self._put_in_place(new, path)
        except FileExistsError:
            return False
        finally:
            with suppress(OSError):
                env.remove(new)
            # Sync even if the name was taken, because the other writer may not have synced it yet.
            env.sync_dir(folder)
        return True

    def read(self, name: str) -> bytes | None:
        """See Objects."""
        try:
            file = self._env.open(f"{self.url}/{name}")
        except FileNotFoundError:
            self._check_root()
            return None
        try:
            return file.read(file.size(), 0)
        finally:
            file.close()

    def sizes(self, folder: str, after: str = "") -> dict[str, int]:
        """See Objects."""
        self._check_root()
        env, path, found = self._env, f"{self.url}/{folder}", {}
        for name in env.list_dir(path) if env.exists(path) else []:
            if name > after:
                # Skip a file that was deleted meanwhile, and any folder, such as the index of a
                # NAS.
                with suppress(FileNotFoundError, IsADirectoryError):
                    found[name] = layout.size_of(env, f"{path}/{name}")
        return found

    def delete(self, names: Sequence[str]) -> None:
        """See Objects."""
        for name in names:
            with suppress(FileNotFoundError):
                self._env.remove(f"{self.url}/{name}")
        for folder in {f"{self.url}/{name}".rpartition("/")[0] for name in names}:
            self._env.sync_dir(folder)

    def _put_in_place(self, new: str, path: str) -> None:
        """Give a file the name `path`. Raises FileExistsError if that name is taken."""
        env = self._env
        try:
            env.link(new, path)
        except OSError as error:
            if isinstance(error, FileExistsError) or error.errno in (*NO_SPACE, errno.EIO):
                raise
            # File systems without hard links, such as exFAT, report that with various errors.
            lock = self._lock()
            try:
                if env.exists(path):
                    raise FileExistsError(errno.EEXIST, "the object exists", path) from None
                env.rename(new, path)
            finally:
                lock.release()

    def _lock(self) -> LockedDirectory:
        """Lock the root. Another writer holds that lock only for one rename."""
        for _ in range(_LOCK_TRIES):
            with suppress(BlockingIOError):
                return self._env.lock(f"{self.url}/{layout.LOCK}")
            self._env.wait(_LOCK_PAUSE_S)
        raise BucketUnavailable(f"another writer keeps {self.url} locked")

    def _check_root(self) -> None:
        if not self._env.exists(self.url):
            why = "the directory of the backups does not exist: mount or create it"
            raise FileNotFoundError(errno.ENOENT, why, self.url)

"""BackupPlan: where a program's store is backed up, and how. It can be passed to another process.

A plan has no secret. The process that carries it out reads the key file itself, and takes the
credentials from its own environment.

Not here: the arguments that it is made from (api/embedded/bucket.py).
Threading: immutable.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from marram.errors import InvalidArgument
from marram.foundation.env.api import Env

if TYPE_CHECKING:
    from marram.storage.bucket.archive import Archive

# A program sends BACKUP with these arguments to the process that uploads a shared store
# (shared/uploads.py).
ASK_FIGURES: Final = b".figures"
ASK_UPLOAD: Final = b".upload"


class BackupPlan(NamedTuple):
    """The checked arguments of a continuous backup.

    key_file: an absolute path. key_id: as in the objects' envelopes. Both are "" for no key.
    log_bytes: the replica_log_bytes that keep the log while no process uploads it.
    is_home: the store is restored from this URL too, so it refuses writes once it is replaced.
    """

    url: str
    key_file: str
    key_id: str
    every_s: float
    keep_s: int
    log_bytes: int
    is_home: bool

    def open_archive(self, env: Env) -> Archive:
        """Return the archive, without making a request.

        Raises Forked; InvalidArgument if this process lacks the package, the keys or the key file.
        """
        from marram.storage.bucket.archive import Archive  # a store without backups never loads it

        archive = Archive.open(env, self.url, self.key_file)
        if archive.bucket.key_id != self.key_id:
            raise InvalidArgument(
                f"{self.key_file} has changed since the store was opened: put the previous key back"
            )
        return archive

    def has_archive_of(self, other: BackupPlan | None) -> bool:
        """Whether both have the same URL and the same key."""
        return other is not None and (self.url, self.key_id) == (other.url, other.key_id)


def lack_text(url: str, why: str) -> str:
    """Return the message of BackupFailed."""
    return f"{url} may lack the newest writes ({why}): keep the directory"

"""BackupPlan: where a program's store is backed up, and how. It can be passed to another process.

A plan contains no secret. The process that uploads reads the key file itself, and takes the
credentials from its own environment.

Not here: the arguments that a plan is made from (api/embedded/bucket.py).
Threading: immutable.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from marram.errors import InvalidArgument
from marram.foundation.env.api import Env

if TYPE_CHECKING:
    from marram.storage.bucket.archive import Archive

HOLDER: Final = "backup"
"""The name under which a store keeps the log for a backup that is not running (History.hold)."""

# A program sends BACKUP with these arguments to the process that uploads a shared store
# (shared/uploads.py).
ASK_FIGURES: Final = b".figures"
ASK_UPLOAD: Final = b".upload"


class BackupPlan(NamedTuple):
    """The checked arguments of a continuous backup.

    `key_file` is the absolute path of the encryption key, and `key_id` is that key's id in the
    objects' envelopes. Both are "" without encryption.

    `keep_s` is 0 for the archive's recorded retention. Release 0.10 then deletes nothing.

    `log_bytes` is the value for the option replica_log_bytes, which keeps the log on disk while no
    process uploads it.

    `is_home` is true if `restore_from` names this URL too. Such a store refuses writes once another
    writer has taken over the archive.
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
        """Whether both plans have the same URL and the same key."""
        return other is not None and (self.url, self.key_id) == (other.url, other.key_id)


def lack_text(url: str, why: str) -> str:
    """Return the message of BackupFailed."""
    return f"{url} may lack the newest writes ({why}): keep the directory"

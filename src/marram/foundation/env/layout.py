"""The file names in a store's directory, and the atomic switch from one generation to the next.

    LOCK           which process owns the directory (lock.py)
    version        the active generation, in decimal
    newVersion     written and synced first, then renamed over version
    checkpoint.N   the state that generation N starts from (engines/sstable)
    newLogfile     a new log that replaces the end of the old one (replica/rollback.py)
    logfile.N      the log after checkpoint.N (storage/log); older ones are kept for replicas
    tables/N.sst   sorted tables of the lsm engine (engines/sstable)
    tables/N.blob  its large values (engines/lsm/files/blob.py)
    role           the upstream that this replica follows, if any (server/replication/record.py)
    overridden     a --replica-of that a change of role outranks (server/replication/role_option.py)
    written        marks a replica's log that may end in its own writes (own_writes.py)
    refused        marks a replica whose primary has lost writes (server/replication/kept_writes.py)
    uncommitted    marks a replica whose newest batches may await other replicas (kept_writes.py)
    followed       the address that this replica has followed (server/replication/kept_writes.py)
    witnesses      a primary's replicas, and which contradict it (server/replication/witnesses.py)
    predecessor    the primary that a failover must depose (server/replication/predecessor.py)
    expected       marks a server that a shard contradicts (server/replication/expected.py)
    member         this node's identity in its shard, and its vote (server/replication/record.py)
    upgrade/       an earlier release's files, converted to the current formats (earlier/upgrade.py)
    copying        marks an unfinished copy, which is not a store yet (store/directory.py)
    reserve        holds disk space for the steps that free space (store/disk/reserve.py)
    clock          how far the store's clock is ahead of the wall clock, ms; 0 if missing (clock.py)
    compression    how new checkpoints and tables are compressed (storage/store/compression.py)
    flushed        the old logs that close() has flushed (store.flushed_logs.py)
    watched        marks an lsm store in which a watch may resume (storage/store/watches.py)
    backup.end     in a backup: where the original's history ends (storage/store/backup_end.py)
    backup.places  the folders that the store is backed up to (storage/store/backup_places.py)
    diverged-E-F-T.log  batches F to T of epoch E that the primary lacks (store/replica/diverged.py)
    owner.sock, owner.lock, owner.log  files of the process that shares the store (marram/shared)
    owner.backup   where the processes that share the store back it up (shared/backup_plans.py)
    owner.watch.X  how far an open watch of such a process has read the log (watch_files.py)
    owner.touches  counters that show other processes when a key has changed (key_versions.py)

After a crash at any point, `version` contains either the old number or the new one, complete.
No file is removed while the durable `version` still needs it.

Not here: the contents of the files.
Threading: the callers serialize; open, checkpoint and close never overlap.
"""

from __future__ import annotations

from collections.abc import Callable

from marram.errors import Corruption
from marram.foundation.env.api import Env, File, FileSource
from marram.foundation.knobs import knob

LOCK = "LOCK"
VERSION = "version"
NEW_VERSION = "newVersion"
NEW_LOG = "newLogfile"
ROLE = "role"
NEW_ROLE = "newRole"
OVERRIDDEN = "overridden"
WRITTEN = "written"
REFUSED = "refused"
FOLLOWED = "followed"
UNCOMMITTED = "uncommitted"
WITNESSES = "witnesses"
NEW_WITNESSES = "newWitnesses"
PREDECESSOR = "predecessor"
NEW_PREDECESSOR = "newPredecessor"
EXPECTED = "expected"
NEW_EXPECTED = "newExpected"
MEMBER = "member"
NEW_MEMBER = "newMember"
CLOCK = "clock"
NEW_CLOCK = "newClock"
COMPRESSION = "compression"
NEW_COMPRESSION = "newCompression"
FLUSHED = "flushed"
NEW_FLUSHED = "newFlushed"
WATCHED = "watched"
BACKUP_END = "backup.end"
NEW_BACKUP_END = "newBackupEnd"
BACKUP_PLACES = "backup.places"
NEW_BACKUP_PLACES = "newBackupPlaces"
TABLES = "tables"
UPGRADE = "upgrade"
COPYING = "copying"
RESERVE = "reserve"
OWNER_SOCKET = "owner.sock"
OWNER_LOCK = "owner.lock"
OWNER_LOG = "owner.log"
OWNER_TOUCHES = "owner.touches"
OWNER_BACKUP = "owner.backup"
OWNER_WATCH = "owner.watch."
"""The prefix of the names of watch files (watch_files.py)."""
LOST_FOUND = "lost+found"
"""A new file system has this in its root, and that root may be a store's directory."""
KEPT = frozenset((LOST_FOUND, ".gitkeep", ".keep", ".gitignore", "CACHEDIR.TAG"))
"""Names that marram never removes. Projects and tools mark a directory with these files."""
LEFT_BY_SYSTEM = KEPT | {".DS_Store"}
"""A directory that has only these names counts as empty. macOS's Finder creates .DS_Store."""

_NAMES = frozenset(
    {
        LOCK,
        VERSION,
        NEW_VERSION,
        NEW_LOG,
        TABLES,
        ROLE,
        NEW_ROLE,
        OVERRIDDEN,
        WRITTEN,
        REFUSED,
        FOLLOWED,
        UNCOMMITTED,
        WITNESSES,
        NEW_WITNESSES,
        PREDECESSOR,
        NEW_PREDECESSOR,
        EXPECTED,
        NEW_EXPECTED,
        MEMBER,
        NEW_MEMBER,
        CLOCK,
        NEW_CLOCK,
        COMPRESSION,
        NEW_COMPRESSION,
        FLUSHED,
        NEW_FLUSHED,
        WATCHED,
        BACKUP_END,
        NEW_BACKUP_END,
        BACKUP_PLACES,
        NEW_BACKUP_PLACES,
        COPYING,
        UPGRADE,
        RESERVE,
    }
)
_MAGICS = (b"marramLG", b"marramMF", b"marramST", b"marramBL")  # of logs, manifests, tables, blobs
_COPY_SIZE = knob("env.layout.copy_size", 1024 * 1024)


def _decimal(text: str, digits: int = 18) -> int | None:
    """The number that `text` spells, without a sign or leading zeros; else None."""
    is_number = 0 < len(text) <= digits and text.isascii() and text.isdigit()
    return int(text) if is_number and (text[0] != "0" or text == "0") else None


def _generation(name: str) -> int | None:
    """The number in the name of a checkpoint or a log; None for any other name."""
    kind, _, number = name.partition(".")
    return _decimal(number) if kind in ("checkpoint", "logfile") else None


def checkpoint_path(directory: str, generation: int) -> str:
    """The path of checkpoint.N."""
    return f"{directory}/checkpoint.{generation}"


def log_path(directory: str, number: int) -> str:
    """The path of logfile.N."""
    return f"{directory}/logfile.{number}"


def tables_path(directory: str) -> str:
    """The folder of the sorted tables."""
    return f"{directory}/{TABLES}"


def table_path(directory: str, number: int) -> str:
    """The path of table N."""
    return f"{directory}/{TABLES}/{number}.sst"


def table_number(name: str) -> int | None:
    """The number in a table's file name; None if the name is not a table's."""
    return _decimal(name[:-4]) if name.endswith(".sst") else None


def blob_path(directory: str, number: int) -> str:
    """The path of blob N."""
    return f"{directory}/{TABLES}/{number}.blob"


def blob_number(name: str) -> int | None:
    """The number in a blob's file name; None if the name is not a blob's."""
    return _decimal(name[:-5]) if name.endswith(".blob") else None


def diverged_path(directory: str, epoch: int, first: int, last: int) -> str:
    """The path for the diverged batches [first, last]; `epoch` is that of the last one."""
    return f"{directory}/diverged-{epoch}-{first}-{last}.log"


def diverged_epoch(path: str) -> int:
    """The epoch in a diverged_path()."""
    return int(path.rsplit("-", 3)[1])


def is_diverged(name: str) -> bool:
    """Whether a file of that name contains diverged batches. The store does not need it."""
    kind, *numbers = name.removesuffix(".log").split("-")
    is_named_so = kind == "diverged" and name.endswith(".log") and len(numbers) == 3
    return is_named_so and all(_decimal(number, 19) is not None for number in numbers)


def numbered(names: list[str]) -> dict[str, list[int]]:
    """The generation numbers in a listing: {"checkpoint": [...], "logfile": [...]}, ascending."""
    found: dict[str, list[int]] = {"checkpoint": [], "logfile": []}
    for name in names:
        number = _generation(name)
        if number is not None:
            found[name.partition(".")[0]].append(number)
    return {kind: sorted(numbers) for kind, numbers in found.items()}


def unfinished(names: list[str]) -> list[str]:
    """The names in a listing that a crash left half-finished. The next open removes them."""
    left = (NEW_VERSION, NEW_LOG, NEW_CLOCK, NEW_COMPRESSION, NEW_BACKUP_END, NEW_BACKUP_PLACES)
    return [name for name in names if name in (*left, NEW_FLUSHED, COPYING)]


def is_later(data: bytes) -> bool:
    """Whether a file that begins with `data` may be of a kind that only a later release knows.

    The caller checks the rest of the header: if that is intact, only the magic number is damaged.
    """
    magic = data[:8]
    return magic.startswith(b"marram") and magic not in _MAGICS and magic.isalnum()


def is_owners(name: str) -> bool:
    """Whether the file belongs to the process that shares the directory, even without a store."""
    names = (OWNER_SOCKET, OWNER_LOCK, OWNER_LOG, OWNER_TOUCHES, OWNER_BACKUP)
    return name in names or name.startswith(OWNER_WATCH)


def is_ours(name: str) -> bool:
    """Whether a file of that name belongs to a store."""
    return name in _NAMES or _generation(name) is not None or is_diverged(name)


def is_foreign(name: str) -> bool:
    """Whether the file is not marram's. No store may be created in a directory that has one."""
    return not (is_ours(name) or is_owners(name) or name in LEFT_BY_SYSTEM)


def read_version(env: Env, directory: str) -> int:
    """The active generation. Raises FileNotFoundError, Corruption."""
    generation = read_number(env, directory, VERSION)
    if generation < 0:
        raise Corruption(
            f"the generation must be 0 or more, not {generation}", f"{directory}/{VERSION}", 0
        )
    return generation


def write_version(env: Env, directory: str, generation: int) -> None:
    """Durably record the generation that switch_version() will activate.

    Everything that the generation needs must be durable already.
    Raises OSError; the old generation then stays active.
    """
    write_number(env, directory, NEW_VERSION, generation)


def switch_version(env: Env, directory: str) -> None:
    """Activate the generation given to write_version(), atomically and durably.

    Raises OSError; it is then unknown which generation would be active after a crash.
    """
    put_in_place(env, directory, NEW_VERSION, VERSION)


def read_number(env: Env, directory: str, name: str) -> int:
    """Read a file that contains only a number. Raises FileNotFoundError, Corruption."""
    path = f"{directory}/{name}"
    text = read_start(env, path)
    digits = text.decode("ascii", "replace").removesuffix("\n").removeprefix("-")
    if _decimal(digits) is None or not text.endswith(b"\n") or text == b"-0\n":
        raise Corruption(
            f"the file must contain a decimal number and a newline, not {text!r}", path, 0
        )
    return int(text)


def open_required(env: FileSource, path: str) -> File:
    """Open a file that the store must have, to read it. Raises Corruption if it is missing."""
    try:
        return env.open(path)
    except FileNotFoundError:
        raise Corruption("the file is missing", path) from None


def read_start(env: Env, path: str) -> bytes:
    """Read the first 32 bytes of a file, enough for one number or word. Raises OSError."""
    file = env.open(path)
    try:
        return file.read(32, 0)
    finally:
        file.close()


def size_of(env: Env, path: str) -> int:
    """How many bytes a file has. Raises OSError."""
    file = env.open(path)
    try:
        return file.size()
    finally:
        file.close()


def write_number(env: Env, directory: str, name: str, number: int) -> None:
    """Write a file that contains only a number, as write_new() does. Raises OSError."""
    write_new(env, f"{directory}/{name}", lambda file: b"%d\n" % number)


def write_new(env: Env, path: str, text: Callable[[File], bytes]) -> None:
    """Write a small file and sync it, but not its directory. Raises OSError.

    text: called with the new file; returns its contents.
    """
    # A crash before put_in_place() may have left this file.
    if env.exists(path):
        env.remove(path)
    file = env.open(path, write=True, create=True)
    try:
        file.write(text(file), 0)
        file.sync()
    finally:
        file.close()


def put_in_place(env: Env, directory: str, new_name: str, name: str) -> None:
    """Replace a file with a new one, atomically and durably. Raises OSError."""
    env.rename(f"{directory}/{new_name}", f"{directory}/{name}")
    # Without this sync, a crash could lose the rename but keep the removal of the old files.
    env.sync_dir(directory)


def copy_file(
    env: Env,
    source: str,
    target: str,
    stop: int | None = None,
    on_progress: Callable[[int], None] = lambda size: None,
) -> None:
    """Copy the first `stop` bytes of a file (None: all) to a new file. Raises OSError.

    The new file is synced, but its directory is not.
    on_progress: called with the size in bytes of each piece copied.
    """
    original = env.open(source)
    try:
        writer = env.open(target, write=True, create=True, exclusive=True)
        try:
            at, end = 0, original.size() if stop is None else stop
            while piece := original.read(min(_COPY_SIZE, end - at), at):
                writer.write(piece, at)
                at += len(piece)
                on_progress(len(piece))
            writer.sync()
        finally:
            writer.close()
    finally:
        original.close()


def remove_folder(env: Env, path: str) -> None:
    """Remove a folder of files. Raises OSError.

    Tables and blobs are removed first, so that another program's subfolder keeps none of them.
    """
    for name in sorted(env.list_dir(path), key=lambda name: not name.endswith((".sst", ".blob"))):
        env.remove(f"{path}/{name}")
    env.remove_dir(path)

"""The names in a store's directory, and the version switch.

Owns file names and the one atomic step that moves a store from a generation to the next; not what
the files hold.

    LOCK           who owns the directory (lock.py)
    version        the active generation, decimal
    newVersion     written and synced first, then renamed over version
    checkpoint.N   what generation N starts from (engines/sstable)
    newLogfile     one that takes the place of the end of a log (storage/store/rollback.py)
    logfile.N      the log after checkpoint.N (log); older ones are kept for replicas
    tables/N.sst   sorted tables of the lsm engine (engines/sstable)
    tables/N.blob  its large values (engines/lsm/blob.py)
    role           whom the store follows as a replica; none: nobody (server/cluster/record.py)
    member         who this is in an elected group, and its vote (server/cluster/record.py)
    upgrade/       the files of an earlier release in today's formats (store/upgrade.py)
    copying        a copy is being made here: no store yet (store/directory.py)
    clock          how far the store's clock is ahead of the wall clock, ms; none: 0 (clock.py)
    diverged-E-F-T.log  batches F to T of epoch E that the primary does not have (aside.py)
    owner.sock, owner.lock, owner.log  of the process that shares the directory (marram/shared)
    owner.touches  counters by which the others see that a key has changed (touches.py)

L1  after a crash at any call, `version` holds the old number or the new one, whole.
L2  nothing is removed that the durable `version` still needs.

Threading: callers serialize (open, checkpoint and close never overlap).
"""

from __future__ import annotations

import re
from collections.abc import Callable

from marram.errors import Corruption
from marram.foundation.env.api import Env, File

LOCK = "LOCK"
VERSION = "version"
NEW_VERSION = "newVersion"
NEW_LOG = "newLogfile"
ROLE = "role"
NEW_ROLE = "newRole"
MEMBER = "member"
NEW_MEMBER = "newMember"
CLOCK = "clock"
NEW_CLOCK = "newClock"
TABLES = "tables"
UPGRADE = "upgrade"
COPYING = "copying"
OWNER_SOCKET = "owner.sock"
OWNER_LOCK = "owner.lock"
OWNER_LOG = "owner.log"
OWNER_TOUCHES = "owner.touches"
LOST_FOUND = "lost+found"
"""What a new file system has in its root; that may be a store's directory."""

_NAMES = frozenset(
    {LOCK, VERSION, NEW_VERSION, NEW_LOG, TABLES, ROLE, NEW_ROLE, MEMBER, NEW_MEMBER, CLOCK,
     NEW_CLOCK, COPYING, UPGRADE}
)  # fmt: skip
_MAGICS = (b"marramLG", b"marramMF", b"marramST", b"marramBL")  # of logs, manifests, tables, blobs
_COPY_SIZE = 1024 * 1024
_NUMBERED = re.compile(r"(checkpoint|logfile)\.(0|[1-9][0-9]{0,17})\Z")
_TABLE = re.compile(r"(0|[1-9][0-9]{0,17})\.sst\Z")
_BLOB = re.compile(r"(0|[1-9][0-9]{0,17})\.blob\Z")
_DIVERGED = re.compile(r"diverged-[0-9]{1,19}-[0-9]{1,19}-[0-9]{1,19}\.log\Z")
_NUMBER = re.compile(rb"(0|-?[1-9][0-9]{0,17})\n\Z")


def checkpoint_path(directory: str, generation: int) -> str:
    """Where checkpoint.N is."""
    return f"{directory}/checkpoint.{generation}"


def log_path(directory: str, number: int) -> str:
    """Where logfile.N is."""
    return f"{directory}/logfile.{number}"


def tables_path(directory: str) -> str:
    """The folder of the sorted tables."""
    return f"{directory}/{TABLES}"


def table_path(directory: str, number: int) -> str:
    """Where table N is."""
    return f"{directory}/{TABLES}/{number}.sst"


def table_number(name: str) -> int | None:
    """The number of a table by its file name; None for a name that is no table's."""
    match = _TABLE.match(name)
    return int(match[1]) if match else None


def blob_path(directory: str, number: int) -> str:
    """Where blob N is."""
    return f"{directory}/{TABLES}/{number}.blob"


def blob_number(name: str) -> int | None:
    """The number of a blob by its file name; None for a name that is no blob's."""
    match = _BLOB.match(name)
    return int(match[1]) if match else None


def diverged_path(directory: str, epoch: int, first: int, last: int) -> str:
    """Where the batches [first, last] that were set aside are; epoch: of the last of them."""
    return f"{directory}/diverged-{epoch}-{first}-{last}.log"


def is_diverged(name: str) -> bool:
    """Whether a file of that name holds batches that were set aside. No store needs it."""
    return _DIVERGED.match(name) is not None


def numbered(names: list[str]) -> dict[str, list[int]]:
    """The generation numbers in a listing: {"checkpoint": [...], "logfile": [...]}, ascending."""
    found: dict[str, list[int]] = {"checkpoint": [], "logfile": []}
    for name in names:
        match = _NUMBERED.match(name)
        if match:
            found[match[1]].append(int(match[2]))
    return {kind: sorted(numbers) for kind, numbers in found.items()}


def unfinished(names: list[str]) -> list[str]:
    """What of a listing a crash left in the middle of a change; the next opening removes it."""
    return [name for name in names if name in (NEW_VERSION, NEW_LOG, NEW_CLOCK, COPYING)]


def is_later(data: bytes) -> bool:
    """Whether a file that begins so may be of a kind that only a later release of marram knows.

    Where the rest of a header is intact, it is a known kind, and its first bytes are damaged.
    """
    magic = data[:8]
    return magic.startswith(b"marram") and magic not in _MAGICS and magic.isalnum()


def is_owners(name: str) -> bool:
    """Whether it is a file of the process that shares the directory; there may be no store yet."""
    return name in (OWNER_SOCKET, OWNER_LOCK, OWNER_LOG, OWNER_TOUCHES)


def is_ours(name: str) -> bool:
    """Whether a file of that name belongs to a store."""
    return name in _NAMES or _NUMBERED.match(name) is not None or is_diverged(name)


def is_foreign(name: str) -> bool:
    """Whether a file of that name is somebody else's: no store may be made beside it."""
    return not (is_ours(name) or is_owners(name) or name == LOST_FOUND)


def read_version(env: Env, directory: str) -> int:
    """The active generation. Raises FileNotFoundError, Corruption."""
    generation = read_number(env, directory, VERSION)
    if generation < 0:
        raise Corruption(f"the generation is {generation}", f"{directory}/{VERSION}", 0)
    return generation


def write_version(env: Env, directory: str, generation: int) -> None:
    """Write down, durably, which generation switch_version() will make the active one.

    Everything the generation needs must be durable before. Raises OSError: the old one stays.
    """
    write_number(env, directory, NEW_VERSION, generation)


def switch_version(env: Env, directory: str) -> None:
    """Make the generation of write_version() the active one, atomically and durably (L1).

    Raises OSError: which of the two a crash would find is not known.
    """
    put_in_place(env, directory, NEW_VERSION, VERSION)


def read_number(env: Env, directory: str, name: str) -> int:
    """What a file says that holds nothing but a number. Raises FileNotFoundError, Corruption."""
    path = f"{directory}/{name}"
    file = env.open(path)
    try:
        text = file.read(32, 0)
    finally:
        file.close()
    match = _NUMBER.match(text)
    if match is None:
        raise Corruption(f"the number is {text!r}", path, 0)
    return int(match[1])


def size_of(env: Env, path: str) -> int:
    """How many bytes a file has. Raises OSError."""
    file = env.open(path)
    try:
        return file.size()
    finally:
        file.close()


def write_number(env: Env, directory: str, name: str, number: int) -> None:
    """Make a file that holds nothing but a number, durable but for its name. Raises OSError."""
    write_new(env, f"{directory}/{name}", lambda file: b"%d\n" % number)


def write_new(env: Env, path: str, text: Callable[[File], bytes]) -> None:
    """Make a small file, durable but for its name; text: gives what the file is to hold.

    Raises OSError.
    """
    if env.exists(path):  # left by a crash before put_in_place()
        env.remove(path)
    file = env.open(path, write=True, create=True)
    try:
        file.write(text(file), 0)
        file.sync()
    finally:
        file.close()


def put_in_place(env: Env, directory: str, new_name: str, name: str) -> None:
    """Have a new file take the place of an old one, atomically and durably. Raises OSError."""
    env.rename(f"{directory}/{new_name}", f"{directory}/{name}")
    # The directory too: a crash may otherwise lose the rename while what it replaced is removed.
    env.sync_dir(directory)


def copy_file(
    env: Env,
    source: str,
    target: str,
    stop: int | None = None,
    told: Callable[[int], None] = lambda size: None,
) -> None:
    """Copy [0, stop) of a file to a new one, durably but for its name; None: all of it.

    told: called with the size of each piece, bytes. Raises OSError.
    """
    reader = env.open(source)
    try:
        writer = env.open(target, write=True, create=True, exclusive=True)
        try:
            at, end = 0, reader.size() if stop is None else stop
            while piece := reader.read(min(_COPY_SIZE, end - at), at):
                writer.write(piece, at)
                at += len(piece)
                told(len(piece))
            writer.sync()
        finally:
            writer.close()
    finally:
        reader.close()


def remove_folder(env: Env, path: str) -> None:
    """Remove a folder of files. Raises OSError."""
    for name in env.list_dir(path):
        env.remove(f"{path}/{name}")
    env.remove_dir(path)

"""What a store's directory remembers of its server's role: the files `role` and `member`.

Owns the files: whom the store follows, and whether it was deposed; which member of an elected group
this is, and how it voted. Not what follows from it (role.py, membership.py). A store with neither
file is nobody's replica.

    role     {"upstream": "host:port", "deposed_by": 0}
    member   {"node": "<id>", "epoch": 7, "vote": "<id>", "file": 1234,
              "joined": true, "removed_by": ""}

upstream: "" for none. deposed_by: an epoch above the store's that somebody told it of, 0 for none:
it takes no writes until it is promoted anew. node: 32 hex digits, drawn at random. epoch, vote: the
newest epoch known here, and for whom this member voted in it. file: the number that the file system
gave the file, so that a copy of the directory is not taken for the member it was copied from.
joined: whether it was ever committed that this node is a member; the first releases did not write
that, but a node without an epoch was none. removed_by: the id of the shard that goes on without it,
"" for none (membership.py G5).

J1  writing either is atomic and durable: a crash leaves the old record or the new one.
J2  a file that cannot be read stops the start: guessing could make a second primary.

Threading: callers serialize.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import Any

from marram.errors import Corruption
from marram.foundation.env.api import Env, File
from marram.foundation.env.layout import MEMBER, NEW_MEMBER, NEW_ROLE, ROLE, put_in_place, write_new
from marram.foundation.values import value

_SIZE_MAX = 4096


@value
class Record:
    """A store's role; see above."""

    upstream: str = ""
    deposed_by: int = 0


@dataclass(frozen=True, slots=True)
class Ballot:
    """A member of an elected group; see above. node_id, vote: 16 bytes; no vote: b""."""

    node_id: bytes
    epoch: int = 0
    vote: bytes = b""
    has_joined: bool = False
    removed_by: bytes = b""


def why_removed(shard: bytes) -> str:
    """What a node says that was removed, and what to do. shard: the one that goes on without it."""
    return (
        f"this node was removed from its cluster: shard {shard.hex()[:8]} goes on without it. "
        "It keeps its data, and serves nothing. Delete the file `member` in its directory, then "
        "start it with --cluster HOST:PORT to join again as a new node, or with --cluster new to "
        "begin a cluster of its own with the data it has"
    )


def read_record(env: Env, directory: str) -> Record:
    """The record of a store; of one that has none, the empty one. Raises Corruption, OSError."""
    fields, _ = _read(env, f"{directory}/{ROLE}")
    if fields is None:
        return Record()
    upstream, deposed_by = fields.get("upstream"), fields.get("deposed_by")
    if not isinstance(upstream, str) or not isinstance(deposed_by, int):
        raise Corruption("this is no record of a role", f"{directory}/{ROLE}")
    return Record(upstream, deposed_by)


def write_record(env: Env, directory: str, record: Record) -> None:
    """Replace a store's record, durably (J1). Raises OSError."""
    if record != Record():
        fields = {"upstream": record.upstream, "deposed_by": record.deposed_by}
        write_new(env, f"{directory}/{NEW_ROLE}", lambda file: json.dumps(fields).encode())
        put_in_place(env, directory, NEW_ROLE, ROLE)
    elif env.exists(f"{directory}/{ROLE}"):
        env.remove(f"{directory}/{ROLE}")
        env.sync_dir(directory)


def read_ballot(env: Env, directory: str) -> Ballot | None:
    """Who this is in its group; None: nobody yet, or a copy of a member.

    Raises Corruption, OSError.
    """
    ballot, is_original = _read_member(env, directory)
    return ballot if is_original else None


def copied_from(env: Env, directory: str) -> bytes:
    """The node whose directory this is a copy of; b"" if it is none. Raises as read_ballot()."""
    ballot, is_original = _read_member(env, directory)
    return b"" if ballot is None or is_original else ballot.node_id


def _read_member(env: Env, directory: str) -> tuple[Ballot | None, bool]:
    """What the file says, and whether it was written here."""
    fields, identity = _read(env, f"{directory}/{MEMBER}")
    if fields is None:
        return None, False
    try:
        epoch = int(fields["epoch"])
        ballot = Ballot(
            bytes.fromhex(fields["node"]), epoch, bytes.fromhex(fields["vote"]),
            bool(fields.get("joined", epoch > 0)), bytes.fromhex(fields.get("removed_by", "")),
        )  # fmt: skip
        return ballot, fields["file"] == identity
    except (KeyError, TypeError, ValueError):
        raise Corruption("this is no record of a member", f"{directory}/{MEMBER}") from None


def write_ballot(env: Env, directory: str, ballot: Ballot) -> None:
    """Replace it, durably (J1). Raises OSError."""
    fields = {
        "node": ballot.node_id.hex(), "epoch": ballot.epoch, "vote": ballot.vote.hex(),
        "joined": ballot.has_joined, "removed_by": ballot.removed_by.hex(),
    }  # fmt: skip

    def text(file: File) -> bytes:
        return json.dumps({**fields, "file": file.identity()}).encode()

    write_new(env, f"{directory}/{NEW_MEMBER}", text)
    put_in_place(env, directory, NEW_MEMBER, MEMBER)


def _read(env: Env, path: str) -> tuple[dict[str, Any] | None, int]:
    """A file's fields and its identity; None where there is no file."""
    if not env.exists(path):
        return None, 0
    file = env.open(path)
    try:
        fields = json.loads(file.read(_SIZE_MAX, 0))
        if not isinstance(fields, dict):
            raise ValueError
        return fields, file.identity()
    except ValueError:
        raise Corruption("this is no record of a role", path) from None
    finally:
        file.close()

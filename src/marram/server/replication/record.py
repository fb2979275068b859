"""The files `role` and `member`, in which a server's role survives a restart.

A server whose directory has neither file is a primary.

`role` (Record) is for replication with manual failover:

    {"upstream": "host:port", "deposed_by": 0}

    upstream    the server that this one follows; "" for none
    deposed_by  an epoch above the store's that a replica reported; 0 for none. The server refuses
                writes until it is promoted again.

`member` (Ballot) is for a node of a cluster. It holds Raft's currentTerm and votedFor:

    {"node": "<id>", "epoch": 7, "vote": "<id>", "file": 1234, "joined": true, "removed_by": ""}

    node        32 hex digits, chosen at random
    epoch, vote the newest epoch known here, and the node that this one voted for in it
    file        the number that the file system gave this file, so that a copy of the directory is
                not mistaken for the member that it was copied from
    joined      whether it was ever committed that this node is a member. The first releases did
                not write this field; there, a node with an epoch counts as joined.
    removed_by  the id of the shard that removed this node, or "" (rule removed-node-stays-out)

Each file is replaced atomically and durably: a crash leaves the old content or the new. A file that
cannot be read stops the server from starting, because a guess could make a second primary.

Not here: what the server does about them (by_operator.py, raft/membership.py).
Threading: the callers serialize their calls.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from marram.errors import Corruption
from marram.foundation.env.api import Env, File
from marram.foundation.env.layout import MEMBER, NEW_MEMBER, NEW_ROLE, ROLE, put_in_place, write_new

HOW_TO_REJOIN: Final = (
    "Delete the file `member` in its directory, then start it with --cluster HOST:PORT to join "
    "again as a new node, or with --cluster new to begin a cluster of its own with the data it has"
)
_SIZE_MAX = 4096


@dataclass(frozen=True, slots=True)
class Record:
    """The content of the file `role`."""

    upstream: str = ""
    deposed_by: int = 0


@dataclass(frozen=True, slots=True)
class Ballot:
    """The content of the file `member`. node_id, vote: 16 bytes; vote is b"" for none."""

    node_id: bytes
    epoch: int = 0
    vote: bytes = b""
    has_joined: bool = False
    removed_by: bytes = b""


def removal(shard: bytes) -> str:
    """Return the message that tells the operator that `shard` has removed this node."""
    return (
        f"this node was removed from its cluster: shard {shard.hex()[:8]} continues without it. "
        "It keeps its data, and serves nothing"
    )


def why_removed(shard: bytes) -> str:
    """The message of a removed node: removal(), and what to do next."""
    return f"{removal(shard)}. {HOW_TO_REJOIN}"


def read_record(env: Env, directory: str) -> Record:
    """Read the file `role`; the empty Record if there is none. Raises Corruption, OSError."""
    fields, _ = read_fields(env, f"{directory}/{ROLE}")
    if fields is None:
        return Record()
    upstream, deposed_by = fields.get("upstream"), fields.get("deposed_by")
    if not isinstance(upstream, str) or not isinstance(deposed_by, int):
        raise Corruption("the record of this server's role is malformed", f"{directory}/{ROLE}")
    return Record(upstream, deposed_by)


def write_record(env: Env, directory: str, record: Record) -> None:
    """Replace the file `role` durably; the empty Record deletes it. Raises OSError."""
    if record != Record():
        fields = {"upstream": record.upstream, "deposed_by": record.deposed_by}
        write_fields(env, directory, NEW_ROLE, ROLE, fields)
    elif env.exists(f"{directory}/{ROLE}"):
        env.remove(f"{directory}/{ROLE}")
        env.sync_dir(directory)


def write_fields(
    env: Env, directory: str, new_name: str, name: str, fields: Mapping[str, object]
) -> None:
    """Replace a file of JSON durably, by way of the file `new_name`. Raises OSError."""
    write_new(env, f"{directory}/{new_name}", lambda file: json.dumps(fields).encode())
    put_in_place(env, directory, new_name, name)


def read_ballot(env: Env, directory: str) -> Ballot | None:
    """Read the file `member`; None if there is none, or it is a copy of another node's.

    Raises Corruption, OSError.
    """
    ballot, is_original = _read_member(env, directory)
    return ballot if is_original else None


def copied_from(env: Env, directory: str) -> bytes:
    """The id of the node whose directory this is a copy of, or b"". Raises as read_ballot()."""
    ballot, is_original = _read_member(env, directory)
    return b"" if ballot is None or is_original else ballot.node_id


def _read_member(env: Env, directory: str) -> tuple[Ballot | None, bool]:
    """The content of the file `member`, and whether it is the original and not a copy."""
    fields, identity = read_fields(env, f"{directory}/{MEMBER}")
    if fields is None:
        return None, False
    try:
        epoch = int(fields["epoch"])
        ballot = Ballot(
            bytes.fromhex(fields["node"]),
            epoch,
            bytes.fromhex(fields["vote"]),
            bool(fields.get("joined", epoch > 0)),
            bytes.fromhex(fields.get("removed_by", "")),
        )
        return ballot, fields["file"] == identity
    except (KeyError, TypeError, ValueError):
        raise Corruption(
            "the record of this node's vote is malformed", f"{directory}/{MEMBER}"
        ) from None


def write_ballot(env: Env, directory: str, ballot: Ballot) -> None:
    """Replace the file `member` durably. Raises OSError."""
    fields = {
        "node": ballot.node_id.hex(),
        "epoch": ballot.epoch,
        "vote": ballot.vote.hex(),
        "joined": ballot.has_joined,
        "removed_by": ballot.removed_by.hex(),
    }
    write_original(env, directory, NEW_MEMBER, MEMBER, fields)


def write_original(
    env: Env, directory: str, new_name: str, name: str, fields: Mapping[str, object]
) -> None:
    """Like write_fields(), but add the field `file`, by which a copy can be recognized."""

    def text(file: File) -> bytes:
        return json.dumps({**fields, "file": file.identity()}).encode()

    write_new(env, f"{directory}/{new_name}", text)
    put_in_place(env, directory, new_name, name)


def read_fields(env: Env, path: str) -> tuple[dict[str, Any] | None, int]:
    """A file's fields, or None if it is missing, and its identity. Raises Corruption, OSError."""
    if not env.exists(path):
        return None, 0
    file = env.open(path)
    try:
        fields = json.loads(file.read(_SIZE_MAX, 0))
        if not isinstance(fields, dict):
            raise ValueError
        return fields, file.identity()
    except ValueError:
        raise Corruption("the record of this server's role or vote is malformed", path) from None
    finally:
        file.close()

"""Definitions: users and function libraries, as far as a cluster treats them alike.

A definition has a name and a text: a user's line, or a library's source. The empty text stands for
a definition that does not exist.

Not here: storing them (users.py, units/libraries.py); their versions (sharding/versions.py);
passing them between shards (sharding/exchange.py).
Threading: the node's thread.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

from marram.foundation.coding.batch import Change


class Versioning:
    """What a command that changes definitions needs from its cluster. This one is for none."""

    def rows_for(self, texts: Mapping[bytes, bytes]) -> list[Change]:
        """Return the changes that must be in the same batch as these new texts, by name."""
        return []

    def is_repeat(self, name: bytes, text: bytes) -> bool:
        """Whether a command must succeed although the definition has this text already."""
        return False

    def replaced_text(self, name: bytes) -> bytes:
        """Return the text that another shard's last change has replaced here; b"" if none."""
        return b""


class Definitions(Protocol):
    """All definitions of one kind in this node's store."""

    @property
    def are_stored(self) -> bool:
        """Whether they are kept in the store, and not in a file of this server."""

    @property
    def are_current(self) -> bool:
        """Whether the texts are the store's. They are older after a failure to read them."""

    def texts(self) -> dict[bytes, bytes]:
        """Return all texts, by name."""

    def text_of(self, name: bytes) -> bytes:
        """Return one text."""

    def is_rewritten(self, name: bytes) -> bool:
        """Whether each server rewrites this text in its own way, although no command changes it."""

    def changes_for(self, texts: Mapping[bytes, bytes]) -> list[Change]:
        """Return the changes that store another shard's texts. Call row_changed() after them."""

    def row_changed(self) -> None:
        """Begin to use what the store has."""

    def command_for(self, name: bytes) -> list[bytes]:
        """Return a command that gives another server the definition that this one has."""

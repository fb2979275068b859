"""What the ACL check needs from the command table: categories, and the rights on each key.

Not here: facts about particular commands; those are all in the declarations (commands/spec.py).
Threading: pure functions.
"""

from __future__ import annotations

from functools import cache
from typing import Final

from marram.commands.spec import Command

_GROUP_CATEGORIES: Final = {
    "generic": "keyspace",
    "string": "string",
    "bitmap": "bitmap",
    "hyperloglog": "hyperloglog",
    "geo": "geo",
    "transactions": "transaction",
    "connection": "connection",
    "scripting": "scripting",
    "hash": "hash",
    "list": "list",
    "set": "set",
    "sorted-set": "sortedset",
    "stream": "stream",
}
_FLAG_CATEGORIES: Final = {
    "readonly": "read",
    "write": "write",
    "admin": "admin dangerous",
    "pubsub": "pubsub",
    "blocking": "blocking",
}

CATEGORIES: Final = (
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
)

READ: Final = 1
WRITE: Final = 2
"""The rights that a command needs on a key, as bits."""


def categories(command: Command) -> list[str]:
    """Return the ACL categories of a command, without their @."""
    found = command.categories.split()
    if not found and not command.subcommands and command.group in _GROUP_CATEGORIES:
        found.append(_GROUP_CATEGORIES[command.group])
    for flag, words in _FLAG_CATEGORIES.items():
        if flag in command.flags and not (flag == "readonly" and command.group == "scripting"):
            found += words.split()
    found.append("fast" if "fast" in command.flags else "slow")
    return found


@cache
def rights_for(access: str) -> int:
    """Return the READ and WRITE bits that a key spec's flags, such as "access update", require."""
    words = set(access.split())
    reads, writes = "access" in words, words & {"insert", "update", "delete"}
    return (READ if reads else 0) | (WRITE if writes else 0)

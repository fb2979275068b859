"""Notes that warn the operator when a server grants more access than it appears to.

Not here: what a Note is (reports/problems.py), and users that differ between servers
(cli/cluster/notes.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections.abc import Iterator

from marram.server.node.features.users import Users
from marram.server.node.reports.problems import Note


def of_access(users: Users) -> Iterator[Note]:
    """Yield the notes about a server's users. The caller prefixes each with the server's name."""
    default, own = users.default, users.own_digest
    if own and default.is_on and not default.needs_password:
        yield Note(
            "no_login",
            "has a password, but needs no login, because the user default was set to `nopass`",
            "To require the password again, restart it",
        )
    elif own and default.is_on and set(default.passwords) - {own}:
        yield Note(
            "other_passwords",
            "accepts other passwords than its own for the user default",
            "Finish the change of the password (docs/runbooks.md), or remove a retired one with "
            "`ACL SETUSER default <PASSWORD`",
        )

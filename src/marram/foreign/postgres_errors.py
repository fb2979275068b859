"""Classifies PostgreSQL's errors: which leave the outcome unknown, and which are transient.

Rule restore-is-an-outage: for a handle that has used its store, each error that a restore can cause
is transient, including those for a missing database or grant. Workers therefore wait. If they
ended, their restart would create an empty store, into which the dump cannot be loaded.

Not here: the errors of a login (postgres_hosts.py), and retries (postgres_pool.py).
Threading: constants and pure functions.
"""

from __future__ import annotations

from typing import Final

from psycopg import pq
from psycopg.pq.abc import PGresult

from marram.api.recipes.passing import Busy, ReadOnlyForNow
from marram.errors import (
    Conflict,
    ConnectionLost,
    Error,
    InvalidArgument,
    LogGone,
    ServerError,
    StoreFull,
)
from marram.foreign import postgres_sql as sql

TOO_MANY: Final = "53300"
"""The SQLSTATE of a login for which the server or the role has no connection left."""
READ_ONLY: Final = "25006"
DENIED: Final = "42501"
# A table, the schema or the primary key is missing, or sql.WATERMARK has found its table empty.
_MISSING: Final = ("42P01", "3F000", "42P10", "42704")
RETRIED: Final = ("40001", "40P01")  # serialization failure, deadlock
_TIMED_OUT: Final = ("55P03", "57014")  # lock_timeout; statement_timeout, or a cancellation
# This class of SQLSTATEs means that the server lacks a resource, such as memory or descriptors.
_NO_RESOURCES: Final = "53"
_IN_DOUBT: Final = ("08", "40003", "57P", "58", "XX")


class KeyExists(ServerError):
    """A statement tried to insert a key that already exists. Nothing has changed."""


class NoIdentity(ServerError):
    """A statement has deleted from a published table without a replica identity."""


class PositionLost(LogGone, Conflict):
    """A failover has lost the position of a read. As a Conflict, it makes run() begin again."""


class Refused(Exception):
    """The server has rolled the transaction back. state: the SQLSTATE."""

    def __init__(self, state: str, text: str) -> None:
        super().__init__(f"PostgreSQL: {text} (SQLSTATE {state})")
        self.state: str = state
        self.is_transient: bool = state in (*RETRIED, TOO_MANY)

    def error(self) -> Error:
        """Return the exception for the caller."""
        if self.state == sql.LOST:
            return PositionLost(
                "the position was lost in a failover, or the store was replaced; start again from "
                "a new snapshot"
            )
        if self.state == TOO_MANY:
            return ConnectionLost(str(self))
        if self.state == "53100":
            return StoreFull(f"{self}; free some space on the server")
        if self.state == READ_ONLY:
            return ReadOnlyForNow(f"{self}; connect to the primary")
        if self.state in _MISSING:
            return missing(str(self))
        if self.state == DENIED:
            return ServerError(f"{self}; the role needs a grant, or a policy if row security is on")
        if self.state == "23505":
            return KeyExists(str(self))
        # A missing replica identity has the same SQLSTATE. So look for the setting's name, which is
        # the same in every language of the server's messages.
        if self.state == sql.NO_IDENTITY and "wal_level" in str(self):
            return ServerError(
                f"{self}; this server hides its log, as Aurora does, so this store takes no writes "
                "here. Copy it with `marram migrate` into a new schema, whose URL has layout=1"
            )
        if self.state == sql.NO_IDENTITY:
            return NoIdentity(str(self))
        if self.state in _TIMED_OUT:
            return Busy(f"{self}; nothing has changed; connect with a longer timeout")
        if self.state.startswith((*RETRIED, _NO_RESOURCES)):
            return Busy(str(self))
        return InvalidArgument(str(self)) if self.state[:2] == "54" else ServerError(str(self))


def missing(text: str) -> Busy:
    """Return the error for a store of which a part is missing (rule restore-is-an-outage)."""
    if "marram_keys_pkey" in text:
        text += "; if you have rebuilt marram_keys, rename its primary key to that. Otherwise"
    else:
        text += ";"
    return Busy(
        f"{text} the store was dropped or emptied, or a dump is being restored. Wait for the "
        "restore; if it has failed, drop the schema and restore again"
    )


def refusal(result: PGresult) -> Refused:
    """Return the error of a failed result. Raises ConnectionLost if the outcome is unknown."""
    fields = pq.DiagnosticField
    state, text, severity = (
        (result.error_field(field) or b"").decode(errors="replace")
        for field in (fields.SQLSTATE, fields.MESSAGE_PRIMARY, fields.SEVERITY_NONLOCALIZED)
    )
    if not state or state.startswith(_IN_DOUBT) or severity in ("FATAL", "PANIC"):
        raise ConnectionLost(f"PostgreSQL: {text or 'the connection broke'}")
    return Refused(state, text)


def first_line(error: Exception) -> str:
    """Return an error of psycopg without its hints."""
    return str(error).strip().partition("\n")[0]

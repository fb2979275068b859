"""What a connection sends around a driver's statements, and the text that it sends for them.

A commit takes two round trips. The first sends its parameters, and the second is a script:

    BEGIN  the parameters  IS_WEAK
    LOCK  START  BEGIN_EPOCH  the changes  WROTE  COMMIT    visible, and the lock is free
    RAISE_WATERMARK  COMMIT                                 waits for the disk and standbys
    NOTIFY

A weak session (postgres_sql.py) waits for less, so its script marks before it frees the lock:

    LOCK  START  BEGIN_EPOCH  WAIT_IF_UNMARKED  the changes  RAISE_WATERMARK  COMMIT  NOTIFY

A store of layout 1 has neither watermarks nor epochs. There the first COMMIT waits, and holds the
lock.

Rule no-lock-while-receiving: the server never waits for a client while it holds a lock that writers
need. A script is one message of the simple query protocol, which the server reads whole before it
runs any of it. A pipeline would not do, because its COMMIT may be in a packet that never arrives.
The reply is short enough for the socket's buffer.

Rule no-data-in-sql: the text of a statement has no key and no value, because the server logs the
text of each statement that fails. So a commit's parameters are sent ahead, and stored in settings
that last for the transaction. They cannot share the script's round trip: a script takes no
parameters, and libpq sends no script in a pipeline.

Not here: the statements (postgres_sql.py), and sending them (postgres_connection.py).
Threading: constants and pure functions.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import Final

from marram.foreign import postgres_sql as sql
from marram.foreign.postgres_sql import Statement

Line = tuple[str, Sequence[str]]
"""A statement of a script: SQL, and an expression for each of its parameters."""

BEGIN: Final[Statement] = "BEGIN", ()
BEGIN_READ_COMMITTED: Final[Statement] = "BEGIN ISOLATION LEVEL READ COMMITTED", ()
COMMIT: Final[Statement] = "COMMIT", ()

# Matches the names of our tables. The lookbehind skips a quoted schema that has such a name.
_TABLE: Final = re.compile(r'(?<!")\bmarram_(head|keys|keys_pkey|history|marks|epochs)\b')
_PARAMETER: Final = re.compile(r"\$(\d+)::(\w+(?:\[\])?)")
_IN_LAYOUT_1: Final = {
    sql.AWAIT: "SELECT $1::bytea, $2::bytea WHERE false",
    sql.TRIM_WATERMARKS: "SELECT $1::bigint WHERE false",
    sql.THEN_FLUSH: "false THEN 0",
    sql.WATERMARK: "(SELECT max(sequence) FROM marram_history)",
    sql.EPOCHS: "FROM (SELECT 0::bigint AS step, 1::bigint AS first) AS one",
}
"""Replacements for the SQL that needs layout 2.

In layout 1 every visible commit is durable, and there is only one epoch.
"""


@lru_cache(1024)
def text_for(text: str, schema: str, layout: int) -> bytes:
    """Return a statement as it is sent: for the tables of this schema, whatever the search path."""
    if layout == 1:
        for part, replacement in _IN_LAYOUT_1.items():
            text = text.replace(part, replacement)
    return _TABLE.sub(rf'"{schema}".\g<0>', text).encode()


def setting(settings: Mapping[str, str], *, is_local: bool) -> Statement:
    """Return the statement that makes these settings, for the transaction or for the session."""
    calls = [f"set_config('{name}', '{value}', {is_local})" for name, value in settings.items()]
    return f"SELECT {', '.join(calls)}", ()


@lru_cache(64)
def around_changes(
    schema: str, layout: int, *, is_distributed: bool, is_weak: bool
) -> tuple[list[Line], list[Line]]:
    """Return the statements of a commit that come before its changes, and those after them."""
    if is_distributed:
        return _lines(sql.ROW_LOCK, sql.START), _lines("COMMIT")
    notify = sql.NOTIFY, [f"'{schema}'"]
    if layout == 1:
        return _lines(sql.LOCK, sql.START), [*_lines("COMMIT"), notify]
    if is_weak:
        before = _lines(sql.LOCK, sql.START, sql.BEGIN_EPOCH, sql.WAIT_IF_UNMARKED)
        return before, [*_lines(sql.RAISE_WATERMARK, "COMMIT"), notify]
    before = _lines(sql.LOCK_UNSYNCED, sql.START, sql.BEGIN_EPOCH)
    return before, [*_lines(sql.WROTE, "COMMIT AND CHAIN", sql.RAISE_WATERMARK, "COMMIT"), notify]


def with_numbers(statement: Statement) -> Line:
    """Return the line for a statement whose parameters are positions, times or counts."""
    text, values = statement
    assert set(_types(text)) <= {"bigint"}
    return text, [str(int.from_bytes(value, signed=True)) for value in values]


def sent_ahead(statement: Statement, number: int) -> tuple[Statement, Line]:
    """Split a change into a statement that only stores its parameters, and a line that uses them.

    number: the change's place in its transaction, which keeps its settings apart from the others'.
    """
    text, values = statement
    prefix = f"marram.p{number}_"
    uses = [f"current_setting('{prefix}{at}')::{type_}" for at, type_ in enumerate(_types(text), 1)]
    return (_storing(text), [*values, prefix.encode()]), (sql.under_lock(text), uses)


def executing(name: bytes, arguments: Sequence[str]) -> bytes:
    """Return the text that runs a prepared statement."""
    return b"EXECUTE " + name + (f"({', '.join(arguments)})".encode() if arguments else b"")


def filled_in(text: bytes, arguments: Sequence[str]) -> bytes:
    """Return a statement with its arguments inlined as subqueries, which keeps its plan generic."""

    def subquery(parameter: re.Match[str]) -> str:
        number, type_ = parameter.groups()
        return f"(SELECT ({arguments[int(number) - 1]})::{type_})"

    return _PARAMETER.sub(subquery, text.decode()).encode() if arguments else text


def _lines(*texts: str) -> list[Line]:
    return [(text, ()) for text in texts]


@lru_cache(256)
def _storing(text: str) -> str:
    """Return the statement that stores the parameters of `text`. One more begins their names."""
    types = _types(text)
    prefix = f"${len(types) + 1}::text"
    calls = [
        f"set_config({prefix} || '{number}', ${number}::{type_}::text, true) IS NULL"
        for number, type_ in enumerate(types, 1)
    ]
    return f"SELECT {', '.join(calls)}"


@lru_cache(256)
def _types(text: str) -> list[str]:
    """Return the types of $1, $2, and so on."""
    types = {int(number): type_ for number, type_ in _PARAMETER.findall(text)}
    return [types[number] for number in sorted(types)]

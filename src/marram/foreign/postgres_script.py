"""What a connection sends around a driver's statements, and the text that it sends for them.

A commit is one script, and so one round trip:

    BEGIN  LOCK  START  BEGIN_EPOCH  the changes  WROTE  COMMIT    visible, and the lock is free
           MARK  COMMIT                                            waits for the disk and standbys
           NOTIFY

A store of layout 1 has neither marks nor epochs. There the first COMMIT waits, and holds the lock.

Rule no-lock-while-receiving: the server never waits for a client while it holds a lock that writers
need. A script is one message of the simple query protocol, which the server reads whole before it
runs any of it. A pipeline would not do, because its COMMIT may be in a packet that never arrives.
The reply is short enough for the socket's buffer.

A script has its values as literals in hex, which doubles their size. So long parameters are sent
ahead in binary, and stored in settings that last for the transaction.

Not here: the statements (postgres_sql.py), and sending them (postgres_connection.py).
Threading: constants and pure functions.
"""

from __future__ import annotations

import re
from binascii import hexlify
from collections.abc import Mapping, Sequence
from functools import lru_cache
from itertools import repeat
from typing import Final

from marram.foreign import postgres_sql as sql
from marram.foreign.postgres_sql import Statement
from marram.foundation.knobs import knob

BEGIN: Final[Statement] = "BEGIN", ()
BEGIN_READ_COMMITTED: Final[Statement] = "BEGIN ISOLATION LEVEL READ COMMITTED", ()
COMMIT: Final[Statement] = "COMMIT", ()

_LITERAL_BYTES: Final = knob("foreign.postgres_script.literal_bytes", 64 << 10)

# Matches the names of our tables. The lookbehind skips a quoted schema that has such a name.
_TABLE: Final = re.compile(r'(?<!")\bmarram_(head|keys|history|marks|epochs)\b')
_PARAMETER: Final = re.compile(r"\$(\d+)::(\w+(?:\[\])?)")
_IN_LAYOUT_1: Final = {
    sql.AWAIT: "SELECT $1::bytea, $2::bytea WHERE false",
    sql.TRIM_MARKS: "SELECT $1::bigint WHERE false",
    sql.THEN_FLUSH: "false THEN 0",
    sql.MARKED: "(SELECT max(sequence) FROM marram_history)",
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


def around_changes(
    schema: str, layout: int, *, is_distributed: bool
) -> tuple[list[Statement], list[Statement]]:
    """Return the statements of a commit that come before its changes, and those after them."""
    start, notify = (sql.START, ()), (sql.NOTIFY, [schema.encode()])
    if is_distributed:
        return [(sql.ROW_LOCK, ()), start], [COMMIT]
    if layout == 1:
        return [(sql.LOCK, ()), start], [COMMIT, notify]
    after = [(sql.WROTE, ()), ("COMMIT AND CHAIN", ()), (sql.MARK, ()), COMMIT, notify]
    return [(sql.LOCK_UNSYNCED, ()), start, (sql.BEGIN_EPOCH, ())], after


def executing(name: bytes, text: str, values: Sequence[bytes]) -> bytes:
    """Return the line of a script that runs a prepared statement."""
    if not values:
        return b"EXECUTE " + name
    return b"EXECUTE %b($$%b$$)" % (name, b"$$,$$".join(map(_as_text, values, _types(text))))


def filled_in(text: bytes, values: Sequence[bytes]) -> bytes:
    """Return a statement with its values inlined as subqueries, which keeps its plan generic."""

    def literal(parameter: re.Match[str]) -> str:
        number, type_ = parameter.groups()
        return f"(SELECT $${_as_text(values[int(number) - 1], type_).decode()}$$::{type_})"

    return _PARAMETER.sub(literal, text.decode()).encode() if values else text


def is_long(statement: Statement) -> bool:
    """Return whether a statement's parameters have to be sent ahead."""
    return sum(map(len, statement[1])) > _LITERAL_BYTES


def sent_ahead(statement: Statement) -> tuple[Statement, Statement]:
    """Split a statement into one that only stores its parameters, and one that has none."""
    storing, using = _split(statement[0])
    return (storing, statement[1]), (using, ())


@lru_cache(256)
def _split(text: str) -> tuple[str, str]:
    calls = [
        f"set_config('marram.p{number}', ${number}::{type_}::text, true) IS NULL"
        for number, type_ in enumerate(_types(text), 1)
    ]
    using = _PARAMETER.sub(r"(SELECT current_setting('marram.p\1')::\2)", text)
    return f"SELECT {', '.join(calls)}", using


@lru_cache(256)
def _types(text: str) -> list[str]:
    """Return the types of $1, $2, and so on."""
    types = {int(number): type_ for number, type_ in _PARAMETER.findall(text)}
    return [types[number] for number in sorted(types)]


def _as_text(value: bytes, type_: str) -> bytes:
    """Convert a parameter from binary to text format. The result has no "$", so $$ can quote it."""
    if type_ == "bytea":
        return b"\\x" + hexlify(value)
    if type_ == "bigint":
        return b"%d" % int.from_bytes(value, signed=True)
    assert type_ in ("bytea[]", "bigint[]")
    items = map(_as_text, sql.items_of(value), repeat(type_.removesuffix("[]")))
    return b"{%b}" % b",".join(items).replace(b"\\", b"\\\\")

"""What a connection sends around a driver's statements, and the text that it sends for them.

A commit is one pipeline, and so one round trip:

    BEGIN  LOCK  BEGIN_EPOCH  the changes  WROTE  COMMIT    visible now, and the lock is free
           MARK  COMMIT                                     waits for the disk and the standbys
           NOTIFY

A store of layout 1 has neither marks nor epochs. There the first COMMIT waits, and holds the lock.

Rule no-lock-while-receiving: the server never waits for the client while it holds the lock. libpq
sends a pipeline of up to 8 KiB in one system call, so a client that is stopped has sent all of it,
or nothing. The parameters of a longer one go ahead, into settings that last for the transaction.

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
from marram.foundation.knobs import knob

BEGIN: Final[Statement] = "BEGIN", ()
BEGIN_READ_COMMITTED: Final[Statement] = "BEGIN ISOLATION LEVEL READ COMMITTED", ()
COMMIT: Final[Statement] = "COMMIT", ()

# The rest of 8 KiB is for the statements around them.
_ONE_SEND_BYTES: Final = knob("foreign.postgres_pipeline.one_send_bytes", 5000)
_STATEMENT_BYTES: Final = 64  # of the messages for one statement
_PARAMETER_BYTES: Final = 6

_TABLE: Final = re.compile(r'(?<!")\bmarram_(head|keys|history|marks|epochs)\b')  # not a schema
_PARAMETER: Final = re.compile(r"\$(\d+)::(\w+(?:\[\])?)")
_IN_LAYOUT_1: Final = {
    sql.AWAIT: "SELECT $1::bytea, $2::bytea WHERE false",
    sql.TRIM_MARKS: "SELECT $1::bigint WHERE false",
    sql.THEN_FLUSH: "false THEN 0",
    sql.MARKED: "(SELECT max(sequence) FROM marram_history)",
    sql.EPOCHS: "FROM (SELECT 0::bigint AS step, 1::bigint AS first) AS one",
}
"""What stands for the parts that need layout 2. Every visible commit is durable, in one epoch."""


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
    notify = sql.NOTIFY, [schema.encode()]
    if is_distributed:
        return [(sql.ROW_LOCK, ())], [COMMIT]
    if layout == 1:
        return [(sql.LOCK, ())], [COMMIT, notify]
    after = [(sql.WROTE, ()), ("COMMIT AND CHAIN", ()), (sql.MARK, ()), COMMIT, notify]
    return [(sql.LOCK_UNSYNCED, ()), (sql.BEGIN_EPOCH, ())], after


def fit_one_send(statements: Sequence[Statement], *, are_prepared: bool) -> bool:
    """Return whether these changes may be sent behind the lock (rule no-lock-while-receiving)."""
    size_bytes = 0
    for text, parameters in statements:
        size_bytes += _STATEMENT_BYTES + (0 if are_prepared else len(text))
        size_bytes += _PARAMETER_BYTES * len(parameters) + sum(map(len, parameters))
    return size_bytes <= _ONE_SEND_BYTES


def sent_ahead(statement: Statement) -> tuple[Statement, Statement]:
    """Split a statement into one that only stores its parameters, and one that has none."""
    storing, using = _split(statement[0])
    return (storing, statement[1]), (using, ())


@lru_cache(256)
def _split(text: str) -> tuple[str, str]:
    calls = [
        f"set_config('marram.p{number}', ${number}::{type_}::text, true) IS NULL"
        for number, type_ in dict(_PARAMETER.findall(text)).items()
    ]
    using = _PARAMETER.sub(r"(SELECT current_setting('marram.p\1')::\2)", text)
    return f"SELECT {', '.join(calls)}", using

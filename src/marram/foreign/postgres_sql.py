"""The tables and statements of the PostgreSQL driver. docs/formats/postgres.md explains them.

marram_keys has the newest state, and marram_history what each commit replaced. The newest sequence
is the history's last, so a commit writes nothing but its keys and their history. The one row of
marram_head has what rarely changes.

Rule lock-orders-commits: a transaction that changes keys begins with LOCK, and holds that lock
until it ends. Sequences therefore become visible in order, and its later statements, one for each
commit, see every earlier commit.

Rule durable-before-shown: in layout 2 that transaction does not wait for the disk, so that writers
share syncs. After releasing the lock, the writer runs RAISE_WATERMARK, which inserts the newest
sequence into marram_marks and does wait for the disk. The server's WAL is sequential, and a
watermark becomes visible only after its sync; so every commit up to the highest visible watermark
is durable. A read that may have seen a later commit waits for a sync too: it includes _awaiting(),
or is followed by AWAIT.

A session is weak if its synchronous_commit skips the disk or the synchronous standbys. Its own
commits wait only as it asks, and it marks them before it frees the lock. So a commit that is not
marked has asked for more, and a weak session that sees or marks one waits as with `on`.

All parts of a statement read the tables as they were before it. So a commit finds the rows that it
replaces, and a read returns a position and rows that are of one point in time.

No statement looks keys up by a plain join. If marram_keys had few rows when it was last analyzed,
the planner would read the whole table for each key, however much it has grown since.

Not here: what a connection sends around these statements (postgres_script.py).
Threading: constants and pure functions.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from functools import cache
from hashlib import sha256
from struct import Struct
from typing import Final, Literal

from marram.errors import InvalidArgument
from marram.foreign.driver import KEPT_LEASE
from marram.foundation.coding.position import Position
from marram.foundation.knobs import knob

Statement = tuple[str, Sequence[bytes]]
"""SQL, and its parameters in binary format."""

PAGE_BYTES: Final = knob("foreign.postgres_sql.page_bytes", 4 << 20)
"""A page of a scan or feed, or a step of upkeep, ends once its values exceed this size."""

MAX_KEY_BYTES: Final = 2048  # an entry of PostgreSQL's B-trees has at most 2,704 bytes
MAX_COMMIT_BYTES: Final = 256 << 20  # a message of PostgreSQL's protocol has at most 1 GiB

_CLOCK: Final = "(date_part('epoch', statement_timestamp()) * 1000)::bigint"
_NEWEST: Final = "(SELECT sequence FROM marram_history ORDER BY sequence DESC LIMIT 1)"
_TIMELINE: Final = "left(pg_walfile_name(pg_current_wal_lsn()), 8)"
_PLACE: Final = f"{_TIMELINE} || ' ' || 'marram_history'::regclass::oid || ' '"
_ORIGIN: Final = f"({_PLACE} || txid_current() % 4294967296)"
"""The server's timeline, the history table's OID and the transaction's id, as one text.

BEGIN_EPOCH uses this to detect a failover or a restore. The timeline changes when a standby is
promoted. A restore from a dump changes the table's OID, unless both servers were new; but then the
xmin of the row in marram_epochs differs from the transaction id in that row.
"""
_HOME: Final = """(rtrim(pg_relation_filepath('marram_history'), '0123456789') || ' '
    || (date_part('epoch', pg_postmaster_start_time()) * 1000)::bigint)"""
"""The database's directory and the time at which the server has started, as one text.

CREATE DATABASE ... TEMPLATE changes the first. pg_upgrade and a return to a copy of the server's
files change the second. All of them keep _ORIGIN. A mere restart thus begins an epoch too, which
does no harm: the positions that have survived stay valid.

This text is not part of _ORIGIN, because stored epochs are compared with _ORIGIN alone.
"""

# -- the layout ------------------------------------------------------------------------------------

_NO_KEY: Final = f"decode(repeat('ff', {MAX_KEY_BYTES + 1}) || md5(random()::text), 'hex')"
"""A key beyond every range, for the history's first row.

It is random, so that restoring a dump over an empty store does not insert a duplicate.
"""

CREATE_HEAD: Final = """
CREATE TABLE IF NOT EXISTS marram_head (
    id bigint PRIMARY KEY CHECK (id = 1),
    layout bigint NOT NULL,
    epoch bigint NOT NULL,
    oldest bigint NOT NULL,
    history_s bigint NOT NULL CHECK (history_s BETWEEN 0 AND 1000000000)
)"""
INSERT_HEAD: Final = (
    "INSERT INTO marram_head VALUES (1, 0, $1::bigint, 1, 3600) ON CONFLICT DO NOTHING"
)
IDENTIFY_WATERMARKS: Final = "ALTER TABLE marram_marks REPLICA IDENTITY FULL"
"""Gives marram_marks the replica identity that DELETE needs if the table is published.

The table can't have a primary key, because two writers may insert the same watermark.
"""
NO_IDENTITY: Final = "55000"
"""The SQLSTATE of a DELETE without a replica identity, which stores created by 0.4 lack."""
BRIEF_LOCKS: Final = "SELECT set_config('lock_timeout', '20ms', true)"
"""Makes ALTER TABLE give up quickly.

While it waits for a lock (pg_dump's, for example), all readers queue behind it.
"""
MIGRATIONS: Final = (
    (
        """
CREATE TABLE IF NOT EXISTS marram_keys (
    key bytea NOT NULL,
    value bytea NOT NULL,
    changed bigint NOT NULL,
    deadline_ms bigint NOT NULL,
    PRIMARY KEY (key{ascending})
) WITH (fillfactor = 90)""",  # room on its page lets an update skip the indexes
        """
CREATE INDEX IF NOT EXISTS marram_keys_deadline ON marram_keys (deadline_ms ASC)
    WHERE deadline_ms > 0""",
        """
CREATE TABLE IF NOT EXISTS marram_history (
    key bytea NOT NULL,
    sequence bigint NOT NULL,
    made_ms bigint NOT NULL,
    is_delete boolean NOT NULL,
    value bytea,
    changed bigint,
    deadline_ms bigint,
    PRIMARY KEY (key{ascending}, sequence{ascending})
)""",
        """
CREATE INDEX IF NOT EXISTS marram_history_sequence ON marram_history (sequence ASC)""",
        f"INSERT INTO marram_history VALUES ({_NO_KEY}, 1, {_CLOCK}, true)",  # the first sequence
    ),
    (
        "CREATE TABLE marram_marks (sequence bigint NOT NULL)",
        IDENTIFY_WATERMARKS,
        "CREATE INDEX marram_marks_sequence ON marram_marks (sequence)",
        f"INSERT INTO marram_marks SELECT {_NEWEST}",
        """
CREATE TABLE marram_epochs (
    step bigint PRIMARY KEY,
    first bigint NOT NULL,
    origin text NOT NULL
)""",
        f"INSERT INTO marram_epochs VALUES (0, 1, {_ORIGIN}), (-1, 1, {_HOME})",
        """
DO $$ DECLARE step text; BEGIN  -- the new tables get the owner and the grants of the history
    FOR step IN SELECT format('ALTER TABLE %s OWNER TO %s', new, relowner::regrole)
        FROM pg_class, unnest(ARRAY['marram_marks', 'marram_epochs']) AS new
        WHERE oid = 'marram_history'::regclass
    UNION ALL SELECT format('GRANT %s ON marram_marks, marram_epochs TO %s', privilege_type,
            CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END)
        FROM pg_class, aclexplode(relacl) WHERE oid = 'marram_history'::regclass
    LOOP EXECUTE step; END LOOP;
END $$""",
    ),
)
"""MIGRATIONS[n] turns layout n into n + 1. {ascending}: YugabyteDB hashes a key without ASC."""

SERVER: Final = """SELECT version(), CASE WHEN pg_is_in_recovery() THEN 'standby'
    WHEN current_setting('transaction_read_only') = 'on' THEN 'read-only' ELSE 'read-write' END"""
REFUSE_STANDBY: Final = "SELECT txid_current() WHERE pg_is_in_recovery()"
"""Fails on a standby, as a write does."""
HAS_SCHEMA: Final = "SELECT 1 FROM pg_namespace WHERE nspname = $1::text"
SESSION: Final = """SELECT pg_backend_pid(),
    EXISTS (SELECT 1 FROM pg_tables WHERE schemaname = $1::text AND tablename = $2::text),
    EXISTS (SELECT 1 FROM pg_proc
        WHERE proname = 'pg_logical_emit_message' AND has_function_privilege(oid, 'EXECUTE')),
    (SELECT bool_or(has_policy OR hastriggers) AND bool_and(has_policy OR NOT rowsecurity)
        FROM (SELECT hastriggers, rowsecurity, tablename IN
                (SELECT tablename FROM pg_policies WHERE schemaname = $1::text) AS has_policy
            FROM pg_tables WHERE schemaname = $1::text
                AND tablename::text = ANY(string_to_array($3::text, ' '))) AS own)"""
"""The session's pid; whether the table $2 exists, the role may run FLUSH, and $3 may use policies.

$3 has the names of tables. They may use their own policies, or those of tables that their triggers
write to, unless one of them has row security without a policy.
"""
TIME_LIMIT: Final = "SELECT set_config('statement_timeout', current_setting('lock_timeout'), true)"
"""Give the rest of the transaction the handle's timeout: for long work with a short reply."""
TIMELINE: Final = f"SELECT {_TIMELINE}"
LINEAGE: Final = f"""SELECT system_identifier, {_TIMELINE}, pg_postmaster_start_time()::text
    FROM pg_control_system() WHERE NOT pg_is_in_recovery()"""
LAYOUT: Final = "SELECT layout FROM marram_head WHERE id = 1"
RAISE_LAYOUT: Final = (
    "UPDATE marram_head SET layout = CASE WHEN layout = $1::bigint THEN $2::bigint END WHERE id = 1"
)
"""Change the layout from $1 to $2. Fails with 23502 if another session has changed it."""

# -- parts -----------------------------------------------------------------------------------------

_RESTORED: Final = "'marram_keys_pkey'::regclass IS NOT NULL"
"""Fails a statement while a dump is being restored, which adds this key after the rows.

The planner removes the condition, and plans again if the table is replaced.
"""
_NOW: Final = f"(SELECT {_CLOCK} WHERE {_RESTORED})"  # computed once, and not for each row
_ALIVE: Final = f"(deadline_ms = 0 OR deadline_ms > {_NOW})"
_ONE_ALIVE: Final = f"(deadline_ms = 0 OR deadline_ms > {_CLOCK})"  # cheaper for a single row
_HEAD: Final = "FROM marram_head WHERE id = 1"
_ROW: Final = "key, value, changed, deadline_ms"
_NAMED_ROW: Final = "LATERAL (SELECT * FROM marram_keys WHERE key = name LIMIT 1) AS stored"
_IN_RANGE: Final = "key >= $1::bytea AND key < $2::bytea"
# No index has this expression, so the planner has to find the rows by their sequence. The index by
# key would lead it through the range's whole history.
_RECENT_KEY: Final = "(key || ''::bytea)"
_RECENT_IN_RANGE: Final = f"{_RECENT_KEY} >= $1::bytea AND {_RECENT_KEY} < $2::bytea"

WATERMARK: Final = """(SELECT coalesce(max(sequence),
    current_setting('marram.the_marks_are_empty')::bigint) FROM marram_marks)"""
"""The sequence up to which all commits are known to be durable.

The table is empty only after TRUNCATE, or during a restore, which fills it last. The unknown
setting then raises an error, so that no call takes the store for empty.
"""
EPOCHS: Final = "FROM marram_epochs"
_LEVEL: Final = "current_setting('synchronous_commit')"
_WAIT_FULLY: Final = f"""set_config('synchronous_commit',
    CASE WHEN {_LEVEL} IN ('off', 'local') THEN 'on' ELSE {_LEVEL} END, true)"""
"""Makes this transaction's commit wait for the disk and the standbys, also in a weak session."""
# By default any role may call this function. The message is empty.
_FLUSH: Final = f"pg_logical_emit_message(true, 'marram', left({_WAIT_FULLY}, 0))"
THEN_FLUSH: Final = f"NOT pg_is_in_recovery() THEN {_FLUSH}"


def _awaiting(sequence: str, marked: str = WATERMARK) -> str:
    """Return a column that makes the transaction wait for a sync if `sequence` is not marked."""
    return f"CASE WHEN {sequence} > {marked} AND {THEN_FLUSH} END"


def _alive_at(parameter: int) -> str:
    """Whether a row had not expired at the time in this parameter."""
    return f"(deadline_ms = 0 OR deadline_ms > ${parameter}::bigint)"


def _epoch_of(sequence: str) -> str:
    """The epoch in which a commit was made. The query must have the head's `epoch`."""
    return f"(epoch + (SELECT max(step) {EPOCHS} WHERE first <= {sequence}))"


def _bytes_before(value: str, order: str) -> str:
    """Return SQL for the total size of the earlier rows' values, which need not be read for it."""
    frame = "ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING"
    return f"coalesce(sum(octet_length({value})) OVER (ORDER BY {order} {frame}), 0)"


Columns = Literal["keys", "pairs", "rows"]
KEYS: Final = "keys"  # only the keys, with empty values
PAIRS: Final = "pairs"
ROWS: Final = "rows"  # pairs, each with its last change and its deadline


def _page(order: str, columns: Columns) -> str:
    """The columns of a scan. The rows that are beyond PAGE_BYTES have NULL for a value."""
    if columns == KEYS:
        return "key, ''::bytea"
    value = f"CASE WHEN {_bytes_before('value', order)} < {PAGE_BYTES} THEN value END"
    return f"key, {value}" if columns == PAIRS else f"key, {value}, changed, deadline_ms"


def _head(*, awaits: bool) -> str:
    """The text "epoch sequence made_ms oldest marked now_ms", of the newest commit.

    awaits: wait until that commit is durable. Then the text may end with a further word.
    """
    return f"""(SELECT concat_ws(' ', {_epoch_of("sequence")}, sequence, made_ms, oldest, marked,
            {_NOW}, {_awaiting("sequence", "marked") if awaits else "NULL"})
        FROM marram_head, (SELECT sequence, made_ms, {WATERMARK} AS marked FROM marram_history
            ORDER BY sequence DESC LIMIT 1) AS last WHERE id = 1)::bytea"""


def _with_head(
    rows: str, order: str | None = "", *, is_bare: bool = False, awaits: bool = False
) -> str:
    """Add the head to a query: an extra row whose key is empty and whose value is _head().

    order: None to rely on the order of the query.
    """
    head = f"SELECT ''::bytea AS key, {_head(awaits=awaits)}{'' if is_bare else ', 0, 0'}"
    return f"{head} UNION ALL ({rows})" + ("" if order is None else f" ORDER BY key {order}")


def _next_change(key: str, after: str) -> str:
    """Return the query for a key's first row in the history after the sequence `after`.

    It is written so that the planner can use only the index by key.
    """
    return f"""SELECT * FROM marram_history WHERE (key, sequence) > ({key}, {after})
        AND key <= {key} ORDER BY key, sequence LIMIT 1"""


# -- reads of the newest state ---------------------------------------------------------------------

NOW: Final = f"SELECT {_NOW}"
POSITION: Final = f"SELECT {_head(awaits=True)}"
GET: Final = f"""SELECT value, changed, deadline_ms FROM marram_keys
    WHERE key = $1::bytea AND {_ONE_ALIVE} AND {_RESTORED}"""
_LAST_CHANGE: Final = """coalesce(changed, (SELECT sequence FROM marram_history
    WHERE key BETWEEN name AND name ORDER BY key DESC, sequence DESC LIMIT 1))"""
GET_VALUES: Final = f"""SELECT name, value, {_awaiting(_LAST_CHANGE)} IS NULL
    FROM unnest($1::bytea[]) AS asked (name) LEFT JOIN {_NAMED_ROW} ON {_ALIVE}"""
"""Each key with its value or NULL.

The query returns no position, so it waits for a sync only if the last change of one of these keys
is not marked.
"""
GET_MANY: Final = _with_head(
    f"SELECT {_ROW} FROM marram_keys WHERE key = ANY($1::bytea[]) AND {_ALIVE}", awaits=True
)
COUNT: Final = f"{POSITION}, (SELECT count(*) FROM marram_keys WHERE {_IN_RANGE} AND {_ALIVE})"
STATS: Final = f"SELECT oldest, history_s, current_setting('synchronous_commit'), layout {_HEAD}"

# -- reads of the history --------------------------------------------------------------------------

GET_AT: Final = _with_head(
    f"""SELECT {_ROW} FROM marram_keys
        WHERE key = ANY($1::bytea[]) AND changed <= $2::bigint AND {_alive_at(3)}
    UNION ALL SELECT {_ROW} FROM unnest($1::bytea[]) AS asked (name),
        LATERAL ({_next_change("name", "$2::bigint")}) AS replaced
        WHERE {_alive_at(3)}"""
)
"""The rows of the keys $1 at the sequence $2 and the time $3, from marram_keys or the history."""
COUNT_AT: Final = _with_head(
    f"""SELECT 'count'::bytea, (
        (SELECT count(*) FROM marram_keys WHERE {_IN_RANGE} AND changed <= $3::bigint
            AND {_alive_at(4)})
        + (SELECT count(*) FROM marram_history WHERE {_RECENT_IN_RANGE} AND changed <= $3::bigint
            AND sequence > $3::bigint AND {_alive_at(4)}))::text::bytea, 0::bigint, 0::bigint"""
)
"""One row, whose value is how many keys a range had at the sequence $3 and the time $4."""
CHANGES: Final = f"""WITH
    part AS (SELECT epoch, oldest, {_NEWEST} AS newest, {WATERMARK} AS marked,
        coalesce((SELECT sequence FROM marram_history
            WHERE sequence > $3::bigint AND sequence <= {WATERMARK}
            ORDER BY sequence LIMIT 1 OFFSET 1000), {_NEWEST}) AS last
        {_HEAD}),
    found AS (SELECT made.sequence, made.key, made.is_delete,
        CASE WHEN NOT made.is_delete THEN coalesce(
        (SELECT value FROM ({_next_change("made.key", "made.sequence")}) AS replaced),
        (SELECT value FROM marram_keys WHERE key = made.key)) END AS value
        FROM marram_history AS made WHERE sequence > $3::bigint
        AND sequence <= (SELECT last FROM part) AND {_RECENT_IN_RANGE}),
    stop AS (SELECT least(min(sequence), (SELECT last FROM part)) AS last FROM
        (SELECT sequence, sum(octet_length(value)) OVER (ORDER BY sequence) AS size FROM found)
        AS sums WHERE size >= {PAGE_BYTES})
    SELECT oldest, stop.last < newest, {_epoch_of("examined")}, examined,
        {_epoch_of("coalesce(sequence, examined)")}, sequence, key, value
    FROM part, stop LEFT JOIN found ON sequence <= stop.last,
        LATERAL (SELECT least(stop.last, marked) AS examined) AS durable
    ORDER BY sequence, is_delete DESC, key"""
"""The changes in a range after $3: whole commits, of about 1,000 rows or PAGE_BYTES at most.

Each row begins with the oldest sequence, whether later commits exist, and the position up to which
the commits were examined and are durable. Without changes there is one row, whose key is NULL. Its
sequence is NULL too, and a search for the epoch of that would read all epochs at every poll.
Rows above the watermark don't count towards the 1,000, because the next read can't begin after
them.

The history stores only replaced values. So the value of a put comes from the history row of the
key's next change, or from marram_keys if the key has not changed again.
"""
STILL_MADE: Final = """SELECT made_ms = $2::bigint FROM marram_history
    WHERE sequence >= $1::bigint ORDER BY sequence LIMIT 1"""
"""Whether the commit $1 still has the timestamp $2. A crash may lose an unmarked commit."""

# -- durability and epochs -------------------------------------------------------------------------

RAISE_WATERMARK: Final = f"""INSERT INTO marram_marks
    SELECT * FROM {_NEWEST} AS last WHERE sequence > {WATERMARK}
    RETURNING set_config('client_min_messages', 'warning', true)"""
"""Mark the newest commit, unless it is marked already.

The statement sets client_min_messages again, because behind a pooler the settings have ended with
the first COMMIT.
"""
IS_WEAK: Final = f"""SELECT WHERE {_LEVEL} = 'off'
    OR {_LEVEL} = 'local' AND current_setting('synchronous_standby_names') <> ''"""
WAIT_IF_UNMARKED: Final = f"SELECT {_WAIT_FULLY} WHERE {_NEWEST} > {WATERMARK}"
"""Make a weak session wait if its watermark is going to cover another session's commit."""
WROTE: Final = "SELECT WHERE txid_current_if_assigned() IS NOT NULL"
FLUSH: Final = f"SELECT {_FLUSH}"
"""Make the transaction wait for a sync.

A writer runs this if another session has marked its commit, because that session may have
waited for less: it may have remote_write, or be a weak session of release 0.10.
"""
MAY_FLUSH: Final = f"{FLUSH} WHERE false"
"""Fails unless the server has pg_logical_emit_message(), and the role may call it."""
AWAIT: Final = f"""SELECT {_FLUSH} WHERE NOT pg_is_in_recovery() AND EXISTS
    (SELECT 1 FROM marram_history WHERE sequence > {WATERMARK} AND {_RECENT_IN_RANGE})"""
"""Make this transaction wait for a sync, if a commit that is not marked has changed the range."""
SYNC: Final = f"{FLUSH} WHERE NOT pg_is_in_recovery()"
BEGIN_EPOCH: Final = f"""WITH begun AS (SELECT step + 1 + (random() * 65535)::bigint AS new
        FROM (SELECT *, xmin AS writer FROM marram_epochs ORDER BY step DESC LIMIT 1) AS last
        WHERE origin <> ({_PLACE} || writer::text)
        OR (SELECT origin FROM marram_epochs ORDER BY step LIMIT 1) <> {_HOME})
    INSERT INTO marram_epochs SELECT step, {_NEWEST} + 1, origin
    FROM begun, LATERAL (VALUES (new, {_ORIGIN}), (-1 - new, {_HOME})) AS added (step, origin)"""
"""Begin an epoch if _ORIGIN or _HOME has changed.

The epoch grows by a random amount, because two promoted standbys may get the same timeline. _HOME
goes into a second row. Its step is negative, so no other statement takes that row for an epoch.
"""
_HAS: Final = f"""coalesce((SELECT $2::bigint <= {_NEWEST}
    AND {_epoch_of("$2::bigint")} <= $1::bigint
    AND EXISTS (SELECT 1 {EPOCHS} WHERE step = $1::bigint - epoch) {_HEAD}), false)"""
HAS: Final = f"""SELECT {_HAS}, pg_is_in_recovery()
    AND (SELECT $2::bigint > {_NEWEST} AND $1::bigint >= {_epoch_of(_NEWEST)} {_HEAD})"""
"""Whether the epoch $1 is one of this store's, and the commit $2 was made in it or before it.

The second column says whether the server is a standby that may still receive that commit.
"""
_CHECK: Final = f"SELECT 1 / {_HAS}::int AS the_position_was_lost"
LOST: Final = "22012"
"""The SQLSTATE of check(): division by zero. Plain SQL has no other way to raise an error."""


def check(position: Position) -> Statement:
    """Return a statement that fails with LOST unless `position` is in the store's history."""
    return _CHECK, (bigint(position.epoch), bigint(position.sequence))


# -- scans: $3 is the limit; $4 and $5 are the sequence and the time to read at -------------------


@cache
def first(reverse: bool) -> str:
    """Return the query for the newest pairs of a range, without the head.

    A value that exceeds its share of PAGE_BYTES is NULL. A running sum, as in _page(), would double
    the server's work.
    """
    order = "key DESC" if reverse else "key ASC"
    value = f"CASE WHEN octet_length(value) <= (SELECT {PAGE_BYTES} / $3::bigint) THEN value END"
    return f"""SELECT key, {value} FROM marram_keys
        WHERE {_IN_RANGE} AND {_ALIVE} ORDER BY {order} LIMIT $3::bigint"""


@cache
def scan(reverse: bool, columns: Columns, is_distributed: bool, awaits: bool) -> str:
    """Return the query for the rows that a range had at $4, and still has.

    awaits: read the newest state. The query then has no $5.
    In PostgreSQL's serial plans UNION ALL returns one part after the other. A distributed server
    has to merge the head in by key, which costs 8 % more.
    """
    order = "DESC" if reverse else "ASC"
    rows = f"""SELECT {_page(f"key {order}", columns)} FROM marram_keys
        WHERE {_IN_RANGE} AND changed <= $4::bigint AND {_ALIVE if awaits else _alive_at(5)}
        ORDER BY key {order} LIMIT $3::bigint"""
    return _with_head(
        rows, order if is_distributed else None, is_bare=columns != ROWS, awaits=awaits
    )


@cache
def scan_past(reverse: bool, columns: Columns, is_recent: bool) -> str:
    """Return the query for the rows that a range had at $4, and that were replaced up to $6."""
    order = "DESC" if reverse else "ASC"
    key, in_range = (_RECENT_KEY, _RECENT_IN_RANGE) if is_recent else ("key", _IN_RANGE)
    rows = f"""SELECT {_page(f"{key} {order}", columns)} FROM marram_history
        WHERE {in_range} AND changed <= $4::bigint AND {_alive_at(5)}
        AND sequence > $4::bigint AND sequence <= $6::bigint
        ORDER BY {key} {order} LIMIT $3::bigint"""
    return _with_head(rows, order, is_bare=columns != ROWS)


# -- commits ---------------------------------------------------------------------------------------

# An advisory lock is named by two integers. This is the first one for all locks of this store.
_ADVISORY: Final = "'marram_head'::regclass::int"

LOCK: Final = f"SELECT pg_advisory_xact_lock({_ADVISORY}, 1)"
LOCK_UNSYNCED: Final = f"{LOCK}, set_config('synchronous_commit', 'off', true)"
START: Final = f"""{TIME_LIMIT}, set_config('marram.reply_bytes', '0', true),
    set_config('marram.now_ms', {_CLOCK.replace("statement_", "clock_")}::text, true)
    WHERE {_RESTORED} AND coalesce({WATERMARK}, 0) >= 0"""
"""Runs right after the lock is taken. It makes the settings that CLAIM and under_lock() read.

Its condition is true, or fails the commit because a dump is being restored.
"""
_ANNOUNCED_ROWS: Final = 16
NOTIFY: Final = f"""SELECT pg_notify(encode($1::bytea, 'escape'),
        CASE WHEN count(*) < {_ANNOUNCED_ROWS} THEN string_agg(
            CASE WHEN starts_with(encode(key, 'escape'), 'marram-locks/')
            THEN left(encode(sha256(key), 'hex'), 4) ELSE '-' END, ' ') END)
    FROM (SELECT key, made_ms FROM marram_history
        ORDER BY sequence DESC LIMIT {_ANNOUNCED_ROWS}) AS last
    WHERE (SELECT NOT pg_try_advisory_xact_lock({_ADVISORY}, 2)) AND made_ms >= {_NOW}
    HAVING count(*) > 0"""
"""If a session is LISTENING, announce the changes since this script arrived, if there are any.

The payload has a word for each changed key: digest(key) for a lock's key, and "-" for other keys,
which must stay secret because any role may listen. With _ANNOUNCED_ROWS or more changes the payload
is empty.

PostgreSQL serializes the commits of all transactions that notify, across its databases. So NOTIFY
runs in a transaction of its own, which writes nothing and waits for no sync.
"""
LISTENING: Final = f"SELECT pg_advisory_lock_shared({_ADVISORY}, 2)"
ROW_LOCK: Final = "UPDATE marram_head SET layout = layout WHERE id = 1"
"""Replaces LOCK on servers without advisory locks.

It writes the row, so that a transaction with a stale snapshot fails with 40001.
"""

FEW_PUTS: Final = 8
FEW_CHECKS: Final = 4
"""The most puts and checks that put() takes as separate parameters.

Each combination of the two counts needs its own statement.
"""

# Without any history, as after TRUNCATE, the unknown setting raises an error. A NULL would fail
# too, but the server would log the whole row with its value.
_NEXT: Final = f"coalesce({_NEWEST} + 1, current_setting('marram.the_history_is_empty')::bigint)"
_PUTS: Final = "unnest($1::bytea[], $2::bytea[], $3::bigint[])"
_PUTS_THAT_KEEP: Final = f"""(SELECT name, data, CASE lease WHEN {KEPT_LEASE}
        THEN (SELECT deadline_ms FROM marram_keys WHERE key = name) ELSE lease END
    FROM {_PUTS} AS puts (name, data, lease))"""
_NOTE: Final = "INSERT INTO marram_history"
_NOTE_PUT: Final = f"""SELECT name, sequence, {_CLOCK}, false, value, changed, deadline_ms
    FROM put LEFT JOIN {_NAMED_ROW} ON true"""
_NOTE_REMOVED: Final = f"""SELECT key, {_NEXT}, {_CLOCK}, true, value, changed, deadline_ms
    FROM removed"""


def digest(key: bytes) -> bytes:
    """Return the word by which NOTIFY names a lock's key."""
    return sha256(key).hexdigest()[:4].encode()


@cache
def under_lock(text: str) -> str:
    """Make a commit's statement use the time at which it got the lock, not that of its arrival.

    Otherwise a commit that has waited for the lock could renew a key that has expired meanwhile.
    """
    return text.replace(_CLOCK, "current_setting('marram.now_ms')::bigint")


def _put(given: str, condition: str) -> str:
    """Return the WITH query `put`. A negative lease is a time to live, which starts now."""
    return f"""put AS (INSERT INTO marram_keys
        SELECT name, data, {_NEXT}, CASE WHEN lease < 0 THEN {_CLOCK} - lease ELSE lease END
        FROM {given} AS given (name, data, lease) WHERE {condition} ON CONFLICT (key) DO UPDATE
        SET value = excluded.value, changed = excluded.changed, deadline_ms = excluded.deadline_ms
        RETURNING key AS name, changed AS sequence)"""


def _changed(key: str) -> str:
    """The sequence of a key's last change; 0 if it is missing."""
    return f"coalesce((SELECT changed FROM marram_keys WHERE key = {key} AND {_ONE_ALIVE}), 0)"


@cache
def put(count: int, checks: int = 0) -> str:
    """Return the statement of a commit that deletes nothing. It is much quicker than commit().

    count: how many keys, values and leases the parameters begin with; 0 for three arrays.
    checks: how many keys follow, each with the sequence of its last change. If one of these is
    wrong, the statement changes no row.
    """
    rows = ", ".join(
        f"(${at + 1}::bytea, ${at + 2}::bytea, ${at + 3}::bigint)" for at in range(0, 3 * count, 3)
    )
    unchanged = " AND ".join(
        f"{_changed(f'${at + 1}::bytea')} = ${at + 2}::bigint"
        for at in range(3 * count, 3 * count + 2 * checks, 2)
    )
    given = f"(VALUES {rows})" if count else _PUTS
    return f"WITH {_put(given, unchanged or 'true')} {_NOTE} {_NOTE_PUT}"


@cache
def commit(puts: bool, deletes: bool, unchanged: bool, quiet: bool, equal: bool) -> str:
    """Return the statement that checks a commit, changes its keys and writes its history.

    The arguments say which parts the commit has. The parameters are those of these parts, in order:
    keys, values and leases; starts and stops; keys and sequences; starts, stops and `since`;
    keys and values.
    The statement returns how many live keys it deleted, or no row if a check fails.
    """
    numbers = iter(range(4 if puts else 1, 13))

    def arrays(*types: str) -> str:
        return f"unnest({', '.join(f'${next(numbers)}::{each}[]' for each in types)})"

    parts, history, checks, count = [], [], ["true"], "0::bigint"
    if puts:
        parts.append(_put(_PUTS_THAT_KEEP if equal else _PUTS, "EXISTS (SELECT 1 FROM passed)"))
        history.append(_NOTE_PUT)
    if deletes:
        parts.append(f"""removed AS (
            DELETE FROM marram_keys USING {arrays("bytea", "bytea")} AS ranges (low, high)
            WHERE key >= low AND key < high AND EXISTS (SELECT 1 FROM passed) RETURNING {_ROW})""")
        history.append(_NOTE_REMOVED)
        count = f"(SELECT count(*) FROM removed WHERE {_ALIVE})"
    if history:
        parts.append(f"noted AS ({_NOTE} {' UNION ALL '.join(history)} RETURNING 1)")
    if unchanged:
        checks.append(f"""NOT EXISTS (SELECT 1 FROM {arrays("bytea", "bigint")} AS seen (name, was)
            WHERE was <> {_changed("name")})""")
    if quiet:
        ranges, since = arrays("bytea", "bytea"), f"${next(numbers)}::bigint"
        checks.append(f"""(SELECT oldest {_HEAD}) <= {since}
            AND NOT EXISTS (SELECT 1 FROM marram_history
            JOIN {ranges} AS ranges (low, high) ON {_RECENT_KEY} >= low AND {_RECENT_KEY} < high
            WHERE sequence > {since} AND NOT is_delete)""")
    if equal:
        checks.append(f"""NOT EXISTS (SELECT 1 FROM {arrays("bytea", "bytea")} AS seen (name, was)
            WHERE was IS DISTINCT FROM
                (SELECT value FROM marram_keys WHERE key = name AND {_ONE_ALIVE}))""")
    passed = f"passed AS (SELECT 1 WHERE {' AND '.join(checks)})"
    return f"WITH {', '.join([passed, *parts])} SELECT {count} FROM passed"


INCREMENT: Final = f"""WITH
    old AS (SELECT substring(value FOR 40) AS digits, deadline_ms FROM marram_keys
        WHERE key = $1::bytea AND {_ONE_ALIVE}),
    sums (total, lease) AS (
        SELECT CASE WHEN encode(digits, 'escape') ~ '^(-?[1-9][0-9]{{0,18}}|0)$'
            THEN encode(digits, 'escape')::numeric + $2::bigint END, deadline_ms FROM old
        UNION ALL SELECT $2::bigint, $3::bigint
            WHERE $4::bigint = 1 AND NOT EXISTS (SELECT 1 FROM old)),
    new AS (SELECT $1::bytea, total::text::bytea, lease FROM sums
        WHERE total BETWEEN {-(2**63)} AND {2**63 - 1}),
    {_put("new", "true")},
    noted AS ({_NOTE} {_NOTE_PUT} RETURNING 1)
    SELECT digits FROM old"""
"""Add $2 to the integer of the key $1. If $4 is 1, a missing key is created with the lease $3.

Returns the start of the old value, or no row. The statement writes nothing exactly where added()
raises for that value.
"""

# -- locks (commands/lock_steps.py) ----------------------------------------------------------------

JOIN_LOCK: Final = f"""WITH
    next AS (SELECT greatest(encode(value, 'escape')::bigint + 1, $4::bigint)::text AS token
        FROM marram_keys WHERE key = $1::bytea AND {_ONE_ALIVE}
        AND encode(value, 'escape') ~ '^[0-9]{{1,18}}$'),
    new AS (SELECT $1::bytea, token::bytea, 0::bigint FROM next UNION ALL
        SELECT $1::bytea || ('/' || lpad(token, 20, '0'))::bytea, $2::bytea, $3::bigint FROM next),
    {_put("new", "true")},
    noted AS ({_NOTE} {_NOTE_PUT} RETURNING 1)
    SELECT token::bytea FROM next"""
"""Append an entry to the lock whose counter is $1. Return its token, or no row without a counter.

$2 is the entry's owner, $3 its lease, and $4 the lowest token that it may get. A value that is no
number counts as no counter, because the error of a cast would put that value into the server's log.
"""

# -- queues (coding/queue_keys.py) -----------------------------------------------------------------

_TAKEN: Final = "$6::bytea || name"
_HELD: Final = "$7::bytea || name || $9::bytea"

ADD: Final = f"""WITH put AS (INSERT INTO marram_keys SELECT key, value, {_NEXT}, 0
        FROM (VALUES ($1::bytea, $2::bytea), ($3::bytea, $4::bytea)) AS given (key, value)
        RETURNING key, changed)
    {_NOTE} SELECT key, changed, {_CLOCK}, false FROM put"""
"""Put two keys that are new, each with its value. Unlike put(), this has no rows to replace."""

CLAIM: Final = f"""WITH
    next AS (SELECT key FROM marram_keys WHERE {_IN_RANGE} ORDER BY key LIMIT 1),
    claimed AS (
        DELETE FROM marram_keys AS ready USING marram_keys AS job
        WHERE ready.key = (SELECT key FROM next)
        AND ready.value = $3::bytea AND ready.deadline_ms = 0 AND job.deadline_ms = 0
        AND job.key = (SELECT $5::bytea || substring(key FROM $4::bigint::int + 1) FROM next)
        RETURNING ready.key AS ready, ready.changed AS since, job.value AS data,
            substring(ready.key FROM $4::bigint::int + 1) AS name,
            {_NEXT} AS sequence, {_CLOCK} AS now_ms),
    put AS (INSERT INTO marram_keys SELECT key, value, sequence, deadline_ms FROM claimed,
        LATERAL (VALUES ({_TAKEN}, $8::bytea, 0), ({_HELD}, $10::bytea, now_ms + $11::bigint))
        AS puts (key, value, deadline_ms) RETURNING 1),
    noted AS ({_NOTE} SELECT key, sequence, now_ms, is_delete, value, changed, deadline_ms
        FROM claimed, LATERAL (VALUES (ready, true, $3::bytea, since, 0),
            ({_TAKEN}, false, NULL, NULL, NULL), ({_HELD}, false, NULL, NULL, NULL))
        AS changes (key, is_delete, value, changed, deadline_ms) RETURNING 1)
    SELECT name, CASE WHEN octet_length(data) > 4096 THEN NULL WHEN set_config('marram.reply_bytes',
        (current_setting('marram.reply_bytes')::int + octet_length(data))::text, true)::int <= 8192
        THEN data END FROM claimed"""
"""Take the first job from $1 to $2, if its state is $3. Return its id and its value, or no row.

The value is NULL if it exceeds 4 KiB, or if the values claimed by the whole script exceed 8 KiB.
With a longer reply, the server could hold the lock while it waits for the client to read.

$4 is the length of the prefix of ready/, and $5, $6 and $7 are the prefixes of job/, taken/ and
held/. $8 is the new state. $9, $10 and $11 are the lease's suffix, holder and time to live.
"""

# -- upkeep ----------------------------------------------------------------------------------------

# $1 is the deadline or sequence at which a search begins. While any session holds a snapshot, as
# pg_dump does, the indexes keep all deleted rows, and a search from their start reads each of them.
# $2 is the most rows to remove. A step also stops after about PAGE_BYTES of values.

_EXPIRED: Final = f"""FROM marram_keys
    WHERE deadline_ms > 0 AND deadline_ms >= $1::bigint AND deadline_ms <= {_NOW}"""

DUE: Final = f"""SELECT deadline_ms + 200 <= {_NOW},
        abs({_NOW} - made_ms) >= 1010 * history_s AND sequence < {_NEWEST},
        least(deadline_ms, {_NOW} - 2000), coalesce(sequence, 0)
    FROM marram_head
    LEFT JOIN (SELECT deadline_ms {_EXPIRED} ORDER BY deadline_ms LIMIT 1) AS expired ON true
    LEFT JOIN (SELECT sequence, made_ms FROM marram_history WHERE sequence >= $2::bigint
        ORDER BY sequence LIMIT 1) AS earliest ON true
    WHERE id = 1"""
"""Whether a key is 200 ms overdue, whether the history is 1 % too long, and the next $1 and $2.

Here $1 is a deadline and $2 a sequence. The next $1 leaves two seconds for commits in flight.

Without these margins every handle of a busy store would find a little to do each time it looks,
and their upkeep would compete with the commits for the lock. A time that is far ahead counts as
old, because a clock that was wrong must not keep the history for ever.
"""
DUE_IN: Final = f"""SELECT deadline_ms + 200 - {_NOW} FROM marram_keys
    WHERE deadline_ms > 0 AND deadline_ms BETWEEN {_NOW} - 2000 AND {_NOW} + 1000
    ORDER BY deadline_ms LIMIT 1"""
"""The ms until DUE will find an expired key; no row unless a deadline is close to now."""
EXPIRE: Final = f"""WITH removed AS (DELETE FROM marram_keys WHERE key = ANY(ARRAY(
        SELECT key FROM (SELECT key, {_bytes_before("value", "deadline_ms")} AS size
            {_EXPIRED} ORDER BY deadline_ms LIMIT $2::bigint) AS due WHERE size < {PAGE_BYTES}))
        RETURNING {_ROW})
    {_NOTE} {_NOTE_REMOVED}"""
RAISE_OLDEST: Final = f"""UPDATE marram_head SET oldest = greatest(oldest, (
    SELECT max(sequence) FROM (SELECT sequence, made_ms FROM marram_history
        WHERE sequence >= $1::bigint ORDER BY sequence LIMIT $2::bigint) AS earliest
    WHERE abs({_NOW} - made_ms) >= 1000 * history_s)) WHERE id = 1"""
TRIM: Final = f"""DELETE FROM marram_history WHERE ctid = ANY(ARRAY(
        SELECT ctid FROM (
            SELECT ctid, {_bytes_before("value", "sequence")} AS size FROM marram_history
            WHERE sequence BETWEEN $1::bigint AND least((SELECT oldest {_HEAD}), {_NEWEST} - 1)
            ORDER BY sequence LIMIT $2::bigint) AS earliest
        WHERE size < {PAGE_BYTES}))"""
"""Delete old history, except the last commit, from which the next sequence is computed.

Rows are selected by ctid. With a join, the planner might scan a whole commit or the whole history
for each row.
"""
TRIM_WATERMARKS: Final = f"""DELETE FROM marram_marks WHERE sequence >= $1::bigint
    AND sequence < {WATERMARK}
    AND sequence < (SELECT min(sequence) FROM marram_history WHERE sequence >= $1::bigint)"""

# -- parameters, in PostgreSQL's binary format -----------------------------------------------------

bigint: Final = Struct("!q").pack
_length: Final = Struct("!i").pack
_array_header: Final = Struct("!5i").pack  # dimensions, has nulls, type, length, first index
_BYTEA, _BIGINT = 17, 20


def check_size(puts: Sequence[tuple[bytes, bytes, int]]) -> None:
    """Raise InvalidArgument if a key is too long, or all puts together are."""
    size_bytes = 0
    for key, value, _ in puts:
        if len(key) > MAX_KEY_BYTES:
            raise InvalidArgument(
                f"a key has {len(key)} bytes, and PostgreSQL takes at most {MAX_KEY_BYTES}; use "
                "the key's hash"
            )
        size_bytes += len(key) + len(value)
    if size_bytes > MAX_COMMIT_BYTES:
        raise InvalidArgument(
            f"a commit to PostgreSQL must have at most {MAX_COMMIT_BYTES >> 20} MiB; split it"
        )


def byteas(items: Sequence[bytes], type_: int = _BYTEA) -> bytes:
    """Encode a bytea[]."""
    parts = [_array_header(1, 0, type_, len(items), 1)]
    for item in items:
        parts += _length(len(item)), item
    return b"".join(parts)


def bigints(items: Sequence[int]) -> bytes:
    """Encode a bigint[]."""
    return byteas([*map(bigint, items)], _BIGINT)


def columns(puts: Sequence[tuple[bytes, bytes, int]]) -> tuple[bytes, bytes, bytes]:
    """Encode the arrays of the keys, the values and the leases of puts."""
    keys, values, leases = zip(*puts, strict=True)
    return byteas(keys), byteas(values), bigints(leases)


def putting(
    puts: Sequence[tuple[bytes, bytes, int]], unchanged: Collection[tuple[bytes, int]] = ()
) -> Statement:
    """Return the statement put() with its parameters.

    unchanged: at most FEW_CHECKS keys. It must be empty if there are more than FEW_PUTS puts.
    """
    if len(puts) > FEW_PUTS:
        assert not unchanged
        return put(0), columns(puts)
    parameters: list[bytes] = []
    for key, value, lease in puts:
        parameters += key, value, bigint(lease)
    for key, sequence in unchanged:
        parameters += key, bigint(sequence)
    return put(len(puts), len(unchanged)), parameters

"""A session with a weaker synchronous_commit neither sees nor shows another's write too early."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from tests.foreign.postgres_server import postgres
from tests.foreign.test_postgres_failover import SETTINGS, WAITING, connect, replicated
from tests.polling import until
from tests.server.serving import DEADLINE_S

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("level", ["off", "local"])]


def weaker(url, level):
    return f"{url}&options=-c%20synchronous_commit%3D{level}"


def test_no_session_sees_or_shows_a_write_that_waits_for_the_standby(level):
    with (
        ThreadPoolExecutor(7) as threads,
        replicated(is_synchronous=True) as (primary, standby, url),
        primary.session() as sql,
        ExitStack() as stack,
    ):
        db = stack.enter_context(connect(url))
        weak = stack.enter_context(connect(weaker(url, level)))
        db[b"order"] = b"open"
        feed = weak.watch(b"order")
        standby.kill()
        calls = [
            lambda: db.put(b"order", b"paid") is None,
            lambda: weak[b"order"] == b"paid",
            lambda: weak.get_many([b"order"]) == [b"paid"],
            lambda: list(weak.scan(b"order")) == [(b"order", b"paid")],
            lambda: next(feed).value == b"paid",
            lambda: weak.put(b"visits", b"1") is None,
            lambda: db[b"order"] == b"paid",
        ]
        futures = []
        for call in calls:
            futures.append(threads.submit(call))
            until(lambda: futures[-1].done() or sql.execute(WAITING).rowcount == len(futures))
            assert not futures[-1].done(), f"call {len(futures)} has answered"
        standby.start()
        assert [future.result(DEADLINE_S) for future in futures] == [True] * len(calls)


def test_sessions_that_are_all_weaker_never_wait_for_the_standby(level):
    def count(_):
        with connect(weaker(url, level)) as db:
            for _ in range(25):
                assert db.increment(b"n") <= int(db[b"n"])

    with (
        ThreadPoolExecutor(4) as threads,
        replicated(is_synchronous=True) as (_, standby, url),
        connect(url) as db,
    ):
        db[b"n"] = b"0"
        feed = db.watch()
        standby.kill()
        list(threads.map(count, range(4)))
        assert [int(next(feed).value) for _ in range(100)] == [*range(1, 101)]


def test_what_a_weaker_session_has_seen_of_another_survives_a_crash(level):
    with postgres(*SETTINGS, "wal_writer_delay=10s") as server:
        url = server.url("app")
        for key, call in (
            (b"read", lambda db: db[b"read"]),
            (b"shown", lambda db: db.put(b"w", b"")),
        ):
            with connect(weaker(url, level)) as weak, server.session() as sql:
                weak.put(b"first", b"")  # begins the epoch, and does the upkeep
                # This is the state between another session's commit and its watermark.
                sql.execute("SET search_path = app; SET synchronous_commit = off")
                sql.execute(
                    """WITH noted AS (INSERT INTO marram_history
                        SELECT %s, max(sequence) + 1, max(made_ms), false FROM marram_history
                        RETURNING key, sequence)
                    INSERT INTO marram_keys SELECT key, 'v', sequence, 0 FROM noted""",
                    [key],
                )
                call(weak)
                server.kill()
            server.start()
            with connect(url) as db:
                assert db.get(key) == b"v"

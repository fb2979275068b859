"""A job goes neither to a claim that was undone, nor to another store."""

from __future__ import annotations

from unittest.mock import MagicMock

import pytest

import marram
from tests.api.client.faces import opened, url_of
from tests.api.embedded.test_aio import run
from tests.server.serving import Running, config_for
from tests.system.e2e.cluster import until

STEP = (b"STEP", b"marram-queues/{q}/")


@pytest.fixture
def server(tmp_path):
    with Running(config_for(tmp_path)) as running:
        yield running


def test_a_claim_that_arrives_after_its_undo_takes_nothing(server):
    with marram.connect(url_of(server)) as db, server.connect() as client:
        db.queue("q").put("job")
        assert client.ask(*STEP, b"untake", b"0", b"0", b"late", b"") == []
        assert client.ask(*STEP, b"take", b"0", b"0", b"late", b"30000", b"1") == []
        assert db.queue("q").take(timeout=0).attempt == 1


def test_a_claim_that_is_undone_while_it_waits_leaves_the_job_to_the_next(server):
    def blocked():
        return undoer.ask(b"CLIENT", b"LIST").count(b"flags=b")

    with server.connect() as first, server.connect() as second, server.connect() as undoer:
        first.command(*STEP, b"take", b"0", b"600000", b"first", b"30000", b"1")
        until(lambda: blocked() == 1, "a waiter")
        second.command(*STEP, b"take", b"0", b"600000", b"second", b"30000", b"1")
        until(lambda: blocked() == 2, "two waiters")
        undoer.ask(*STEP, b"untake", b"0", b"0", b"first", b"")
        with marram.connect(url_of(server)) as db:
            job_id = db.queue("q").put("job")
            assert first.reply() == []
            assert second.reply() is None  # it is to ask again
            assert db.queue("q").take(timeout=0).id == job_id


@pytest.mark.parametrize("unique", [None, "once"])
def test_a_put_on_another_store_or_keyspace_is_refused(server, tmp_path, unique):
    with (
        marram.open(tmp_path / "one") as one,
        marram.open(tmp_path / "two", shared=True) as two,
        marram.open(tmp_path / "one" / ".." / "two", shared=True) as two_again,
        marram.connect(url_of(server)) as remote,
    ):
        handles = one, two, remote
        for db, other in [(one, two), (remote, one), *((db, db.keyspace(1)) for db in handles)]:
            with other.transaction() as t, pytest.raises(marram.InvalidArgument, match="same"):
                db.queue("q").put(1, on=t, unique=unique)
        for db, same in [(two, two_again), *((db, db.keyspace(0)) for db in handles)]:
            with same.transaction() as t:
                db.queue("q").put(1, on=t, unique=unique)


def test_handles_on_servers_count_as_one_store_if_they_have_the_same_address(server, tmp_path):
    with (
        marram.connect(url_of(server)) as db,
        marram.connect(url_of(server)) as same,
        marram.connect(url_of(server).replace("127.0.0.1", "localhost")) as alias,
        opened("DictDB", tmp_path) as foreign,
    ):
        for handle in (alias, foreign._db):
            with handle.transaction() as t, pytest.raises(marram.InvalidArgument, match="same"):
                db.queue("q").put(1, on=t)
        with same.transaction() as t:
            db.queue("q").put(1, on=t)
        assert db.queue("q").counts().ready == 1


def test_a_queue_for_threads_puts_on_a_batch_of_asyncio_and_on_a_mock(server):
    async def main():
        async with marram.connect_async(url_of(server)) as other, other.batch() as batch:
            queue.put("job", on=batch)

    with marram.connect(url_of(server)) as db:
        queue, mock = db.queue("q"), MagicMock()
        run(main)
        assert queue.take(timeout=0) is not None
        queue.put("job", on=mock)
        assert mock.put.called

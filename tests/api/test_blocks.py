"""Which writes are inside the block of a transaction or a batch, by how the block was entered."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import multiprocessing
import signal
import sys
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

import marram
from marram.api.handles import bypasses
from tests.api.client.faces import url_of
from tests.machine import IS_WINDOWS
from tests.server.serving import DEADLINE_S, Running, config_for

refused = partial(pytest.raises, marram.InvalidArgument, match="not part of it")


@pytest.fixture
def db(tmp_path):
    with marram.open(tmp_path, durability="none") as db:
        yield db


@pytest.fixture(params=["transaction", "batch"])
def kind(request):
    return request.param


def test_a_block_that_a_wrapper_has_entered_refuses(db, kind):
    @contextlib.contextmanager
    def wrapped():
        with getattr(db, kind)() as t:
            yield t

    @contextlib.contextmanager
    def wrapped_twice():
        with contextlib.ExitStack() as stack:
            yield stack.enter_context(wrapped())

    class UnitOfWork(contextlib.ExitStack):
        def __enter__(self):
            return self.enter_context(getattr(db, kind)())

    @wrapped()
    def decorated():
        db.put(b"k", b"1")

    for wrapper in (wrapped, wrapped_twice, UnitOfWork):
        with wrapper(), refused():
            db.put(b"k", b"1")
    with refused():
        decorated()
    assert db.increment(b"k") == 1


@pytest.mark.parametrize("where", ["directory", "server"])
def test_a_block_refuses_the_writes_of_a_second_handle_on_its_store(db, where, kind, tmp_path):
    with contextlib.ExitStack() as stack:
        if where == "server":
            url = url_of(stack.enter_context(Running(config_for(tmp_path / "served"))))
            one, two = (stack.enter_context(marram.connect(url)) for _ in range(2))
        else:
            paths = tmp_path / "shared", f"{tmp_path}/./shared"
            one, two = (stack.enter_context(marram.open(at, shared=True)) for at in paths)
        with getattr(one, kind)() as t:
            for write in (lambda: two.queue("mail").put("x"), lambda: two.put(b"k", b"1")):
                with refused():
                    write()
            two.dict("d").on(t).put("joined", 1)
            with two.lock("x"), two.batch() as beside:
                beside.put(b"beside", b"1")
            db.put(b"another store", b"1")
        assert (two.get_many([b"k", b"beside"]), two.dict("d")["joined"]) == ([None, b"1"], 1)


def test_a_generator_s_block_refuses_its_own_writes_and_not_its_consumer_s(db, kind):
    @contextlib.contextmanager
    def wrapped():
        with getattr(db, kind)():
            yield

    def keys(begin):
        with begin():
            yield b"k"
            with refused():
                db.put(b"own", b"1")

    for begin in (getattr(db, kind), wrapped):
        for key in keys(begin):
            db.increment(key)
    assert dict(db) == {b"k": b"2"}


@pytest.fixture
def held(db, kind):
    with getattr(db, kind)() as t:
        yield t


def test_a_test_writes_beside_the_block_of_its_fixture(db, held):
    assert db.increment(b"k") == 1


def test_wrappers_and_generators_for_asyncio_do_the_same(tmp_path, kind):
    async def main():
        @contextlib.asynccontextmanager
        async def wrapped():
            async with getattr(db, kind)():
                yield

        async def keys():
            async with wrapped():
                yield b"k"
                with refused():
                    await db.put(b"own", b"1")

        async with marram.open_async(tmp_path, durability="none") as db:
            async with contextlib.AsyncExitStack() as stack:
                await stack.enter_async_context(wrapped())
                with refused():
                    await db.put(b"k", b"1")
                with refused():
                    db.blocking.put(b"k", b"1")
            assert [await db.increment(key) async for key in keys()] == [1]

    asyncio.run(main())


def test_other_threads_and_tasks_go_on(tmp_path, kind):
    async def main():
        async with marram.open_async(tmp_path, durability="none") as db:
            task = asyncio.create_task(db.increment(b"n"))
            thread = threading.Thread(target=db.blocking.increment, args=(b"n",))
            async with getattr(db, kind)():
                await task
                thread.start()
                thread.join()
                # These two get a copy of the block's context.
                await asyncio.create_task(db.increment(b"n"))
                assert await asyncio.to_thread(db.blocking.increment, b"n") == 4
                with refused():
                    await db.increment(b"n")

    asyncio.run(main())


def test_a_block_that_one_job_of_a_thread_pool_has_entered_leaves_the_next_job_alone(db, kind):
    """That is how a web framework for asyncio runs the blocking code of two requests."""

    async def main():
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
        with contextlib.ExitStack() as stack:
            await asyncio.to_thread(stack.enter_context, getattr(db, kind)())
            assert await asyncio.to_thread(db.increment, b"n") == 1

    asyncio.run(main())


def test_a_signal_handler_goes_on(db, kind):
    def count(key, *_):
        db.increment(key)

    def once(number, frame):
        signal.signal(number, signal.SIG_IGN)
        db.increment(b"n")

    class Counter:
        def __call__(self, *_):
            db.increment(b"n")

    for handler in (lambda *_: db.increment(b"n"), partial(count, b"n"), once, Counter()):
        before = signal.signal(signal.SIGTERM, handler)
        try:
            with getattr(db, kind)():
                signal.raise_signal(signal.SIGTERM)
        finally:
            signal.signal(signal.SIGTERM, before)
    assert db.get(b"n") == b"4"


def test_a_finalizer_goes_on(db, kind):
    class Session:
        def __del__(self):
            db.increment(b"n")

    session = Session()
    weakref.finalize(session, db.increment, b"n")
    with getattr(db, kind)():
        del session
    assert db.get(b"n") == b"2"


def test_a_logging_handler_goes_on(db, kind):
    class Stored(logging.Handler):
        def emit(self, record):
            db.list(b"log").append(record.getMessage().encode())

    logger = logging.getLogger("stored")
    logger.addHandler(handler := Stored())
    try:
        with getattr(db, kind)():
            logger.error("no funds")
    finally:
        logger.removeHandler(handler)
    assert db.list(b"log").copy() == [b"no funds"]


@pytest.mark.slow
@pytest.mark.skipif(IS_WINDOWS, reason="Windows cannot fork")
@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")
def test_a_child_that_was_forked_inside_a_block_goes_on(tmp_path):
    with Running(config_for(tmp_path)) as server, marram.connect(url_of(server)) as db, db.batch():
        child = multiprocessing.get_context("fork").Process(target=db.put, args=(b"k", b"1"))
        child.start()
        child.join(DEADLINE_S)
        assert (child.exitcode, db.get(b"k")) == (0, b"1")


def test_a_block_that_is_dropped_refuses_nothing_and_costs_later_writes_nothing(db, kind):
    before = set(bypasses.OPEN)
    getattr(db, kind)().__enter__()
    assert before >= bypasses.OPEN
    assert db.increment(b"n") == 1


@pytest.mark.parametrize("kind", ["transaction", "batch"])
def test_a_block_ends_with_its_statement_wherever_an_interrupt_comes(db, kind):
    class Interrupt(BaseException):
        pass

    def interrupt(frame, event, argument):
        if frame.f_code.co_name == "__exit__":
            raise Interrupt

    block, tracer = getattr(db, kind)(), sys.gettrace()
    sys.settrace(interrupt)
    try:
        with block:
            block.put(b"inside", b"1")
    except Interrupt:
        db.put(b"after", b"1")
    finally:
        sys.settrace(tracer)
    assert dict(db.scan()) == {b"after": b"1"}


@pytest.mark.parametrize("kind", ["transaction", "batch"])
def test_a_block_is_guarded_although_its_wrapper_has_looked_for_its_exit(db, kind):
    block = getattr(db, kind)()
    assert hasattr(block, "__exit__")
    with contextlib.ExitStack() as stack:
        stack.enter_context(block)
        with refused():
            db.put(b"inside", b"1")
    db.put(b"after", b"1")


def test_dict_of_a_view_on_a_transaction_has_its_pairs(tmp_path):
    with marram.open(tmp_path, durability="none") as db, db.transaction() as t:
        rates = db.dict("rates").on(t)
        rates["de"] = 19
        assert dict(rates) == {**rates} == {"de": 19}

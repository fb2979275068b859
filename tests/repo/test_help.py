"""help() of each common call shows an example that runs after `import marram` alone.

An example is the indented block after a docstring's summary. As in the manual, the comment after
a print() is its expected output.
"""

from __future__ import annotations

import ast
import asyncio
import io
import pydoc
import re
from contextlib import chdir, redirect_stdout
from pathlib import Path
from tempfile import mkdtemp
from textwrap import dedent

import pytest

import marram
from tests.server.serving import serving
from tests.shared.crowd import wait_for_owners

pytestmark = pytest.mark.slow

METHODS = {
    "db": "get put delete scan put_many increment expire compare_and_set run transaction batch "
    "snapshot watch dict typed memoize lock queue",
    "dict": "get put edit",
    "queue": "put take task",
    "lock": "acquire",
}
ONLY_FOR_THREADS = ("run", "task")
"""For asyncio, the help of these methods refers to the blocking method."""


def example_of(call: object, name: str) -> str:
    found = re.search(r"\n\n( {4}.+(?:\n+ {4}.+)*)", pydoc.getdoc(call))
    assert found, f"help() of {name} has no example"
    assert re.search(rf"\.{name}\b", found[1]), f"the example of {name} does not call it"
    return dedent(found[1])


def examples_of(db: marram.Handle | marram.AsyncHandle, without: tuple[str, ...] = ()) -> list[str]:
    objects = {"db": db, "dict": db.dict("a"), "queue": db.queue("b"), "lock": db.lock("c")}
    return [
        example_of(getattr(objects[kind], name), name)
        for kind, names in METHODS.items()
        for name in names.split()
        if name not in without
    ]


def replaced(example: str, old: str, new: str) -> str:
    assert old in example
    return example.replace(old, new)


def check_output(example: str, folder: Path) -> None:
    """Run an example in a new directory below `folder`."""
    code = compile(example, "example", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT, dont_inherit=True)
    with chdir(mkdtemp(dir=folder)), redirect_stdout(io.StringIO()) as output:
        if coroutine := eval(code, {"__name__": "example", "marram": marram}):  # noqa: S307 - our docs
            asyncio.run(coroutine)
    expected = re.findall(r"print\(.*\)  # (.+)", example)
    assert expected and output.getvalue().splitlines() == expected, example


@pytest.mark.parametrize("shared", [False, True])
def test_the_examples_of_a_handle_print_what_they_say(tmp_path: Path, shared: bool) -> None:
    with marram.open(tmp_path / "data", shared=shared) as db:
        examples = examples_of(db)
    examples += [example_of(getattr(marram, name), name) for name in ("open", "Worker")]
    for example in examples:
        check_output(replaced(example, '"example"', f'"example", {shared=}'), tmp_path)


@pytest.mark.parametrize("shared", [False, True])
def test_the_examples_for_asyncio_print_what_they_say(tmp_path: Path, shared: bool) -> None:
    async def collect() -> list[str]:
        async with marram.open_async(tmp_path / "data", shared=shared) as db:
            return examples_of(db, without=ONLY_FOR_THREADS)

    for example in [*asyncio.run(collect()), example_of(marram.open_async, "open_async")]:
        check_output(replaced(example, '"example"', f'"example", {shared=}'), tmp_path)


def test_the_examples_of_a_client_print_what_they_say(tmp_path: Path) -> None:
    with serving(tmp_path / "data") as server:
        url = "marram://{}:{}".format(*server.address())
        example = example_of(marram.connect, "connect")
        check_output(replaced(example, "marram://localhost:7379", url), tmp_path)
        with marram.connect(url) as db:
            for example in examples_of(db):
                db.clear()
                check_output(replaced(example, 'open("example")', f"connect({url!r})"), tmp_path)


def test_the_example_of_redis_prints_what_it_says(tmp_path: Path) -> None:
    arguments = f"{str(tmp_path / 'data')!r}, store={{'linger': 0.1}}"
    check_output(replaced(example_of(marram.redis, "redis"), '"example"', arguments), tmp_path)
    wait_for_owners(str(tmp_path / "data"))


def test_the_examples_complete_the_jobs_that_they_take(tmp_path: Path) -> None:
    path = str(tmp_path / "data")
    for call in (marram.Handle.queue, marram.Queue.take):
        check_output(replaced(example_of(call, call.__name__), '"example"', repr(path)), tmp_path)
        with marram.open(path) as db:
            assert not any(db.queue("mails").counts())

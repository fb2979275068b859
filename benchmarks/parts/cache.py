"""marram.diskcache beside diskcache: a short program's first set(), and calls by 1 and 4 processes.

Threading: each turn has its own child processes.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from importlib import import_module, metadata
from random import Random

from benchmarks.kit.children import Meet, in_child, in_new_python, interpreted, together
from benchmarks.kit.contenders import wait_for_owner
from benchmarks.kit.report import Part, Row, Table
from benchmarks.kit.rounds import Figures, Run, check, timed

_TEXT = """\
`marram.diskcache.Cache` and diskcache's own run with their default settings, under which neither
waits for the disk. Values have 100 bytes. A transaction has one `get()` and two `set()`. The
first `set()` counts from the `import` on, with cached bytecode and a new directory. Most of
that time goes into imports: marram loads its engine before any thread starts, so that a
[fork](hosts.md) cannot inherit a half-made import from one."""

_MODULES = {"marram": "marram.diskcache", "diskcache": "diskcache"}
_VALUE = bytes(100)
_REPEATS = 20  # one pass over cached keys is too short to time
_FIRST_SET = """
import os, time
began = time.process_time()
from {module} import Cache
with Cache("cache") as cache:
    cache.set("key", "value")
    print(time.process_time() - began)
"""


def measure(run: Run) -> None:
    """Each turn has a new directory."""
    run.versions["diskcache"] = metadata.version("diskcache")
    for name in _MODULES:
        _first_set(run, name)  # caches the bytecode
    run.alternate(list(_MODULES), partial(_first_set, run), rounds=11)
    for count in (1, 4):
        run.alternate([*_MODULES, "interpreted"], partial(_calls, run, count))


def _first_set(run: Run, name: str) -> Figures:
    program = _FIRST_SET.format(module=_MODULES[name])
    with run.folder() as folder:
        return {"first set": 1000 * float(in_new_python(program, folder))}


def _calls(run: Run, count: int, name: str) -> Figures:
    if name == "interpreted":
        return interpreted(partial(_calls, run, count, "marram"))
    total = run.size(6000, 40)
    with run.folder() as folder:
        found = together(count, partial(_work, _MODULES[name], folder, count, total // count))
        if name == "marram":
            in_child(partial(wait_for_owner, f"{folder}/marram.store"))
    return {f"{count}-{call}": total / max(each[call] for each in found) for call in found[0]}


def _work(module: str, folder: str, count: int, calls: int, number: int, meet: Meet) -> Figures:
    """Return the seconds that one process needs for its calls of each kind."""
    own = [f"key-{number}-{at}" for at in range(calls)]
    others = Random(number).sample(
        [f"key-{(number + 1) % count}-{at}" for at in range(calls)], calls
    )
    with import_module(module).Cache(folder) as cache:

        def transact(key: str) -> None:
            with cache.transact(retry=True):
                cache.set("total", cache.get("total", 0) + 1)
                cache.set(key, b"new" + _VALUE[3:])

        def seconds(
            call: Callable[[str], object], keys: list[str], expected: object = None
        ) -> float:
            meet()
            took, answers = timed(lambda: list(map(call, keys)))
            check(expected is None or answers == [expected] * len(keys), f"from {module}")
            return took

        meet()
        cache.set(f"connected-{number}", _VALUE, retry=True)
        found = {
            "set": seconds(lambda key: cache.set(key, _VALUE, retry=True), own, expected=True),
            "get": seconds(cache.get, others, _VALUE),
            "get again": seconds(cache.get, others * _REPEATS, _VALUE) / _REPEATS,
            "incr": seconds(partial(cache.incr, retry=True), ["counter"] * calls),
            "transact": seconds(transact, own),
        }
        meet()
        check(cache["counter"] == cache["total"] == count * calls, f"the counters of {module}")
    return found


_CALLS = [
    Row("1-set", "1 process, `set()`"),
    Row("1-get", "1 process, `get()`"),
    Row("1-incr", "1 process, `incr()`"),
    Row("1-transact", "1 process, a transaction"),
    Row("4-set", "4 processes, `set()`"),
    Row("4-get", "4 processes, `get()` of what another one has set"),
    Row("4-get again", "4 processes, the same `get()` again"),
    Row("4-incr", "4 processes, `incr()` of one key"),
    Row("4-transact", "4 processes, a transaction"),
]
_START = [Row("first set", "a short program's first `set()`", is_time=True)]
_TABLES = [
    Table("calls a second of all processes", ["diskcache"], _CALLS, variant="interpreted"),
    Table("milliseconds of processor time", ["diskcache"], _START),
]
PART = Part("cache", "A cache", _TEXT, _TABLES, measure)

"""What a short program loads, and the stand-ins that keep it so (foundation/light.py)."""

from __future__ import annotations

import collections
import copy
import dataclasses
import inspect
import logging
import os
import pickle
import subprocess
import sys
import typing
from pathlib import Path

import pytest

import marram
from marram.foundation import light

MOST_OWN_MODULES = 116
SLOW = {"typing", "dataclasses", "logging", "re", "enum", "json", "inspect", "asyncio", "click"}
SLOW |= {"heapq", "weakref"}

FIRST_PUT = """
import sys, marram
for _ in "new", "again":
    with marram.open(sys.argv[1]) as db:
        db.put(b"k", b"v")
        db.get(b"k")
"""


def bare(program, *arguments):
    """Run a program in a Python that has loaded nothing, not even by .pth files."""
    path = os.pathsep.join([str(Path(marram.__file__).parents[1]), *sys.path])
    return subprocess.run(
        [sys.executable, "-S", "-c", program, *map(str, arguments)],
        env={**os.environ, "PYTHONPATH": path}, capture_output=True, text=True, check=False,
    )  # fmt: skip


def test_the_first_put_loads_few_modules_and_none_that_is_slow_to_import(tmp_path):
    done = bare(FIRST_PUT + "print(*[it.__name__ for it in sys.modules.values()])", tmp_path)
    loaded = set(done.stdout.split())

    assert done.returncode == 0, done.stderr
    assert not loaded & SLOW, "import from marram.foundation.light, or on first use"
    assert len([name for name in loaded if name.startswith("marram")]) <= MOST_OWN_MODULES


@pytest.mark.slow
def test_every_module_can_be_imported_on_top_of_the_placeholders(tmp_path):
    rest = """
import importlib, pkgutil
left_out = "marram.adapters.", "marram.diskcache.djangocache", "marram.__main__"
for found in pkgutil.walk_packages(marram.__path__, "marram."):
    if not found.name.startswith(left_out):
        importlib.import_module(found.name)
with marram.open(sys.argv[1], shared=True) as db:
    db.hash(b"h")[b"f"] = b"v"
    db.typed(str, int)["n"] = db.count()
    with db.lock("l"), db.transaction() as t:
        t.put(b"k", t.get(b"k") * 2)
    print(db.get(b"k"), db.verify().ok)
"""
    done = bare(FIRST_PUT + rest, tmp_path)

    assert done.stdout == "b'vv' True\n", done.stderr


@pytest.mark.slow
def test_marram_get_in_a_script_loads_no_parser_and_answers_as_the_full_command(tmp_path):
    with marram.open(tmp_path) as db:
        db[b"k"] = b"value"
    program = """
import atexit, sys
atexit.register(lambda: print("click" in sys.modules, file=sys.stderr))
from marram.cli.main import main
main()
"""

    def answer(*arguments):
        done = bare(program, "get", *arguments)
        return done.returncode, done.stdout, done.stderr

    assert answer("--dir", tmp_path, "k") == (0, "value", "False\n")
    assert answer("k", "--dir", tmp_path) == (0, "value", "False\n")
    assert answer("--dir", tmp_path, "x") == (1, "", "key not found\nFalse\n")
    assert answer(f"--dir={tmp_path}", "x") == (1, "", "key not found\nTrue\n")
    assert answer("--dir", tmp_path / "none", "k")[2].startswith("Error: ")


def test_a_warning_is_shown_although_logging_was_not_loaded():
    done = bare("""
import sys
from marram.foundation.light import logger
logger("marram.x").info("hidden")
assert "logging" not in sys.modules
logger("marram.x").warning("shown %d", 1)
sys.modules["logging"] = None  # as if no file could be opened
logger("marram.x").warning("shown %d", 2)
""")

    assert done.stderr == "shown 1\nshown 2\n"


def test_a_record_names_the_line_that_logged_it(caplog):
    with caplog.at_level(logging.INFO):
        light.logger("marram.x").info("hello")

    assert [(it.name, it.pathname) for it in caplog.records] == [("marram.x", __file__)]


def test_options_behave_as_a_frozen_dataclass():
    options = marram.Options("lsm", max_bytes=10)

    assert dataclasses.replace(options, max_bytes=0) == marram.Options(engine="lsm") != options
    assert marram.Options.__replace__(options, max_bytes=0).max_bytes == 0  # as copy.replace() does
    assert dataclasses.asdict(options)["engine"] == "lsm"
    assert inspect.signature(marram.Options).parameters["durability"].default == "sync"
    assert {pickle.loads(pickle.dumps(options)), copy.copy(options)} == {options}
    assert repr(options).startswith("Options(engine='lsm', durability='sync', ")
    with pytest.raises(dataclasses.FrozenInstanceError):
        options.max_bytes = 1
    for arguments, named in ((), {"colour": 1}), (("lsm",), {"engine": "lsm"}), ((0,) * 99, {}):
        with pytest.raises(TypeError, match=next(iter(named), "at most")):
            marram.Options(*arguments, **named)


def test_a_named_tuple_keeps_its_methods_its_defaults_and_its_types():
    position = marram.Position(1, sequence=2)

    assert (str(position), pickle.loads(pickle.dumps(position))) == ("1-2", (1, 2))
    assert typing.get_type_hints(marram.Position) == {"epoch": int, "sequence": int}


def test_positions_and_events_that_0_2_pickled_load_in_a_process_without_marram():
    position = b"cmarram.coding.position\nPosition\n(I1\nI2\ntR."
    event = b"cmarram.coding.event\nEvent\n."
    done = bare(f"import pickle; print(pickle.loads({position}), pickle.loads({event}).__name__)")

    assert done.stdout == "1-2 Event\n", done.stderr


@pytest.mark.parametrize("count", [1, 2, 8, 9])
def test_a_named_tuple_of_any_length_behaves_as_the_standard_one(count):
    fields = [f"field{n}" for n in range(count)]
    members = {"__annotations__": dict.fromkeys(fields, "int"), fields[-1]: 7}
    ours = type(light.NamedTuple)("Row", (light.NamedTuple,), members)
    standard = collections.namedtuple("Row", fields, defaults=[7])

    def seen(cls):
        row = cls(*range(count - 1))
        changed = row._replace(field0=9)
        return [
            repr(row), repr(changed), repr(copy.copy(row)), repr(cls._make(changed)),
            repr(cls(**row._asdict())), row.field0, hash(row), hasattr(row, "__dict__"),
            cls._fields, cls._field_defaults, cls.__match_args__, inspect.signature(cls),
        ]  # fmt: skip

    assert seen(ours) == seen(standard)
    with pytest.raises(TypeError, match=r"Row\.__new__.* 'colour'"):
        ours(*range(count), colour=1)
    with pytest.raises(ValueError, match="colour"):
        ours(*range(count))._replace(colour=1)


@pytest.mark.parametrize("before", ["enable", "disable"])
def test_loading_leaves_the_garbage_collector_as_it_was(before):
    done = bare(f"import gc, marram; gc.{before}(); marram.open; print(gc.isenabled())")

    assert done.stdout == f"{before == 'enable'}\n", done.stderr


def test_what_was_imported_is_not_scanned_afterwards():
    program = """
import gc, marram
gc.unfreeze()
gc.collect()
scanned = []
gc.callbacks.append(lambda *_: scanned.append(len(gc.get_objects(0))))
marram.open
[[] for _ in range(3000)]
print(max(scanned), gc.get_freeze_count())
"""
    most, frozen = map(int, bare(program).stdout.split())

    assert frozen == 0 or sys.version_info[:2] == (3, 12)  # which freezes immortal objects itself
    assert most < 5000


def test_loading_leaves_frozen_what_the_program_has_frozen():
    done = bare("import gc, marram; gc.freeze(); marram.open; print(gc.get_freeze_count())")

    assert int(done.stdout) > 1000, done.stderr


def test_options_and_acks_that_0_2_pickled_load():
    start = b"ccopyreg\n__newobj__\n("
    options = start + b"cmarram.options\nOptions\ntR(Vlsm\nVnone\nlb."
    acks = start + b"cmarram.client.levels\nAcks\ntR(I2\nI00\nNlb."

    assert pickle.loads(options) == marram.Options("lsm", "none")
    assert pickle.loads(acks) == marram.Acks(2, on_disk=False)

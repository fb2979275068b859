"""The stress test draws all that marram has, and notices what is wrong."""

from __future__ import annotations

import dataclasses
import os
import subprocess
import sys
from pathlib import Path

import click
import pytest

import marram
from marram.cli.app import marram as command_line
from marram.server.config import OPTIONS
from tests.system.stress import copies, knobs, options
from tests.system.stress.__main__ import parse_seeds
from tests.system.stress.events import Events
from tests.system.stress.handles import Handle
from tests.system.stress.operations import OPERATIONS, REDIS_ONLY, Step
from tests.system.stress.plan import EVENTS, all_features, draw
from tests.system.stress.seeds import OF_CI
from tests.system.stress.wires import Resp

HERE = Path(__file__).parent

_ONE_KEY = "it is a handle's method on a command line"
_REPORT = "it changes nothing"
COMMANDS_LEFT_OUT = {
    **dict.fromkeys(("get", "put", "delete", "scan", "shell", "checkpoint", "compact"), _ONE_KEY),
    **dict.fromkeys(("stats", "doctor", "version"), _REPORT),
    "promote": "test_switchovers.py runs it, and the event failover sends REPLICAOF",
    "follow": "it sends REPLICAOF; the event failover restarts the old primary as a replica",
    "diverged": "its writes were never acknowledged, so no model has them",
    "run": "it only sets variables for another program",
    "queue": "it is a queue's methods on a command line, and workers that tests/system/wear runs",
    "bench": "it is a test itself",
    "prove": "it is a test itself",
}


def test_each_option_is_drawn_or_left_out_for_a_reason() -> None:
    tables = [options.OF_STORES, options.OF_LSM, options.OF_SERVERS, options.LEFT_OUT]
    known = options.OF_SYSTEMS.union(*tables) - {"shared", "linger", "near_bytes"}
    of_stores = {field.name for field in dataclasses.fields(marram.Options)}
    source = "".join((HERE / f"{name}.py").read_text() for name in ("systems", "servers", "copies"))

    assert known == of_stores | {option.name for option in OPTIONS}
    assert [n for n in options.OF_SYSTEMS if n not in source and not n.endswith("_port")] == []


def test_each_command_makes_a_copy_or_is_left_out_for_a_reason() -> None:
    commands = command_line.list_commands(click.Context(command_line))

    assert copies.COMMANDS | COMMANDS_LEFT_OUT.keys() == set(commands)


def test_each_knob_is_found_and_has_a_name_of_its_own() -> None:
    calls = sum(text.count("knob(") for text in knobs.sources())

    assert calls == len(knobs.declared()) == len(set(knobs.declared()))
    assert knobs.SPECIAL.keys() <= set(knobs.declared())


def test_a_knob_is_shrunk_in_a_process_that_has_the_variable() -> None:
    program = "from marram.foundation.knobs import knob; print(knob('a.b', 9), knob('a.c', 9))"
    variables = os.environ | {"MARRAM_KNOBS": "a.b=2,x.y=3"}

    assert subprocess.check_output([sys.executable, "-c", program], env=variables) == b"2 9\n"


def test_the_seeds_of_ci_draw_every_feature() -> None:
    """If this fails, add a seed that `make stress SEEDS=1-500 ARGS='--plans --only ...'` shows."""
    assert all_features().difference(*(draw(seed).features() for seed in OF_CI)) == set()


def test_each_name_that_a_plan_draws_has_its_code(tmp_path: Path) -> None:
    with marram.open(tmp_path) as db:
        handle = Handle(db)

    assert set(OPERATIONS) == {name for name in vars(Step) if not name.startswith("_")}
    assert [n for n in OPERATIONS if not hasattr(Resp if n in REDIS_ONLY else handle, n)] == []
    assert [name for name in EVENTS if not hasattr(Events, name.replace(" ", "_"))] == []


def test_seeds_are_named_singly_or_in_ranges() -> None:
    assert parse_seeds(["3,5-7", "9", "ci"]) == [3, 5, 6, 7, 9, *OF_CI]


_PLANTED = {
    "keys are wrong": "marram.DB.close = lambda db, close=marram.DB.close: (db.clear(), close(db))",
    "Traceback (most": "import _thread; _thread.start_new_thread(lambda: 1 / 0, ())",
}


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="the stress test needs Linux")
@pytest.mark.parametrize("complaint", _PLANTED)
def test_a_planted_fault_fails_a_run_which_says_how_to_repeat_it(
    tmp_path: Path, complaint: str
) -> None:
    seed = next(
        plan.seed
        for plan in map(draw, range(1000))
        if plan.system == "embedded"
        and plan.steps == 20
        and not plan.copies
        and "asyncio" not in plan.traits
        and plan.is_shrunk
        and plan.writers > 1
    )
    planted = f"""
import sys
if sys.orig_argv[-1] == "tests.system.stress.program":
    import marram
    {_PLANTED[complaint]}
"""
    (tmp_path / "sitecustomize.py").write_text(planted)
    done = subprocess.run(
        [sys.executable, "-m", "tests.system.stress", str(seed), "--dir", str(tmp_path)],
        env=os.environ | {"PYTHONPATH": str(tmp_path)},
        cwd=HERE.parents[2],
        capture_output=True,
        text=True,
        check=False,
    )

    assert done.returncode == 1
    assert complaint in done.stdout
    assert f"make stress SEEDS={seed}\n" in done.stdout

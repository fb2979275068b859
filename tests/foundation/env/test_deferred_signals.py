"""Brief calls stay on the main thread only where no signal handler can tell.

The scenes run in a process of their own: interpreted, and without pytest's handlers and threads.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]


def check_scenes(tmp_path: Path, *names: str) -> None:
    variables = {name: text for name, text in os.environ.items() if "MARRAM_" not in name}
    done = subprocess.run(
        [sys.executable, "-m", "tests.foundation.env.signal_scenes", str(tmp_path), *names],
        cwd=ROOT,
        env=variables | {"MARRAM_PURE": "1"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.stdout.split() == list(names), done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("handler", ["raises", "writes", "installs_others"])
def test_a_handler_may_run_at_every_point_of_a_write(tmp_path: Path, handler: str) -> None:
    check_scenes(tmp_path, f"at_every_point_a_handler_{handler}")


def test_a_program_cannot_tell_that_its_handler_was_replaced(tmp_path: Path) -> None:
    check_scenes(
        tmp_path, "every_signal_is_delivered_after_the_call", "a_forked_child_gets_signals"
    )


def test_the_helper_thread_is_used_wherever_it_is_safer(tmp_path: Path) -> None:
    check_scenes(
        tmp_path,
        "beside_another_thread",
        "with_two_handlers",
        "with_a_sync",
        "while_the_lock_is_taken_a_second_interrupt_gets_out",
    )


def test_what_c_code_has_set_for_a_signal_is_kept(tmp_path: Path) -> None:
    check_scenes(tmp_path, "after_siginterrupt", "below_a_handler_in_c")

"""Sizes and counts at which the code takes another path, declared so that tests can shrink them.

    _STEP_BYTES: Final = knob("sstable.writer.step_bytes", 1 << 20)

With MARRAM_KNOBS=sstable.writer.step_bytes=100 a value of some hundred bytes takes the path of one
of some megabytes. Several settings are separated by commas. The variable is read once, at import,
so a knob costs no more than a constant, also when compiled, and child processes inherit it.

Knobs are for marram's own tests, and are not options: they change from release to release. A knob
may change speed and memory use, but never a result. So a number on which a stored format or a
protocol depends is not a knob, and processes with different knobs work together.

Not here: how far each knob can shrink (tests/stress/knobs.py).
Threading: constants.
"""

from __future__ import annotations

import os
from typing import Final

_GIVEN: Final = {
    name: int(value)
    for setting in os.environ.get("MARRAM_KNOBS", "").split(",")
    if setting
    for name, value in [setting.split("=")]
}


def knob(name: str, value: int) -> int:
    """Return `value`, unless MARRAM_KNOBS has another for `name`."""
    return _GIVEN.get(name, value)

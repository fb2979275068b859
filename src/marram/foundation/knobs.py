"""Sizes and counts at which the code takes another path, declared so that tests can shrink them.

    _STEP_BYTES: Final = knob("sstable.writer.step_bytes", 1 << 20)

With MARRAM_KNOBS=sstable.writer.step_bytes=100 a value of some hundred bytes takes the path of one
of some megabytes. Several settings are separated by commas. The variable is read once, at import,
so a knob costs no more than a constant, also when compiled, and child processes inherit it.

Knobs are for marram's own tests, and are not options: they change from release to release. A knob
may change speed and memory use, but never a result. So a number on which a stored format or a
protocol depends is not a knob, and processes with different knobs work together.

Not here: how far each knob can shrink (tests/system/stress/knobs.py).
Threading: constants.
"""

from __future__ import annotations

import os
from typing import Final


def _parse(setting: str) -> tuple[str, int]:
    name, _, value = setting.partition("=")
    # Refuse 0: a step of 0 keys or bytes looks like the end of the data, so a checkpoint would be
    # empty.
    if not value.isdecimal() or int(value) == 0:
        raise ValueError(
            f"MARRAM_KNOBS has {setting!r}, which is not NAME=NUMBER with a positive number. "
            "Unset the variable: it is only for marram's own tests."
        )
    return name, int(value)


_GIVEN: Final = dict(map(_parse, filter(None, os.environ.get("MARRAM_KNOBS", "").split(","))))


def knob(name: str, value: int) -> int:
    """Return `value`, unless MARRAM_KNOBS has another for `name`."""
    return _GIVEN.get(name, value)

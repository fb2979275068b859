"""Which tests `make test` runs: those that are not slow.

A test is slow if it has the mark `slow`, or if it is of a part that is slow as a whole, because
many short tests add up. In such a part, the mark `essential` keeps a test in `make test`.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

import pytest

_TESTS: Final = Path(__file__).parent

SLOW_FOLDERS: Final = frozenset(
    _TESTS / name
    for name in (
        # These start processes, or need other programs.
        *("cli", "foreign", "lab", "repo", "system/differential", "system/e2e"),
        # tests/system/contract has the essentials of these.
        *("api/client", "api/queues", "api/recipes"),
        # These are built around the store.
        *("diskcache", "storage/bucket", "storage/interchange", "storage/tools"),
    )
)
_SLOW_FACE: Final = re.compile(r"\[.*(Etcd|Groups?|Postgres)DB")  # tests/api/client/faces.py
_SLOW_FILE: Final = re.compile(r"^pytestmark = pytest\.mark\.slow$", re.MULTILINE)


def is_of_slow_part(item: pytest.Item) -> bool:
    """Whether a test is slow without having that mark."""
    if item.get_closest_marker("essential"):
        return False
    return not SLOW_FOLDERS.isdisjoint(item.path.parents) or bool(_SLOW_FACE.search(item.name))


def is_all_slow(path: Path) -> bool:
    """Whether this is a file of tests whose text shows that all of them are slow."""
    if not path.match("test_*.py"):
        return False
    text = path.read_text("utf-8")
    if _SLOW_FILE.search(text):
        return True
    return not SLOW_FOLDERS.isdisjoint(path.parents) and "mark.essential" not in text

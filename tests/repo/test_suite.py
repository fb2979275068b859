"""The suite itself: what `make test` leaves out, and what may decide a test's result."""

from __future__ import annotations

import warnings
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests import quick

TESTS = Path(__file__).parents[1]


def test_the_slow_folders_exist() -> None:
    assert [folder for folder in quick.SLOW_FOLDERS if not folder.is_dir()] == []


def test_only_a_file_without_quick_tests_is_left_unread() -> None:
    assert quick.is_all_slow(TESTS / "system/e2e/test_catch_up.py")  # by its folder
    assert quick.is_all_slow(TESTS / "shared/test_waits.py")  # by its mark
    assert not quick.is_all_slow(TESTS / "system/e2e/test_sigkill.py")
    assert not quick.is_all_slow(TESTS / "storage/log/test_log.py")


def test_a_property_gets_the_same_examples_each_time() -> None:
    def examples() -> list[bytes]:
        drawn: list[bytes] = []

        @given(st.binary(min_size=8))
        def draw(example: bytes) -> None:
            drawn.append(example)

        draw()
        return drawn

    assert examples() == examples()


def test_only_a_deprecation_that_concerns_marram_is_an_error() -> None:
    def warn(module: str) -> None:
        warnings.warn_explicit("outdated", DeprecationWarning, "file.py", 1, module)

    warn("redis.client")
    for module in ("marram.api.handle", "tests.api.test_types"):
        with pytest.raises(DeprecationWarning):
            warn(module)

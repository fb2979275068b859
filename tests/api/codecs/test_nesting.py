"""Values that are nested more deeply than Python can follow."""

from __future__ import annotations

from typing import Any

import pytest

import marram

DEPTH = 200_000


@pytest.mark.parametrize("kind", ["auto", "json", list[Any]])
def test_a_value_that_is_too_deep_raises_our_own_errors(tmp_path, kind):
    deep: list[Any] = []
    for _ in range(DEPTH):
        deep = [deep]
    with marram.open(tmp_path) as db:
        view = db.typed(str, kind)
        for write in (lambda: view.put("k", deep), lambda: db.queue("q", kind).put(deep)):
            with pytest.raises(marram.InvalidType, match="nested too deeply"):
                write()
        db.put(b"k", b"[" * DEPTH + b"]" * DEPTH)
        for read in (lambda: view["k"], lambda: list(view.scan()), lambda: view.get_many(["k"])):
            with pytest.raises(marram.WrongType, match="nested too deeply"):
                read()

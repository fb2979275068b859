"""Values that are nested more deeply than Python can follow."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from functools import reduce
from typing import Any

import msgspec
import pytest

import marram
from marram.api.codecs.values import encoded, value_codec

DEPTH = 200_000


class Holder(msgspec.Struct):
    content: Any


@dataclass
class Link:
    next: Link | None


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


def nested(depth, wrap=lambda inner: [inner], inner='"]]\\'):
    return reduce(lambda value, _: wrap(value), range(depth), inner)


def below(frames, call):
    return below(frames - 1, call) if frames else call()


@pytest.mark.parametrize("kind", ["auto", "json", "msgpack", "plain", list[Any], Holder])
def test_a_value_may_have_200_levels_and_no_more(kind):
    def value(depth):
        return Holder(nested(depth - 1)) if kind is Holder else nested(depth)

    codec = value_codec(kind)
    assert codec.decode(encoded(codec, value(200), "value")) == value(200)
    with pytest.raises(marram.InvalidType, match="nested more than 200 deep"):
        encoded(codec, value(201), "value")


@pytest.mark.parametrize("kind", ["auto", "json", "msgpack", list[Any]])
def test_brackets_in_strings_and_wide_values_are_no_levels(kind):
    codec, wide = value_codec(kind), [['\\"' + "[{" * 300, "\\", {"[": []}]] * 300
    assert codec.decode(encoded(codec, wide, "value")) == wide


def test_a_chain_of_classes_that_is_stored_can_be_read_from_a_deeper_stack():
    codec, stored = value_codec(Link), []
    for depth in range(10, 201, 10):
        with suppress(marram.InvalidType):
            stored.append(encoded(codec, nested(depth, Link, None), "value"))
    assert len(stored) >= 10
    assert type(below(180, lambda: codec.decode(stored[-1]))) is Link

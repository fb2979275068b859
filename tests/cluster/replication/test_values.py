"""A value is what dataclass(frozen=True, slots=True) makes of the same class."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import pytest

from marram.foundation.values import value


class Place:
    """Where something is."""

    row: int
    column: int = 7

    def next(self) -> int:
        return self.column + 1


class Nothing:
    """Has no fields."""


@pytest.mark.parametrize("made", (value, dataclass(frozen=True, slots=True)))
def test_a_value_is_equal_by_its_fields_and_never_changed(made: Any) -> None:
    place, nothing = made(Place), made(Nothing)
    one, same, other = place(1), place(row=1, column=7), place(1, 8)
    assert one == same != other
    assert hash(one) == hash(same)
    assert one != (1, 7)
    assert repr(one) == "Place(row=1, column=7)"
    assert (other.next(), place.__doc__) == (9, "Where something is.")
    match other:
        case place(row, column):
            assert (row, column) == (1, 8)
    assert nothing() == nothing() != one
    for change in (lambda: setattr(one, "row", 2), lambda: delattr(one, "row")):
        with pytest.raises(AttributeError):
            change()
    with pytest.raises(TypeError):
        place()
    assert not hasattr(one, "__dict__")
    assert (place.__module__, place.__qualname__) == (__name__, "Place")

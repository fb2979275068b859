"""Positions, as a program compares them."""

from marram.foundation.coding.position import Positions


def test_positions_of_several_shards_differ_exactly_if_they_are_not_equal():
    first, same, other = map(Positions, ("a:1-5,b:1-7", "a:1-5,b:1-7", "a:1-5,b:1-8"))
    assert (first == same, first != same) == (True, False)
    assert (first == other, first != other) == (False, True)

"""The functions of one factory have their own results, and all others have diskcache's keys."""

from __future__ import annotations

import threading
from functools import lru_cache, partial, wraps
from typing import Any

import pytest

from marram.diskcache import Cache, memoize_stampede


def scaled(factor: Any) -> Any:
    return lambda number: number * factor


@pytest.mark.parametrize("name", [None, "scaled"])
def test_the_functions_of_a_factory_have_their_own_results(cache: Cache, name: str | None) -> None:
    for memoize in (cache.memoize, partial(memoize_stampede, cache, 60)):
        cache.clear()
        for decorate in (lambda function: function, lru_cache):
            functions = [memoize(name=name)(decorate(scaled(factor))) for factor in (2, 3, 2)]
            assert [function(1) for function in functions] == [2, 3, 2]
            assert len(cache) == 2


def test_a_variable_counts_as_it_is_at_the_call_but_a_counter_does_not(cache: Cache) -> None:
    calls, seen = 0, {}

    @cache.memoize()
    def answer() -> int:
        nonlocal calls
        calls += 1
        seen[calls] = factor
        return factor

    for factor in (2, 2, 3, 3):
        assert answer() == factor
    assert calls == 2


def test_without_a_value_that_counts_the_key_is_diskcaches(cache: Cache) -> None:
    functions = [scaled(each) for each in (cache, threading.Lock(), threading.Thread())]
    keys = {cache.memoize("f")(each).__cache_key__(1) for each in functions}
    keys.add(cache.memoize("f", ignore={"factor"})(scaled(2)).__cache_key__(1))
    keys.add(cache.memoize("f")(max).__cache_key__(1))
    assert keys == {("f", 1, None)}


def test_the_clients_of_a_factory_have_their_own_results(cache: Cache) -> None:
    def asking(client: threading.Thread) -> Any:
        return cache.memoize()(lambda: client.name)

    clients = [threading.Thread(name=name) for name in ("Ada", "Bob")]
    assert [asking(each)() for each in clients * 2] == ["Ada", "Bob"] * 2
    assert len(cache) == 2


def test_the_state_of_a_decorator_does_not_count(cache: Cache) -> None:
    def limited(function: Any, last: float) -> Any:
        times = [last]

        @wraps(function)
        def wrapper() -> Any:
            nonlocal last
            times[0] = last = last + times[0]
            return function()

        return wrapper

    functions = [cache.memoize("f")(limited(scaled, now)) for now in (1.0, 2.0)]
    assert {each.__cache_key__() for each in functions} == {("f", None)}


def test_an_edit_of_the_code_keeps_the_results(cache: Cache) -> None:
    factor = 2
    assert cache.memoize("f")(lambda: factor)() == cache.memoize("f")(lambda: -factor)() == 2

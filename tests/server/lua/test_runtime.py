"""Scripts find what Redis gives them, leave nothing behind, and end nobody but themselves."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from itertools import chain, repeat
from typing import Any

import pytest

from marram.foundation.protocol.replies import ErrorReply, Reply

pytest.importorskip("lupa", reason="lupa is not installed: there are no scripts")

from marram.server.lua.runtime import MAX_BYTES, Host, Lua, ScriptError

BOMBS = """
return string.rep('x', 2 ^ 30)
local t = {} while true do t[#t + 1] = string.rep('x', 100000) .. #t end
local s = 'x' while true do s = s .. s end
return pcall(string.rep, 'x', 2 ^ 30) and 1 or string.rep('y', 2 ^ 30)
local t = {} for i = 1, 2 ^ 30 do t[i] = i end
local t while true do t = {t} end
return redis.call('big')
local s = string.rep('x', 2 ^ 26) return {s, s, s, s}
"""

# A script, and another that must not notice: it returns nothing but 1.
LEFTOVERS = """
rawset(_G, 'x', 1) | return rawget(_G, 'x') == nil
table.insert(_G, 1) | return rawget(_G, 1) == nil
table.insert(string, 1) | return string[1] == nil
string.rep = 1 | return type(string.rep) == 'function'
getmetatable('').__index.rep = 1 | return ('x'):rep(2) == 'xx'
setmetatable(_G, {}) | return pcall(function() return x end) == false
redis.call = 1 | return type(redis.call) == 'function'
cjson.encode_number_precision(3) | return cjson.encode_number_precision() == 14
redis.setresp(3) | return redis.call('none') == false
KEYS[1] = 5 | return KEYS[1] == nil
(function() return function() tonumber = 1 end end)()() | return tonumber('2') == 2
loadstring('redis = 1')() | return redis.call ~= nil
for k in pairs(math) do math[k] = nil end | return math.floor(1.5) == 1
local t = pairs(string) t.rep = 1 | return ('x'):rep(1) == 'x'
coroutine.wrap(function() x = 1 end)() | return pcall(function() return x end) == false
loadstring('x = 1')() | return pcall(function() return x end) == false
"""

OUT_OF_REACH = (
    "io os debug package require python dofile loadfile module print newproxy setfenv getfenv"
)


def run(lua: Lua, text: str, *args: bytes) -> Reply:
    return lua.run_function(lua.compile(text.encode()), list(args), 0, 0)


BIG = bytes(25 << 20)


class Commands(Host):
    """Stands for them."""

    def __init__(self, why: Iterator[str] | None = None) -> None:
        self.why = why or repeat("")

    def call(self, protocol: int, words: list[bytes]) -> Any:
        if words[0] == b"refused":
            return ErrorReply("ERR no")
        return {b"none": None, b"big": BIG}.get(words[0], words)

    def look(self) -> str:
        return next(self.why)

    def allows(self, words: list[bytes]) -> bool:
        return True


@pytest.fixture
def lua() -> Lua:
    return Lua(Commands(), "7.0.15")


def test_nothing_outlives_a_script(lua: Lua) -> None:
    for line in LEFTOVERS.strip().splitlines():
        first, _, second = line.partition("|")
        with suppress(ScriptError):
            run(lua, first)
        assert run(lua, second) == 1, line


def test_there_is_no_way_out(lua: Lua) -> None:
    for name in OUT_OF_REACH.split():
        with pytest.raises(ScriptError, match="nonexistent global"):
            run(lua, f"return {name}")
    with pytest.raises(ScriptError, match="nil value"):
        run(lua, "return loadstring('\\27Lua')()")
    assert run(lua, "local _, e = pcall(redis.call, {}) return type(e)") == b"string"


@pytest.mark.slow
def test_no_script_ends_the_process_by_taking_all_memory() -> None:
    lua = Lua(Commands(), "7.0.15", MAX_BYTES // 8)  # less is filled sooner
    for line in BOMBS.strip().splitlines():
        with pytest.raises(ScriptError, match="memory"):
            run(lua, line)
        for _ in range(3):
            assert run(lua, "return redis.call('x', ARGV[1])[2]", b"y" * 100_000) == b"y" * 100_000
        if lua.is_spent:
            lua = Lua(Commands(), "7.0.15", MAX_BYTES // 8)


def test_a_script_that_has_much_does_not_collect_garbage_all_the_time() -> None:
    lua = Lua(Commands(), "7.0.15", MAX_BYTES // 16)
    collections = run(
        lua,
        """
        local much, weak, count = {}, setmetatable({}, {__mode = 'k'}), 0
        for i = 1, 100000 do much[i] = {i} end
        for _ = 1, 1000000 do
          if not next(weak) then weak[{}], count = true, count + 1 end
        end
        return count
    """,
    )
    assert isinstance(collections, int)
    assert collections < 5


def test_a_script_that_has_to_end_ends_whatever_it_catches() -> None:
    lua = Lua(Commands(chain(["", ""], repeat("enough"))), "7.0.15")
    for text in (
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "local f = coroutine.wrap(function() while true do end end) while true do pcall(f) end",
    ):
        with pytest.raises(ScriptError, match="enough"):
            run(lua, text)
    assert run(lua, "return 1") == 1


def test_an_error_names_its_line(lua: Lua) -> None:
    for text, line in (
        ("\nreturn redis.call('refused')", 2),
        ("local function f()\n\nreturn redis.call('refused') end\nreturn f()", 3),
        (
            "local a = {1, true, 'x', 2.5}\nlocal function f(a, ...) return ... end\nf()\nf(nil)()",
            4,
        ),
    ):
        with pytest.raises(ScriptError) as caught:
            run(lua, text)
        assert caught.value.at == f"@user_script:{line}", text

"""native/lua.py, plain or compiled: values in both directions, replies and errors."""

from __future__ import annotations

from typing import Any

import pytest

from marram.foundation.native.lua import Interpreter

pytest.importorskip("lupa", reason="lupa is not installed: there is no Lua")

FIRST = b"""
local call, pcall, host, is_plain, prefix = ...
local function start(f, first, second) return f(first, second) end
local function make(text)
  return setfenv(assert(loadstring(text)), {
    call = call, pcall = pcall, host = host, is_plain = is_plain, prefix = prefix, type = type,
    error = error, select = select, rep = string.rep, try = _G.pcall,
  })
end
local function describe(what) return {tostring(what), 'here'} end
local function finish(...) return ... end
return describe, finish, start, make
"""

# What a command gave in RESP, and what is then true of `v`.
REPLIES = {
    b"$4\r\na\r\n\0\r\n": "v == 'a\\r\\n\\0'",
    b":-12\r\n": "v == -12",
    b"$-1\r\n": "v == false",
    b"*-1\r\n": "v == false",
    b"_\r\n": "v == nil",
    b"#t\r\n": "v == true",
    b"#f\r\n": "v == false",
    b",-1.5\r\n": "v.double == -1.5",
    b"(12345678901234567890123\r\n": "v.big_number == '12345678901234567890123'",
    b"+OK\r\n": "v.ok == 'OK'",
    b"-ERR no\r\n": "v.err == 'ERR no'",
    b"=7\r\ntxt:a b\r\n": "v.verbatim_string.format..v.verbatim_string.string == 'txta b'",
    b"*0\r\n": "type(v) == 'table' and #v == 0",
    b"*3\r\n*1\r\n:1\r\n$-1\r\n$0\r\n\r\n": "#v == 3 and v[1][1] == 1 and not v[2] and v[3] == ''",
    b"%2\r\n$1\r\na\r\n:1\r\n$1\r\nb\r\n*1\r\n:2\r\n": "v.map.a == 1 and v.map.b[1] == 2",
    b"~2\r\n$1\r\na\r\n:7\r\n": "v.set.a and v.set[7]",
}


class Mirror(Interpreter):
    """Gives back what it is asked."""

    def __init__(self) -> None:
        super().__init__(8 << 20)
        self.answer: Any = None
        self.heard: list[Any] = []
        self.start, self.make = self.begin(FIRST, b"=first", b"p")

    def called(self, words: list[Any]) -> Any:
        self.heard.append(words)
        return self.answer

    def asked(self, given: list[Any]) -> Any:
        self.heard.append(given)
        return tuple(given)

    def do(self, text: str, *words: bytes, keys: int = 0) -> Any:
        """Run a text, which finds two tables in `...`."""
        return self.run(self.start, self.call(self.make, text.encode()), list(words), 0, keys)


@pytest.fixture
def lua() -> Mirror:
    return Mirror()


def test_values_come_and_go(lua: Mirror) -> None:
    assert lua.do("return prefix") == b"p"
    assert lua.do("return (...)[1] .. #select(2, ...)", b"\0a", b"b", b"c", keys=1) == b"\0a2"
    assert lua.do("return host(nil, true, 'x\\0', 1, -2^53, 2^70, 0.5)") == (
        None,
        True,
        b"x\0",
        1,
        -(2**53),
        2.0**70,
        0.5,
    )
    assert [type(value) for value in lua.heard[0][3:]] == [int, int, float, float]
    lua.do("host({}, function() end)")
    assert not any(isinstance(value, bytes | int | None) for value in lua.heard[1])
    assert lua.do("") is None or lua.do("") == ()


def test_each_of_many_texts_comes_as_it_is(lua: Mirror) -> None:
    lua.do("for i = 1, 3000 do host(rep(i .. ' ', i % 40)) end")
    assert lua.heard == [[b"%d " % number * (number % 40)] for number in range(1, 3001)]


def test_a_function_that_python_has_stays(lua: Mirror) -> None:
    bodies = [lua.call(lua.make, b"return %d" % number) for number in range(100)]
    del bodies[::2]
    lua.collect()
    assert [lua.run(lua.start, body, [], 0, 0) for body in bodies] == list(range(1, 100, 2))


def test_only_what_is_a_list_is_plain(lua: Mirror) -> None:
    told = "local t = %s if is_plain(t) then return t end return 'no'"
    for text in ("{a = 1}", "{1, a = 2}", "{nil, 2}", "{{err = 'x'}}", "{type}"):
        assert lua.do(told % text) == b"no"
    assert lua.do(told % "{1, 'a', {2.5, false, true, {}}}") in (
        b"no",
        [1, b"a", [2, None, 1, []]],
    )


def test_a_reply_in_resp_is_what_redis_gives(lua: Mirror) -> None:
    for reply, claim in REPLIES.items():
        lua.answer = reply, 1
        assert lua.do(f"local v = call('x', 1) return {claim}"), claim
    assert lua.heard[0] == [b"x", 1]


def test_an_error_is_raised_or_returned(lua: Mirror) -> None:
    lua.answer = b"ERR no", 2
    assert lua.do("return pcall().err") == b"ERR no"
    assert lua.do("local ok, e = try(call) return (ok and 'raised not ' or '') .. e.err") == (
        b"ERR no"
    )


def test_an_error_that_leaves_call_is_told(lua: Mirror) -> None:
    with pytest.raises(MemoryError, match="not a word"):
        lua.call(lua.make, b"not a word")


def test_how_a_script_ended(lua: Mirror) -> None:
    assert lua.do("error('late', 0)") == (b"late", 2, b"here")
    assert lua.do("return rep('x', 2^24)") == (b"ERR not enough memory", 2)
    assert lua.do("return 'a', 1") == (b"a", 1)
    assert [lua.do(f"return {value}") for value in ("'a'", "-1", "nil")] == [b"a", -1, None]

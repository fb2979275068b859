"""Lua 5.1 with a limit of memory: what scripts run in.

Owns how values go to Lua and come back; not what scripts find there (server/lua/sandbox.lua).

    None, bytes             nil, string
    bool, int, float        boolean, number; a whole number comes back as int
    Function                a function of Lua's, which Python gives back
    Ellipsis, or anything   what Lua has beside these

L1  the first text gets four functions, and then what it is given: call(...) and pcall(...) ask
    called(), and host(...) asks asked(), whose tuple is several values. is_plain(table) says
    whether run() can return the table as it is, as a list.
L2  called() may also give (RESP, 1), and Lua gets the reply that is written there; or (text, 2),
    an error: call() raises {err = text}, and pcall() returns it.
L3  an error that leaves call() is MemoryError: whoever uses this catches all others in there. The
    interpreter may not be used any more.
L4  the first text returns describe(error), finish(...), and then what begin() returns. run() gives
    (text, 2, place) for an error, of which describe() made {text, place}; one text or number as it
    is; and what finish() returns for anything else.

Plain, it is lupa's, which ends the process if Lua needs memory at the wrong moment: its user sees
to it that there is some before Lua is given anything. Compiled, it is Lua's own API, for which lupa
brings the library; there nothing of Lua's runs unprotected.

Threading: one thread at a time.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, TypeAlias
from weakref import ref

from marram.foundation.native.bulks import ARRAY, Bulks

Function: TypeAlias = Any

# What Lua does here, since it can fail for want of memory without harm: making tables.
_TABLES = b"""
local called = ...
local error, find, sub, tonumber = error, string.find, string.sub, tonumber
local tostring, type, xpcall = tostring, type, xpcall

-- The value at a place of a RESP text, and where the next one begins.
local function read(text, at)
  local kind = sub(text, at, at)
  local stop = find(text, '\\r\\n', at, true)
  local line = sub(text, at + 1, stop - 1)
  at = stop + 2
  if kind == '$' or kind == '=' then
    local size = tonumber(line)
    if size < 0 then return false, at end
    local value = sub(text, at, at + size - 1)
    at = at + size + 2
    if kind == '$' then return value, at end
    return {verbatim_string = {format = sub(value, 1, 3), string = sub(value, 5)}}, at
  elseif kind == ':' then return tonumber(line), at
  elseif kind == '+' then return {ok = line}, at
  elseif kind == '-' then return {err = line}, at
  elseif kind == '_' then return nil, at
  elseif kind == '#' then return line == 't', at
  elseif kind == ',' then return {double = tonumber(line)}, at
  elseif kind == '(' then return {big_number = line}, at
  end
  local count, items = tonumber(line), {}
  if count < 0 then return false, at end
  if kind == '%' then
    for _ = 1, count do
      local name
      name, at = read(text, at)
      items[name], at = read(text, at)
    end
    return {map = items}, at
  end
  for i = 1, count do
    local item
    item, at = read(text, at)
    if kind == '~' then items[item] = true else items[i] = item end
  end
  return kind == '~' and {set = items} or items, at
end

local function pcall(...)
  local value, kind = called(...)
  if kind == 1 then return (read(value, 1)) end
  if kind then return {err = value}, true end
  return value
end

local function call(...)
  local value, is_error = pcall(...)
  if is_error then error(value, 0) end
  return value
end

local describe, finish

local function ended(ok, ...)
  if ok then return ... end
  local what = ...
  if type(what) == 'table' then return what[1], 2, what[2] end
  return 'ERR ' .. tostring(what), 2
end

local function run(start, body, first, second)
  first, second = read(first, 1), read(second, 1)
  return ended(xpcall(function() return finish(start(body, first, second)) end, describe))
end

local function ready(a, b, ...)
  describe, finish = a, b
  return ...
end

return run, ready, call, function(...) return (pcall(...)) end, function() return false end
"""


class Interpreter:
    """One; its user says what called() and asked() do. Raises ImportError: lupa is missing."""

    def __init__(self, max_bytes: int) -> None:
        from lupa import lua51

        self._errors = lua51.LuaError
        self._lua = lua51.LuaRuntime(
            encoding=None, register_eval=False, register_builtins=False,
            unpack_returned_tuples=True, max_memory=max_bytes,
        )  # fmt: skip
        self._run: Any = None

    def begin(self, text: bytes, name: bytes, *given: Any) -> Any:
        """Run the first text (L1); what it returns beyond its first two functions (L4)."""
        me = ref(self)  # Lua would keep it alive, and it Lua
        own: Any = me  # which is there as long as Lua runs
        self._run, ready, call, pcall, is_plain = self._lua.execute(
            _TABLES, lambda *words: own().called(list(words)), name=b"=tables"
        )
        return ready(*self._lua.execute(
            text, call, pcall, lambda *asked: own().asked(list(asked)), is_plain, *given, name=name
        ))  # fmt: skip

    def run(
        self, start: Function, body: Function, words: Sequence[bytes], at: int, stop: int
    ) -> Any:
        """start(body, words[at:stop], words[stop:]), both as tables; how it ended (L4)."""
        return self.call(self._run, start, body, _wire_of(words[at:stop]), _wire_of(words[stop:]))

    def call(self, function: Callable[..., Any], *given: Any) -> Any:
        """function(*given); what it returns (L3)."""
        try:
            return function(*given)
        except self._errors as error:
            raise MemoryError(str(error) or "not enough memory") from None

    def used_bytes(self) -> int:
        """What Lua takes now."""
        return self._lua.get_memory_used()  # type: ignore[no-any-return]

    def collect(self) -> None:
        """Have Lua let go of what nothing uses."""
        self._lua.gccollect()

    def called(self, words: list[Any]) -> Any:
        """What call(*words) gives (L2); never raises. Here, nil."""

    def asked(self, given: list[Any]) -> Any:
        """What host(*given) gives; never raises. Here, nil."""


def _wire_of(words: Sequence[bytes]) -> bytes:
    return b"*%d\r\n%b" % (len(words), Bulks(ARRAY, list(words)).wire)

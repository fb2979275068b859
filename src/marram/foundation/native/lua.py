"""Lua 5.1 with a memory limit: the interpreter that runs scripts.

Values cross between Python and Lua like this:

    None, bytes             nil, string
    bool, int, float        boolean, number; a whole number comes back as int
    Function                a Lua function, which Python can only pass back
    Ellipsis, or anything   any other Lua value

The user of this module subclasses Interpreter, and calls begin() with a bootstrap chunk. That chunk
receives four functions, followed by the arguments of begin():

    call(...), pcall(...)   run a command, by calling called()
    host(...)               calls asked(); a tuple that it returns becomes several values
    is_plain(table)         whether run() can return the table unchanged, as a list

The chunk must return two functions, describe(error) and finish(...), followed by the values for
begin() to return. run() uses the two on the outcome of each script.

Any error that escapes Interpreter.call() is raised as MemoryError, so the Lua code must catch all
other errors itself. After a MemoryError the interpreter must not be used again.

The fallback uses lupa, which aborts the process if Lua runs out of memory at the wrong moment. So
the user must make sure that there is free memory before it passes anything to Lua. The compiled
form calls Lua's C API in lupa's library, and runs all Lua code in protected mode.

Not here: the environment that scripts see (server/lua/sandbox.lua).
Threading: one thread at a time.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, TypeAlias
from weakref import ref

from marram.foundation.native.bulks import ARRAY, Bulks

Function: TypeAlias = Any

# Tables are built by Lua code, because running out of memory there does no harm.
_TABLES = b"""
local called = ...
local error, find, sub, tonumber = error, string.find, string.sub, tonumber
local tostring, type, xpcall = tostring, type, xpcall

-- Parse the RESP value at position `at`; return it, and the position of the next one.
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
    """A Lua state. A subclass defines called() and asked(). Raises ImportError without lupa."""

    def __init__(self, max_bytes: int) -> None:
        from lupa import lua51

        self._errors = lua51.LuaError
        self._lua = lua51.LuaRuntime(
            encoding=None,
            register_eval=False,
            register_builtins=False,
            unpack_returned_tuples=True,
            max_memory=max_bytes,
        )
        self._run: Any = None

    def begin(self, text: bytes, name: bytes, *given: Any) -> Any:
        """Run the bootstrap chunk `text`; return its results after the first two functions."""
        me = ref(self)  # a strong reference from Lua would be a cycle that is never collected
        own: Any = me  # the referent is always alive while Lua runs
        self._run, ready, call, pcall, is_plain = self._lua.execute(
            _TABLES, lambda *words: own().called(list(words)), name=b"=tables"
        )
        return ready(
            *self._lua.execute(
                text,
                call,
                pcall,
                lambda *asked: own().asked(list(asked)),
                is_plain,
                *given,
                name=name,
            )
        )

    def run(
        self, start: Function, body: Function, words: Sequence[bytes], at: int, stop: int
    ) -> Any:
        """Call start(body, words[at:stop], words[stop:]), with both slices as tables.

        A single string or number is returned as it is, and any other result as finish() returns it.
        For an error, which describe() turns into {text, place}, the result is (text, 2, place).
        """
        return self.call(self._run, start, body, _wire_of(words[at:stop]), _wire_of(words[stop:]))

    def call(self, function: Callable[..., Any], *given: Any) -> Any:
        """Return function(*given). Raises MemoryError for any error in Lua."""
        try:
            return function(*given)
        except self._errors as error:
            raise MemoryError(str(error) or "not enough memory") from None

    def used_bytes(self) -> int:
        """The memory that Lua uses now."""
        return self._lua.get_memory_used()  # type: ignore[no-any-return]

    def collect(self) -> None:
        """Run Lua's garbage collector."""
        self._lua.gccollect()

    def called(self, words: list[Any]) -> Any:
        """The result of call(*words) in Lua; nil unless overridden. It must not raise.

        Besides a value, it may return (reply, 1), and Lua gets that RESP reply decoded. Or it may
        return (text, 2) for an error: call() then raises {err = text}, and pcall() returns that.
        """

    def asked(self, given: list[Any]) -> Any:
        """The result of host(*given) in Lua; nil unless overridden. It must not raise."""


def _wire_of(words: Sequence[bytes]) -> bytes:
    return b"*%d\r\n%b" % (len(words), Bulks(ARRAY, list(words)).wire)

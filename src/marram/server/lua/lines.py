"""Removes tail calls from Lua 5.1 bytecode, so that an error in `return f()` has a line number.

A tail call replaces the caller's stack frame, and with it the line that an error should name.
keep_lines() turns each tail call into a normal call. The next instruction already returns its
results, so nothing else has to change. Redis does not need this: its functions are written in C,
and Lua keeps the frame of a C function's caller.

The same pass finds out whether the code assigns to a global.

Threading: pure functions.
"""

from __future__ import annotations

from struct import Struct
from typing import Final

_HEADER: Final = b"\x1bLuaQ\x00\x01\x04\x08\x04\x08\x00"
"""Lua 5.1, little-endian, with 4-byte ints and 8-byte sizes and numbers. Bytecode with another
header is left as it is.
"""

_INT: Final = Struct("<i")
_SIZE: Final = Struct("<q")
_SET_GLOBAL: Final = 7
_CALL: Final = 28
_TAIL_CALL: Final = 29
_OPCODE: Final = 0x3F
_CONSTANT_SIZES: Final = {0: 0, 1: 1, 3: 8}  # nil, boolean, number; 4 is a string


def keep_lines(dumped: bytes) -> tuple[bytes, bool]:
    """Return the output of string.dump() without tail calls, and whether it may set a global."""
    if not dumped.startswith(_HEADER):
        return dumped, True
    code = bytearray(dumped)
    _, sets_globals = _change(code, len(_HEADER))
    return bytes(code), sets_globals


def _change(code: bytearray, at: int) -> tuple[int, bool]:
    """Patch the function that begins at offset `at`, and the functions nested in it.

    Returns the offset of its end, and whether any of them sets a global.
    """
    sets_globals = False
    at = _after_string(code, at)  # the name of its source
    # Skip the first and last line, the counts of upvalues and parameters, the vararg flag, and the
    # stack size.
    at += 2 * 4 + 4
    count, at = _count(code, at)
    for place in range(at, at + 4 * count, 4):
        opcode = code[place] & _OPCODE
        if opcode == _TAIL_CALL:
            code[place] = code[place] & ~_OPCODE | _CALL
        elif opcode == _SET_GLOBAL:
            sets_globals = True
    at += 4 * count
    count, at = _count(code, at)
    for _ in range(count):
        kind = code[at]
        at = _after_string(code, at + 1) if kind == 4 else at + 1 + _CONSTANT_SIZES[kind]
    count, at = _count(code, at)
    for _ in range(count):
        at, inner_sets = _change(code, at)
        sets_globals = sets_globals or inner_sets
    count, at = _count(code, at)
    at += 4 * count  # a line for each instruction
    count, at = _count(code, at)
    # Skip the local variables. Each has a name and a range of instructions.
    for _ in range(count):
        at = _after_string(code, at) + 2 * 4
    count, at = _count(code, at)
    for _ in range(count):  # names of upvalues
        at = _after_string(code, at)
    return at, sets_globals


def _count(code: bytearray, at: int) -> tuple[int, int]:
    return _INT.unpack_from(code, at)[0], at + 4


def _after_string(code: bytearray, at: int) -> int:
    return int(_SIZE.unpack_from(code, at)[0]) + at + 8

"""The hash of a function's code, of its key=, and of the format of its results.

It is taken from the code object that runs, so it needs no source file. Line numbers, the file's
name, comments and docstrings do not count. Nor does Python's version, unless it compiles the source
to other instructions.

Not here: the other functions and the globals that the code uses (reach.py).
Threading: pure functions.
"""

from __future__ import annotations

import dis
import re
from bisect import bisect_left
from collections.abc import Iterator
from functools import lru_cache
from inspect import getargs
from itertools import pairwise
from operator import attrgetter
from types import CodeType, FunctionType
from typing import Any, Final

from marram.api.codecs.declared import classes_named
from marram.api.codecs.plain import PlainCodec
from marram.api.codecs.values import Codec, KindCodec
from marram.api.memo.classes import annotation_form
from marram.api.memo.forms import Form, digest_of, json_of
from marram.api.memo.layers import layers_of
from marram.api.memo.uses import PADDING

# A script's classes and functions are the same if the script is imported as a module.
_without_module: Final = attrgetter("__qualname__")
_ABOUT_A_CLASS: Final = ("__doc__", "__firstlineno__")
_FUSED: Final = re.compile(r"(?:LOAD|STORE)_FAST")


def hash_of(function: object, values: Codec[Any], key: object = None) -> str:
    """Return the hash, in hex, of a function's code, its key= function and its result's format."""
    codes = [_code_form(each) for each in (function, key) if each is not None]
    return digest_of(json_of([*codes, _format_form(values)]))


def code_of_format(values: Codec[Any]) -> list[object]:
    """Return the classes and functions that encode and decode the results."""
    if isinstance(values, KindCodec):
        return [*classes_named([values.kind])]
    return [] if isinstance(values, PlainCodec) else [values.encode, values.decode]


def _code_form(function: object) -> Form:
    """Return the hash of a function's code, or its name if it is not written in Python."""
    inner = layers_of(function)[-1]
    return code_hash(inner.__code__) if type(inner) is FunctionType else annotation_form(inner)


def _format_form(values: Codec[Any]) -> Form:
    if isinstance(values, KindCodec):
        kind = values.kind.__name__ if values.kind in (str, bytes) else values.kind
        return annotation_form(kind, _without_module)
    # Leave out a PlainCodec's classes, so that adding a class keeps the stored results.
    if isinstance(values, PlainCodec):
        return "plain"
    return [annotation_form(each, _without_module) for each in (values.encode, values.decode)]


@lru_cache(maxsize=4096)
def code_hash(code: CodeType) -> str:
    """Return the hash of the code alone, in hex."""
    bytecode = dis.Bytecode(code)
    steps = [step for step in bytecode if step.opname not in PADDING]
    skipped = {
        step.offset
        for before, after in pairwise(steps)
        if after.opname == "STORE_NAME" and after.argval in _ABOUT_A_CLASS
        for step in (before, after)
    }
    parts = [part for step in steps if step.offset not in skipped for part in _parts(step, code)]
    offsets = [offset for offset, _, _ in parts]
    # Replace each jump's offset by the index of its target, because offsets depend on padding.
    instructions: list[Form] = [
        [name, bisect_left(offsets, argument) if isinstance(argument, int) else argument]
        for _, name, argument in parts
    ]
    handlers: list[Form] = [
        [bisect_left(offsets, offset) for offset in entry[:3]]
        for entry in vars(bytecode)["exception_entries"]
    ]
    return digest_of(json_of([repr(getargs(code)), instructions, handlers]))


def _parts(step: dis.Instruction, code: CodeType) -> Iterator[tuple[int, str, int | str]]:
    """Yield the offset, name and argument of an instruction. Only a jump's argument is an int."""
    # Ignore _BORROW, which depends on whether Python has fused the load with its neighbour.
    name = step.opname.replace("_BORROW", "")
    if step.opcode in dis.hasjrel:
        yield step.offset, name, step.argval
    elif step.opcode in dis.hasconst:
        # Use the constant's value and not its index, which a docstring would shift.
        yield step.offset, name, _constant(code.co_consts[step.arg or 0])
    elif len(names := _FUSED.findall(name)) > 1:
        # Split a fused instruction. Python fuses only within a line, so line breaks would otherwise
        # change the hash.
        yield from ((step.offset, *each) for each in zip(names, step.argval, strict=True))
    else:
        yield step.offset, name, step.argrepr or str(step.arg)


def _constant(value: object) -> str:
    if isinstance(value, CodeType):
        return code_hash(value)
    if isinstance(value, frozenset):
        # Sort the items, because a set's order differs between processes.
        return repr(sorted(map(repr, value)))
    return repr(value)

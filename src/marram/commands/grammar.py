"""Helpers to describe a command's arguments (spec.Arg), and the arguments that many rows share.

A row either builds its arguments from these pieces, or writes them as text for syntax(). The
description is documentation for COMMAND DOCS, HELP and the shell; handlers do their own parsing.

Threading: immutable values.
"""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Final

from marram.commands.spec import Arg, flags

KEY: Final = Arg("key", "key")
KEYS: Final = Arg("key", "key", multiple=True)
VALUE: Final = Arg("value")

START: Final = Arg("start", "integer")
END: Final = Arg("end", "integer")


def word(token: str) -> Arg:
    """A literal word, e.g. NX."""
    return Arg(token.lower(), "pure-token", token)


def one_of(name: str, *parts: Arg) -> Arg:
    """Exactly one of the parts."""
    return Arg(name, "oneof", parts=parts)


def block(name: str, *parts: Arg) -> Arg:
    """All of the parts, in order."""
    return Arg(name, "block", parts=parts)


def optional(arg: Arg) -> Arg:
    """A copy of the argument that may be left out."""
    return replace(arg, optional=True)


def repeated(arg: Arg) -> Arg:
    """A copy of the argument that may be given more than once."""
    return replace(arg, multiple=True)


_SECONDS: Final = Arg("seconds", "integer", "EX")
_MILLISECONDS: Final = Arg("milliseconds", "integer", "PX")
_SECONDS_AT: Final = Arg("unix-time-seconds", "unix-time", "EXAT")
_MILLISECONDS_AT: Final = Arg("unix-time-milliseconds", "unix-time", "PXAT")
EXPIRY: Final = (_SECONDS, _MILLISECONDS, _SECONDS_AT, _MILLISECONDS_AT)
"""The four ways to name a deadline in an option."""


_WORD: Final = re.compile(r"\.\.\.|[][()|]|[^][()|\s.]+")
_INTEGERS: Final = flags(
    "numkeys numfields count index start stop rank len offset cursor limit num-matches"
    " element-count seconds milliseconds"
)
_TYPES: Final = {
    "key": "key", "source": "key", "destination": "key", "destkey": "key", "sourcekey": "key",
    "pattern": "pattern", "unix-time-seconds": "unix-time", "unix-time-milliseconds": "unix-time",
}  # fmt: skip
_DOUBLES: Final = flags("increment score timeout weight longitude latitude radius width height")


def syntax(text: str) -> tuple[Arg, ...]:
    """Parse a usage text such as "key [NX|XX] [COUNT count] (score member)...".

    [] marks what is optional, () groups, | separates choices, and "..." means once or more. Words
    in capitals are keywords. An argument's type follows from its name.
    """
    words = _WORD.findall(text)
    words.reverse()
    found = _sequence(words)
    assert not words, text
    return tuple(found)


def _sequence(words: list[str]) -> list[Arg]:
    """Parse arguments up to a closing bracket or a bar. `words` is a stack, the next one last."""
    found: list[Arg] = []
    while words and words[-1] not in ("]", ")", "|"):
        name = words.pop()
        if name in ("[", "("):
            arg = _bracket(words)
            arg = optional(arg) if name == "[" else arg
        elif name.isupper():
            arg = word(name)
            names = []
            while words and (words[-1].islower() or words[-1] == "..."):
                names.append(words.pop())
            rest = _sequence(names[::-1])
            if len(rest) == 1:
                arg = replace(rest[0], token=name)
            elif rest:
                arg = replace(block(name.lower(), *rest), token=name)
        else:
            type_ = "integer" if name in _INTEGERS else "double" if name in _DOUBLES else "string"
            arg = Arg(name, _TYPES.get(name, type_))
        if words and words[-1] == "...":
            words.pop()
            arg = repeated(arg)
        found.append(arg)
    return found


def _bracket(words: list[str]) -> Arg:
    choices = [_sequence(words)]
    while words.pop() == "|":
        choices.append(_sequence(words))
    parts = [args[0] if len(args) == 1 else block(args[0].name, *args) for args in choices]
    return parts[0] if len(parts) == 1 else one_of(parts[0].name, *parts)

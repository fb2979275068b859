"""How a command is declared: declare(), and the usage text that describes its arguments.

A usage text reads like Redis's documentation:

    key value [condition: NX|XX] [EX seconds] (score member)... [DB db:integer]

    [...]          what is optional
    (...)          a group
    a|b            a choice
    ...            once or more
    CAPITALS       a keyword. The names that follow it, or a labelled group, are its arguments
    label:         names the group that it opens, which otherwise has the name of its first part
    name:type      an argument's type, where it does not follow from the name (_TYPES)

It is documentation for COMMAND DOCS, HELP and the shell; handlers do their own parsing.

Not here: what a declaration's fields mean (spec.py); commands with subcommands (subcommands.py).
Threading: immutable values.
"""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Any, Final

from marram.commands.spec import Arg, Command, Handler

EXPIRY: Final = "EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds"
"""The four ways to name a deadline in an option."""

_WORD: Final = re.compile(r"\.\.\.|[][()|]|[^][()|\s.]+")
_NAMES: Final = {
    "key": "key source destination destkey sourcekey",
    "integer": "numkeys numfields count index start stop rank len offset cursor limit num-matches "
    "element-count seconds milliseconds",
    "double": "increment score timeout weight longitude latitude radius width height",
    "unix-time": "unix-time-seconds unix-time-milliseconds",
    "pattern": "pattern",
    "string": "",
}
_TYPES: Final = {name: type_ for type_, names in _NAMES.items() for name in names.split()}
"""The type of an argument by its name. Arguments that are not listed have the type "string"."""


def declare(
    group: str,
    name: str,
    run: Handler,
    arity: int,
    words: str,
    usage: str,
    summary: str,
    **facts: Any,
) -> Command:
    """Build a command's declaration.

    name: "client|list" for a subcommand, whose arity counts both names. words: its flags.
    facts: any further fields of Command. Two of them have other defaults here:

    keys: the first argument if that is a key, or all arguments if it is "key...".
    complexity: O(1) for a command that is fast or has a control handler, and otherwise O(N).
    """
    flags, args = frozenset(words.split()), syntax(usage)
    if args and args[0].type == "key" and not (args[0].optional or args[0].token):
        first = 2 if "|" in name else 1
        facts.setdefault("keys", (first, -1 if args[0].multiple else first, 1))
    facts.setdefault("complexity", "O(1)" if "fast" in flags or facts.get("control") else "O(N)")
    return Command(name, run, arity, flags, group, summary, args=args, **facts)


def syntax(text: str) -> tuple[Arg, ...]:
    """Parse a usage text."""
    words = _WORD.findall(text)
    words.reverse()
    found = _sequence(words)
    assert not words, text
    return tuple(found)


# In the functions below, `words` is a stack whose last item is the next word.


def _sequence(words: list[str]) -> list[Arg]:
    """Parse arguments up to a closing bracket or a bar."""
    found: list[Arg] = []
    while words and words[-1] not in ("]", ")", "|"):
        word = words.pop()
        if word in ("[", "("):
            arg = _group(words)
            arg = replace(arg, optional=True) if word == "[" else arg
        elif word.isupper():
            arg = _keyword(word, words)
        else:
            name, _, type_ = word.partition(":")
            arg = Arg(name, type_) if type_ in _NAMES else Arg(word, _TYPES.get(word, "string"))
        if words and words[-1] == "...":
            words.pop()
            arg = replace(arg, multiple=True)
        found.append(arg)
    return found


def _keyword(token: str, words: list[str]) -> Arg:
    """Parse the arguments that belong to a keyword."""
    if len(words) > 1 and words[-1] == "(" and words[-2].endswith(":"):
        words.pop()
        return replace(_group(words), token=token)
    names = []
    while words and (words[-1].islower() or words[-1] == "..."):
        names.append(words.pop())
    if not names:
        return Arg(token.lower(), "pure-token", token)
    return replace(_block(_sequence(names[::-1]), token.lower()), token=token)


def _group(words: list[str]) -> Arg:
    """Parse the contents of a pair of brackets, and consume the closing bracket."""
    label = words.pop()[:-1] if words[-1].endswith(":") else ""
    choices = [_sequence(words)]
    while words.pop() == "|":
        choices.append(_sequence(words))
    if len(choices) == 1:
        return Arg(label, "block", parts=tuple(choices[0])) if label else _block(choices[0])
    parts = tuple(_block(args) for args in choices)
    return Arg(label or parts[0].name, "oneof", parts=parts)


def _block(args: list[Arg], name: str = "") -> Arg:
    """Combine several arguments into one "block" argument. A single argument stays as it is."""
    return args[0] if len(args) == 1 else Arg(name or args[0].name, "block", parts=tuple(args))

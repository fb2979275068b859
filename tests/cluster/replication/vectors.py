"""The test vectors of etcd-io/raft as cases: what is done, and what comes of it."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

FOLDER = Path(__file__).parent / "raft"


class Case(NamedTuple):
    """A command with its arguments, the lines below it, and the output."""

    command: str
    arguments: dict[str, str]
    lines: list[str]
    output: list[str]


def cases(path: Path) -> Iterator[Case]:
    """The cases of a file, in order."""
    text = re.sub(r"^#.*\n", "", path.read_text(), flags=re.M)
    for block in re.finditer(r"^(\S.*\n(?:.+\n)*?)----\n((?:.+\n)*)", text, re.M):
        first, *lines = block[1].splitlines()
        command, _, rest = first.partition(" ")
        found = re.findall(r"(\w+)=(?:\(([^)]*)\)|(\S+))", rest)
        yield Case(command, {n: a or b for n, a, b in found}, lines, block[2].splitlines())


def ids(text: str) -> list[bytes]:
    """ "1, 2" as node ids."""
    return [part.strip().encode() for part in text.split(",") if part.strip()]

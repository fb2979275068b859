"""Turns plain text, as help() and --help show it, into Markdown that a code host renders alike."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

_CODE = re.compile(r"(`[^`]*`)")
_NEEDS_QUOTING = re.compile(
    r'\b\w+://(?:[^\s,;"]*[^\s,;".:)]|\.\.\.)?'  # a URL, which would become a link
    r"|(?<![\w-])--[a-z][a-z0-9-]*"  # a flag
    r"|\b__\w+__\b(?:\(\))?"  # a special name, which would become bold
)


def prose(text: str) -> str:
    """Return the text as one line, with the characters quoted that Markdown would interpret."""
    parts = _CODE.split(" ".join(text.split()))
    parts[::2] = [_NEEDS_QUOTING.sub(r"`\g<0>`", part) for part in parts[::2]]
    parts = _CODE.split("".join(parts))
    parts[::2] = [re.sub(r"\\|\*|(?<=\])\(|\](?=\[)", r"\\\g<0>", part) for part in parts[::2]]
    parts[::2] = [re.sub(r"<(?=\w)", "&lt;", part) for part in parts[::2]]
    return "".join(parts)


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a table. The cells are Markdown."""
    lines = [head, ["---"] * len(head), *rows]
    return "\n".join(
        f"| {' | '.join(cell.replace('|', '&#124;') for cell in cells)} |" for cells in lines
    )


def contents(titles: Iterable[str]) -> str:
    """Return a line of links to headings of the same page."""
    return " · ".join(f"[{title}](#{anchor(title)})" for title in titles)


def anchor(title: str) -> str:
    """Return the name that code hosts give to a heading."""
    return re.sub(r"[^\w -]", "", title.lower()).replace(" ", "-")

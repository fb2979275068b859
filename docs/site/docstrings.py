"""Makes paragraphs and lists of docstrings for the site's reference; in the code they are prose.

In "key: what it means. other: ...", a colon starts an entry if the name before it is an argument's.

Threading: mkdocs's own.
"""

from __future__ import annotations

import inspect
import re
from typing import Any

import griffe

import marram

URL = re.compile(r"(?<![`\"\w])\w+://[^\s,;]*[^\s,;.]")


class Prose(griffe.Extension):
    """Arguments as a list, errors as a paragraph."""

    def on_function(self, *, func: griffe.Function, **_: Any) -> None:
        """Each argument that is explained begins an item."""
        if func.docstring is not None:
            names = [each.name.strip("*") for each in func.parameters]
            for overload in func.overloads or ():
                names += [each.name for each in overload.parameters]
            func.docstring.value = shaped(func.docstring.value, names)

    def on_class(self, *, cls: griffe.Class, **_: Any) -> None:
        """As of functions, by the names of the attributes."""
        if cls.docstring is not None:
            if cls.name == "Options":  # its list of options is added when it is imported
                cls.docstring.value = inspect.getdoc(marram.Options) or ""
            cls.docstring.value = shaped(cls.docstring.value, list(cls.attributes))


def shaped(text: str, names: list[str]) -> str:
    """The docstring, with a list of what it says about `names`."""
    parts = []
    for part in text.split("\n\n"):
        if part.startswith("    "):  # code
            parts.append(part)
            continue
        line = URL.sub(r"`\g<0>`", " ".join(part.split()))
        line = re.sub(r"(?<=[.:;]) (?=Raises [A-Z])", "\n\n", line)
        if names:
            known = "|".join(map(re.escape, names))
            item = rf"(?:^|(?<=[.;]) )((?:(?:{known}), )*(?:{known})): "
            line = re.sub(item, r"\n* `\1`: ", line).replace(";\n*", "\n*")
            line = re.sub(r"^([^\n*][^\n]*)\n\* ", r"\1\n\n* ", line)
        parts.append(line.strip("\n"))
    return "\n\n".join(parts)

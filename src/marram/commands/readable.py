"""The keys that a user with key patterns may read. Commands that list names leave out all others.

Not here: the users and their rules (server/node/access/rights.py).
Threading: immutable, so any thread.
"""

from __future__ import annotations

from collections.abc import Mapping

from marram.commands.glob import Glob
from marram.commands.spec import KeyRange
from marram.foundation.coding.prefix import after_prefix


class Readable:
    """The keys that match any of some glob patterns.

    ranges: sorted and disjoint. They contain all these keys, and perhaps others.

    >>> readable = Readable({text: Glob(text) for text in (b"b:*", b"a:*:x", b"b:1")})
    >>> readable.has(b"a:1:x"), readable.has(b"a:1")
    (True, False)
    >>> readable.ranges
    [(b'a:', b'a;'), (b'b:', b'b;')]
    """

    __slots__ = ("_globs", "_prefixes", "ranges")

    def __init__(self, globs: Mapping[bytes, Glob]) -> None:
        """globs: the patterns, by their text."""
        self._globs = tuple(globs.values())
        # Every key that begins with one of these is readable.
        self._prefixes = tuple(g.prefix for text, g in globs.items() if text == g.prefix + b"*")
        self.ranges: list[KeyRange] = []
        # The range of a literal comes after that of an equal prefix, which contains it.
        for glob in sorted(self._globs, key=lambda glob: (glob.prefix, glob.literal is not None)):
            if not self.ranges or not _ends_after(self.ranges[-1], glob.prefix):
                stop = after_prefix(glob.prefix) if glob.literal is None else glob.literal + b"\0"
                self.ranges.append((glob.prefix, stop))

    def has(self, key: bytes) -> bool:
        """Whether the key is readable."""
        return any(glob.matches(key) for glob in self._globs)

    def ranges_for(self, prefix: bytes) -> list[KeyRange]:
        """Return the ranges in which to look for the readable keys that begin with `prefix`.

        They are narrowed to the prefix only if all its keys are readable. Otherwise a scan's
        cursor would tell whether a hidden key has that prefix, and so spell out its name.
        """
        wanted = prefix, after_prefix(prefix)
        if prefix.startswith(self._prefixes):
            return [wanted]
        return [r for r in self.ranges if _ends_after(r, prefix) and _ends_after(wanted, r[0])]


def _ends_after(keys: KeyRange, key: bytes) -> bool:
    return keys[1] is None or key < keys[1]

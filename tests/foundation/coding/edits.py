"""Random ops for collections of every type, from a seed."""

from __future__ import annotations

from random import Random

from marram.foundation.coding import collections as c
from marram.foundation.coding import streams as s
from marram.foundation.coding.collections import ADD, REMOVE, number, score_bytes
from marram.foundation.native.elements import op

TYPES = {"hash": c.HASH, "set": c.SET, "zset": c.SORTED_SET, "list": c.LIST, "stream": s.STREAM}
_FAR_MS = 2**50


class Edits:
    """Makes the ops for one collection. They are valid whatever it has by then."""

    def __init__(self, type_: int, random: Random) -> None:
        self._type = type_
        self._random = random
        self._count = 0  # elements that were ever added

    @staticmethod
    def name(index: int) -> bytes:
        """The name of an element."""
        return b"element number %012d" % index

    def filling(self, count: int) -> bytes:
        """Ops that add so many new elements."""
        indexes = range(self._count, self._count + count)
        self._count += count
        if self._type != s.STREAM:
            return self._adding(list(indexes))
        return b"".join(op(ADD, [_id(n), b"field", self._value()]) for n in indexes)

    def change(self) -> bytes:
        """One or a few ops of any kind."""
        random = self._random
        count = random.choice((1, 1, 1, 3, 40))
        if random.random() < 0.2:
            return self.filling(count)
        # The first and the last elements are where the special cases are.
        ends = (0, 1, self._count - 1)
        some = [random.choice((*ends, *[random.randrange(self._count)] * 6)) for _ in range(count)]
        if self._type == c.LIST:
            return self._of_list(some)
        if self._type == s.STREAM:
            return self._of_stream(some)
        if self._type == c.HASH and random.random() < 0.3:
            some += range(random.choice((0, 200)))
            times = [(number(_FAR_MS + random.randrange(50)), self.name(n)) for n in some]
            return op(c.UNTIL, [item for both in times for item in both])
        return random.choice((self._adding(some), op(REMOVE, list(map(self.name, some)))))

    def _value(self) -> bytes:
        return self._random.randbytes(self._random.choice((0, 8, 8, 8, 30, 300)))

    def _adding(self, indexes: list[int]) -> bytes:
        names = list(map(self.name, indexes))
        if self._type == c.HASH:
            return op(ADD, [item for name in names for item in (name, self._value())])
        if self._type == c.SORTED_SET:
            scored = [(score_bytes(self._random.randrange(-99, 99)), name) for name in names]
            return op(ADD, [item for both in scored for item in both])
        return op(ADD if self._type == c.SET else c.PUSH_TAIL, names)

    def _of_list(self, some: list[int]) -> bytes:
        return self._random.choice(
            (
                op(c.PUSH_HEAD, [self._value() for _ in some]),
                op(c.POP_HEAD, [number(len(some))]),
                op(c.POP_TAIL, [number(len(some))]),
                op(c.REPLACE, [number(some[0]), self._value()]),
                op(c.INSERT, [number(some[0]), self._value()]),
                op(c.DROP, [number(index) for index in sorted(some, reverse=True)]),
            )
        )

    def _of_stream(self, some: list[int]) -> bytes:
        group, ids = b"group %d" % self._random.randrange(2), list(map(_id, some))
        given = op(s.GROUP, [group, ids[0], number(0)])
        given += op(s.CONSUMER, [group, b"consumer", number(some[0])])
        for id_ in ids:
            given += op(s.PENDING, [group, b"consumer", id_, number(len(ids)), number(1)])
        return self._random.choice(
            (
                op(REMOVE, ids),
                op(s.TRIM, [number(len(some))]),
                op(s.ACK, [group, *ids]),
                op(s.NO_CONSUMER, [group, b"consumer"]),
                given,
                given,
            )
        )


def _id(index: int) -> bytes:
    return (index + 1).to_bytes(8, "big") + bytes(8)

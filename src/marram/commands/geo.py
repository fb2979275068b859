"""Geospatial commands: GEOADD, GEOSEARCH, GEODIST, ...

As in Redis, they work on a sorted set in which each member's score is the geohash of its position.

Not here: the arithmetic (geohash.py).
Threading: pure handlers (spec.py).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple

from marram.commands.elements import store
from marram.commands.geohash import (
    LATITUDE_MAX,
    LONGITUDE_MAX,
    Point,
    Shape,
    distance_m,
    number_of,
    point_of,
    ranges,
    text_of,
)
from marram.commands.grammar import declare
from marram.commands.long_double import of_float, to_text, whole
from marram.commands.scores import score_of
from marram.commands.sorted_sets import items_of, zadd
from marram.commands.spec import SYNTAX, Args, Command, CommandError, Events, integer
from marram.foundation.coding.batch import Batch
from marram.foundation.coding.collections import ADD, SORTED_SET, SortedSet
from marram.foundation.knobs import knob
from marram.foundation.protocol.replies import NULL_ARRAY, DoubleText, Reply
from marram.storage.store.keyspace_reader import KeyspaceReader

_UNITS_M: Final = {b"M": 1.0, b"KM": 1000.0, b"FT": 0.3048, b"MI": 1609.34}
# Members fetched at a time, so that a search with ANY can stop early.
_SLICE: Final = knob("commands.geo.slice", 1000)


def geoadd(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """GEOADD key [NX|XX] [CH] longitude latitude member [longitude latitude member ...]."""
    at, options = 2, set[bytes]()
    while at < len(args) and args[at].upper() in (b"NX", b"XX", b"CH"):
        options.add(args[at].upper())
        at += 1
    if (len(args) - at) % 3 or {b"NX", b"XX"} <= options:
        raise CommandError(SYNTAX)
    scored: list[bytes] = []
    for index in range(at, len(args), 3):
        scored += (b"%d" % number_of(_point(args[index : index + 2])), args[index + 2])
    return zadd(reader, [b"ZADD", args[1], *options, *scored])


def geodist(reader: KeyspaceReader, args: Args) -> Reply:
    """GEODIST key member1 member2 [M|KM|FT|MI]."""
    unit_m = _unit_m(args[4]) if len(args) == 5 else 1.0
    if len(args) > 5:
        raise CommandError(SYNTAX)
    one, other = _points(reader, args[:4])
    return None if one is None or other is None else _distance(distance_m(one, other) / unit_m)


def geohash(reader: KeyspaceReader, args: Args) -> Reply:
    """GEOHASH key [member [member ...]]."""
    return [None if point is None else text_of(point) for point in _points(reader, args)]


def geopos(reader: KeyspaceReader, args: Args) -> Reply:
    """GEOPOS key [member [member ...]]."""
    return [NULL_ARRAY if point is None else _degrees(point) for point in _points(reader, args)]


def _points(reader: KeyspaceReader, args: Args) -> list[Point | None]:
    """The positions of the members in args[2:]; None for a missing one."""
    zset: SortedSet | None = reader.collection(args[1], SORTED_SET)
    scores = [None if zset is None else zset.score(member) for member in args[2:]]
    return [None if score is None else point_of(score) for score in scores]


# -- arguments and replies -------------------------------------------------------------------------


def _point(words: Args) -> Point:
    """Parse a longitude and a latitude. Raises CommandError."""
    point = Point(score_of(words[0]), score_of(words[1]))
    if abs(point.longitude) > LONGITUDE_MAX or abs(point.latitude) > LATITUDE_MAX:
        raise CommandError(f"ERR invalid longitude,latitude pair {point[0]:f},{point[1]:f}")
    return point


def _unit_m(word: bytes) -> float:
    """The length of a unit in metres. Raises CommandError."""
    found = _UNITS_M.get(word.upper())
    if found is None:
        raise CommandError("ERR unsupported unit provided. please use M, KM, FT, MI")
    return found


def _distance(distance: float) -> bytes:
    return b"%.4f" % distance


def _degrees(point: Point) -> list[DoubleText]:
    return [DoubleText(to_text(of_float(degrees))) for degrees in point]


# -- searching -------------------------------------------------------------------------------------


class _Found(NamedTuple):
    """A member within the shape. distance: from its center, in metres."""

    member: bytes
    score: float
    point: Point
    distance: float


@dataclass(slots=True)
class _Search:
    """The parsed arguments of a search.

    zset: the sorted set to search; None if the key does not exist.
    size: the fields of Shape other than its center.
    center_by, size_by: the options that set the center and the size.
    order: ASC, DESC or b"".
    count: the most results; 0 for all. any: take the first ones found, not the nearest.
    shows: the WITH options.
    target: the key to store the results in. by_distance: store the distances as scores.
    """

    zset: SortedSet | None
    center: Point | None = None
    size: tuple[float, float, float, bool] | None = None
    center_by: bytes = b""
    size_by: bytes = b""
    order: bytes = b""
    count: int = 0
    any: bool = False
    shows: frozenset[bytes] = frozenset()
    target: bytes | None = None
    by_distance: bool = False

    @property
    def unit_m(self) -> float:
        """The unit of distances in the reply, in metres."""
        return 1.0 if self.size is None else self.size[0]

    def set_center(self, option: bytes, words: Args) -> None:
        """FROMMEMBER member, FROMLONLAT longitude latitude. Raises CommandError."""
        if self.center_by not in (b"", option):
            raise CommandError(SYNTAX)
        self.center_by = option
        if option == b"FROMLONLAT":
            self.center = _point(words)
        elif self.zset is not None:
            score = self.zset.score(words[0])
            if score is None:
                raise CommandError("ERR could not decode requested zset member")
            self.center = point_of(score)

    def set_size(self, option: bytes, words: Args) -> None:
        """BYRADIUS radius unit, BYBOX width height unit. Raises CommandError."""
        if self.size_by not in (b"", option):
            raise CommandError(SYNTAX)
        self.size_by = option
        if option == b"BYRADIUS":
            radius = score_of(words[0], "ERR need numeric radius")
            if radius < 0:
                raise CommandError("ERR radius cannot be negative")
            self.size = _unit_m(words[1]), radius, radius, True
            return
        width = score_of(words[0], "ERR need numeric width")
        height = score_of(words[1], "ERR need numeric height")
        if width < 0 or height < 0:
            raise CommandError("ERR height or width cannot be negative")
        self.size = _unit_m(words[2]), width, height, False

    def set_option(self, option: bytes, words: Args) -> None:
        """Set an option other than the center and the size. Raises CommandError."""
        if option == b"COUNT":
            self.count = integer(words[0])
            if self.count <= 0:
                raise CommandError("ERR COUNT must be > 0")
        elif option == b"ANY":
            self.any = True
        elif option in (b"ASC", b"DESC"):
            self.order = option
        elif option in (b"STORE", b"STOREDIST"):
            self.by_distance = option == b"STOREDIST"
            self.target = words[0] if words else self.target
        else:
            self.shows |= {option}

    def run(self) -> list[_Found]:
        """Return the members within the shape, sorted and limited as the options say."""
        assert self.zset is not None and self.center is not None and self.size is not None
        shape = Shape(self.center, *self.size)
        found: list[_Found] = []
        for member, score in _near(self.zset, shape):
            point = point_of(score)
            distance = shape.distance_to(point)
            if distance is not None:
                found.append(_Found(member, score, point, distance))
                if self.any and len(found) == self.count:
                    break
        if self.order or (self.count and not self.any):
            found.sort(key=lambda each: each.distance, reverse=self.order == b"DESC")
        return found[: self.count] if self.count else found

    def reply(self, found: list[_Found]) -> Reply:
        """Build the reply, with the details that the WITH options ask for."""
        show: dict[bytes, Callable[[_Found], Reply]] = {
            b"WITHDIST": lambda each: _distance(each.distance / self.unit_m),
            b"WITHHASH": lambda each: whole(each.score),
            b"WITHCOORD": lambda each: _degrees(each.point),
        }
        if not self.shows:
            return [each.member for each in found]
        parts = [part for option, part in show.items() if option in self.shows]
        return [[each.member, *(part(each) for part in parts)] for each in found]


def _near(zset: SortedSet, shape: Shape) -> Iterator[tuple[bytes, float]]:
    """The members that may be within a shape, with their scores."""
    for low, high in ranges(shape):
        first, end = zset.below(float(low)), zset.below(float(high))
        for at in range(first, end, _SLICE):
            for score, member in zset.pairs(at, min(at + _SLICE, end)):
                yield member, score


_OPTIONS: Final = {
    b"WITHCOORD": 0,
    b"WITHDIST": 0,
    b"WITHHASH": 0,
    b"ANY": 0,
    b"ASC": 0,
    b"DESC": 0,
    b"COUNT": 1,
}
"""The options of every search, each with its number of arguments."""
_STORES: Final = {**_OPTIONS, b"STORE": 1, b"STOREDIST": 1}
_SEARCHES: Final = {**_OPTIONS, b"FROMMEMBER": 1, b"FROMLONLAT": 2, b"BYRADIUS": 2, b"BYBOX": 3}


def _read(search: _Search, args: Args, options: dict[bytes, int], stores: str) -> None:
    """Parse options into `search`. Raises CommandError.

    stores: the name that error messages use for the option or command that stores the result.
    """
    at = 0
    while at < len(args):
        option = args[at].upper()
        words = args[at + 1 : at + 1 + options.get(option, 0)]
        if option not in options or len(words) < options[option]:
            raise CommandError(SYNTAX)
        if option.startswith(b"FROM"):
            search.set_center(option, words)
        elif option.startswith(b"BY"):
            search.set_size(option, words)
        else:
            search.set_option(option, words)
        at += 1 + len(words)
    if search.target is not None and search.shows:
        raise CommandError(
            f"ERR {stores} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
        )


def _answer(reader: KeyspaceReader, search: _Search) -> Reply | Batch:
    """Run a parsed search, and store or return the results. Raises CommandError."""
    if search.any and not search.count:
        raise CommandError("ERR the ANY argument requires COUNT argument")
    found = [] if search.zset is None else search.run()
    if search.target is None:
        return search.reply(found) if found else []
    pairs = sorted(
        (each.distance / search.unit_m if search.by_distance else each.score, each.member)
        for each in found
    )
    return Batch(len(pairs), store(reader, search.target, SORTED_SET, ADD, items_of(pairs)))


def _georadius(
    reader: KeyspaceReader, args: Args, *, options: dict[bytes, int], by_member: bool
) -> Reply | Batch:
    """GEORADIUS key longitude latitude radius unit [options]; GEORADIUSBYMEMBER key member ..."""
    search = _Search(reader.collection(args[1], SORTED_SET))
    at = 3 if by_member else 4
    if not by_member or search.zset is not None:
        search.set_center(b"FROMMEMBER" if by_member else b"FROMLONLAT", args[2:at])
        search.set_size(b"BYRADIUS", args[at : at + 2])
    _read(search, args[at + 2 :], options, "STORE option in GEORADIUS")
    return _answer(reader, search)


def _geosearch(reader: KeyspaceReader, args: Args, *, stores: bool) -> Reply | Batch:
    """GEOSEARCH key from by [options]; GEOSEARCHSTORE destination source from by [options]."""
    at = 2 if stores else 1
    search = _Search(reader.collection(args[at], SORTED_SET), target=args[1] if stores else None)
    options = {**_SEARCHES, b"STOREDIST": 0} if stores else _SEARCHES
    _read(search, args[at + 1 :], options, "GEOSEARCHSTORE")
    name = args[0].decode("utf-8", "surrogateescape")
    if not search.center_by:
        either = "FROMMEMBER or FROMLONLAT"
    elif not search.size_by:
        either = "BYRADIUS and BYBOX"
    else:
        return _answer(reader, search)
    raise CommandError(f"ERR exactly one of {either} can be specified for {name}")


# -- declarations ----------------------------------------------------------------------------------

_declare: Final = partial(declare, "geo", since="3.2.0")
_UNIT: Final = "(M|KM|FT|MI)"
_LIMIT: Final = "[COUNT count [ANY]]"
_SHOWN: Final = "[WITHCOORD] [WITHDIST] [WITHHASH]"
_RADIUS: Final = f"radius {_UNIT} {_SHOWN} {_LIMIT} [ASC|DESC]"
_STORED: Final = "[STORE key] [STOREDIST key]"
_SHAPE: Final = (
    "(FROMMEMBER member|FROMLONLAT longitude latitude) "
    f"(BYRADIUS radius {_UNIT}|BYBOX width height {_UNIT}) [ASC|DESC] {_LIMIT}"
)


def _keys_from(start: int, args: Args) -> list[int]:
    """The indexes of GEORADIUS's keys: the first argument, and each STORE or STOREDIST key."""
    at, found = start, [1]
    while at + 1 < len(args):
        if args[at].upper() in (b"STORE", b"STOREDIST"):
            at += 1
            found.append(at)
        at += 1
    return found


def _declare_georadius(name: str, where: str, arity: int, since: str) -> tuple[Command, ...]:
    by_member = name.endswith("member")
    what = "Finds the members within a radius of " + ("another." if by_member else "a point.")
    return (
        _declare(
            name,
            partial(_georadius, options=_STORES, by_member=by_member),
            arity,
            "denyoom movablekeys write",
            f"key {where} {_RADIUS} {_STORED}",
            what,
            find_keys=partial(_keys_from, -arity),
            access="RO access, OW update",
            events=Events(added="georadiusstore"),
        ),
        _declare(
            f"{name}_ro",
            partial(_georadius, options=_OPTIONS, by_member=by_member),
            arity,
            "readonly",
            f"key {where} {_RADIUS}",
            f"{what[:-1]}; stores nothing.",
            since=since,
        ),
    )


COMMANDS: Final[tuple[Command, ...]] = (
    _declare(
        "geoadd",
        geoadd,
        -5,
        "denyoom write",
        "key [NX|XX] [CH] (longitude latitude member)...",
        "Adds members with their positions to a sorted set.",
        access="RW update",
        events="zadd",
    ),
    _declare(
        "geodist",
        geodist,
        -4,
        "readonly",
        f"key member1 member2 [{_UNIT[1:-1]}]",
        "Gives the distance of two members.",
    ),
    _declare(
        "geohash",
        geohash,
        -2,
        "readonly",
        "key [member...]",
        "Gives the positions of members as geohashes of 11 letters.",
    ),
    _declare(
        "geopos",
        geopos,
        -2,
        "readonly",
        "key [member...]",
        "Gives the positions of members, in degrees.",
    ),
    _declare(
        "geosearch",
        partial(_geosearch, stores=False),
        -7,
        "readonly",
        f"key {_SHAPE} {_SHOWN}",
        "Finds the members within a circle or a box.",
        since="6.2.0",
    ),
    _declare(
        "geosearchstore",
        partial(_geosearch, stores=True),
        -8,
        "denyoom write",
        f"destination source {_SHAPE} [STOREDIST]",
        "Stores what GEOSEARCH finds.",
        keys=(1, 2, 1),
        since="6.2.0",
        access="OW update, RO access",
        events=Events(added="geosearchstore"),
    ),
    *_declare_georadius("georadius", "longitude latitude", -6, "3.2.10"),
    *_declare_georadius("georadiusbymember", "member", -5, "3.2.10"),
)

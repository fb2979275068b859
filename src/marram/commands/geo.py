"""Geospatial commands: GEOADD, GEOSEARCH, GEODIST, ...

As in Redis, they work on a sorted set in which each member's score is the geohash of its position.

Not here: the arithmetic (geohash.py).
Threading: pure handlers (spec.py).
"""

from __future__ import annotations

from functools import partial
from operator import itemgetter
from typing import Final

from marram.commands.elements import store
from marram.commands.geohash import (
    LATITUDE_MAX,
    LONGITUDE_MAX,
    Point,
    Shape,
    distance_m,
    number_of,
    point_of,
    text_of,
)
from marram.commands.grammar import declare
from marram.commands.long_double import whole
from marram.commands.scores import score_of
from marram.commands.sorted_sets import items_of, zadd
from marram.commands.spec import SYNTAX, Args, Command, CommandError, Events, integer
from marram.foundation.coding.batch import Batch
from marram.foundation.coding.collections import ADD, SORTED_SET, SortedSet
from marram.foundation.knobs import knob
from marram.foundation.native.digits import decimal
from marram.foundation.protocol.replies import NULL_ARRAY, DoubleText, Reply
from marram.storage.store.keyspace_reader import KeyspaceReader

_UNITS_M: Final = {b"M": 1.0, b"KM": 1000.0, b"FT": 0.3048, b"MI": 1609.34}
# The most members that are fetched at a time. A search with ANY stops early, so it begins with few.
_SLICE = knob("commands.geo.slice", 1000)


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
        longitude, latitude = _point(args[index], args[index + 1])
        scored.append(decimal(b"", number_of(longitude, latitude), b""))
        scored.append(args[index + 2])
    return zadd(reader, [b"ZADD", args[1], *options, *scored])


def geodist(reader: KeyspaceReader, args: Args) -> Reply:
    """GEODIST key member1 member2 [M|KM|FT|MI]."""
    unit_m = _unit_m(args[4]) if len(args) == 5 else 1.0
    if len(args) > 5:
        raise CommandError(SYNTAX)
    one, other = _points(reader, args[:4])
    if one is None or other is None:
        return None
    return _distance(distance_m(one[0], one[1], other[0], other[1]) / unit_m)


def geohash(reader: KeyspaceReader, args: Args) -> Reply:
    """GEOHASH key [member [member ...]]."""
    points = _points(reader, args)
    return [None if point is None else text_of(point[0], point[1]) for point in points]


def geopos(reader: KeyspaceReader, args: Args) -> Reply:
    """GEOPOS key [member [member ...]]."""
    return [NULL_ARRAY if point is None else _degrees(point) for point in _points(reader, args)]


def _points(reader: KeyspaceReader, args: Args) -> list[Point | None]:
    """The positions of the members in args[2:]; None for a missing one."""
    zset: SortedSet | None = reader.collection(args[1], SORTED_SET)
    scores = [None if zset is None else zset.score(member) for member in args[2:]]
    return [None if score is None else point_of(score) for score in scores]


# -- arguments and replies -------------------------------------------------------------------------


def _point(first: bytes, second: bytes) -> Point:
    """Parse a longitude and a latitude. Raises CommandError."""
    longitude, latitude = score_of(first), score_of(second)
    if abs(longitude) > LONGITUDE_MAX or abs(latitude) > LATITUDE_MAX:
        raise CommandError(f"ERR invalid longitude,latitude pair {longitude:f},{latitude:f}")
    return longitude, latitude


def _unit_m(word: bytes) -> float:
    """The length of a unit in metres. Raises CommandError."""
    found = _UNITS_M.get(word.upper())
    if found is None:
        raise CommandError("ERR unsupported unit provided. please use M, KM, FT, MI")
    return found


def _distance(distance: float) -> bytes:
    return b"%.4f" % distance


def _degrees(point: Point) -> list[DoubleText]:
    return [DoubleText((b"%.17f" % degrees).rstrip(b"0").rstrip(b".")) for degrees in point]


# -- searching -------------------------------------------------------------------------------------

_Found = tuple[float, bytes, float]
"""A member within the shape: (its distance from the center in metres, the member, its score)."""

_DISTANCE: Final = itemgetter(0)


class _Search:
    """The parsed arguments of a search.

    zset: the sorted set to search; None if the key does not exist.
    center_by, size_by: the options that have set the shape's center and its size.
    order: ASC, DESC or b"".
    count: the most results; 0 for all. takes_any: take the first ones found, not the nearest.
    shows: the WITH options.
    target: the key to store the results in. by_distance: store the distances as scores.
    """

    def __init__(self, zset: SortedSet | None, target: bytes | None) -> None:
        self.zset, self.target = zset, target
        self.shape = Shape()
        self.center_by = self.size_by = self.order = b""
        self.count = 0
        self.takes_any = self.by_distance = False
        self.shows: set[bytes] = set()

    def set_center(self, option: bytes, words: Args) -> None:
        """FROMMEMBER member, FROMLONLAT longitude latitude. Raises CommandError."""
        if self.center_by not in (b"", option):
            raise CommandError(SYNTAX)
        self.center_by = option
        if option == b"FROMLONLAT":
            self.shape.longitude, self.shape.latitude = _point(words[0], words[1])
        elif self.zset is not None:
            score = self.zset.score(words[0])
            if score is None:
                raise CommandError("ERR could not decode requested zset member")
            self.shape.longitude, self.shape.latitude = point_of(score)

    def set_size(self, option: bytes, words: Args) -> None:
        """BYRADIUS radius unit, BYBOX width height unit. Raises CommandError."""
        if self.size_by not in (b"", option):
            raise CommandError(SYNTAX)
        self.size_by = option
        shape = self.shape
        shape.is_circle = option == b"BYRADIUS"
        if shape.is_circle:
            shape.width = shape.height = score_of(words[0], "ERR need numeric radius")
            if shape.width < 0:
                raise CommandError("ERR radius cannot be negative")
        else:
            shape.width = score_of(words[0], "ERR need numeric width")
            shape.height = score_of(words[1], "ERR need numeric height")
            if shape.width < 0 or shape.height < 0:
                raise CommandError("ERR height or width cannot be negative")
        shape.unit_m = _unit_m(words[-1])

    def set_option(self, option: bytes, words: Args) -> None:
        """Set an option other than the center and the size. Raises CommandError."""
        if option == b"COUNT":
            self.count = integer(words[0])
            if self.count <= 0:
                raise CommandError("ERR COUNT must be > 0")
        elif option == b"ANY":
            self.takes_any = True
        elif option in (b"ASC", b"DESC"):
            self.order = option
        elif option in (b"STORE", b"STOREDIST"):
            self.by_distance = option == b"STOREDIST"
            self.target = words[0] if words else self.target
        else:
            self.shows.add(option)

    def run(self) -> list[_Found]:
        """Return the members within the shape, sorted and limited as the options say."""
        found = self._within()
        if self.order or (self.count and not self.takes_any):
            found.sort(key=_DISTANCE, reverse=self.order == b"DESC")
        return found[: self.count] if 0 < self.count < len(found) else found

    def _within(self) -> list[_Found]:
        """The members within the shape; with ANY, only as many as are wanted."""
        found: list[_Found] = []
        zset = self.zset
        if zset is None:
            return found
        size = 4 if self.takes_any else _SLICE
        for low, high in self.shape.ranges():
            at, end = zset.below(float(low)), zset.below(float(high))
            while at < end:
                size = min(2 * size, _SLICE)
                for score, member in zset.pairs(at, min(at + size, end)):
                    distance = self.shape.distance_to(score)
                    if distance >= 0:
                        found.append((distance, member, score))
                        if self.takes_any and len(found) == self.count:
                            return found
                at += size
        return found

    def reply(self, found: list[_Found]) -> Reply:
        """Build the reply, with the details that the WITH options ask for."""
        if not self.shows:
            return [each[1] for each in found]
        return [self._detailed(each) for each in found]

    def _detailed(self, found: _Found) -> list[Reply]:
        distance, member, score = found
        shown: list[Reply] = [member]
        if b"WITHDIST" in self.shows:
            shown.append(_distance(distance / self.shape.unit_m))
        if b"WITHHASH" in self.shows:
            shown.append(whole(score))
        if b"WITHCOORD" in self.shows:
            shown.append(_degrees(point_of(score)))
        return shown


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
_STORED_SEARCHES: Final = {**_SEARCHES, b"STOREDIST": 0}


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
    if search.takes_any and not search.count:
        raise CommandError("ERR the ANY argument requires COUNT argument")
    found = search.run()
    if search.target is None:
        return search.reply(found)
    pairs = [
        (distance / search.shape.unit_m if search.by_distance else score, member)
        for distance, member, score in found
    ]
    pairs.sort()
    return Batch(len(pairs), store(reader, search.target, SORTED_SET, ADD, items_of(pairs)))


def _georadius(
    options: dict[bytes, int], by_member: bool, reader: KeyspaceReader, args: Args
) -> Reply | Batch:
    """GEORADIUS key longitude latitude radius unit [options]; GEORADIUSBYMEMBER key member ..."""
    search = _Search(reader.collection(args[1], SORTED_SET), None)
    at = 3 if by_member else 4
    if not by_member or search.zset is not None:
        search.set_center(b"FROMMEMBER" if by_member else b"FROMLONLAT", args[2:at])
        search.set_size(b"BYRADIUS", args[at : at + 2])
    _read(search, args[at + 2 :], options, "STORE option in GEORADIUS")
    return _answer(reader, search)


def _geosearch(stores: bool, reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """GEOSEARCH key from by [options]; GEOSEARCHSTORE destination source from by [options]."""
    at = 2 if stores else 1
    search = _Search(reader.collection(args[at], SORTED_SET), args[1] if stores else None)
    _read(search, args[at + 1 :], _STORED_SEARCHES if stores else _SEARCHES, "GEOSEARCHSTORE")
    if not search.center_by:
        either = "FROMMEMBER or FROMLONLAT"
    elif not search.size_by:
        either = "BYRADIUS and BYBOX"
    else:
        return _answer(reader, search)
    name = args[0].decode("utf-8", "surrogateescape")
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
            partial(_georadius, _STORES, by_member),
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
            partial(_georadius, _OPTIONS, by_member),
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
        partial(_geosearch, False),
        -7,
        "readonly",
        f"key {_SHAPE} {_SHOWN}",
        "Finds the members within a circle or a box.",
        since="6.2.0",
    ),
    _declare(
        "geosearchstore",
        partial(_geosearch, True),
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

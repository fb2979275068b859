"""Geohashes: points on the earth as 52-bit numbers, so that nearby points fall into few ranges.

The map has the bounds of web mercator, and is halved 26 times in each direction. Each of these
steps adds a bit for the longitude and then one for the latitude, the first step's bits highest.
Fewer steps give larger cells, and the points in a cell form one range of numbers. A search scans
the ranges of the cell at its center and of that cell's neighbours.

The calculations are Redis's, operation by operation, in double precision. So cells, distances and
search results are the same to the last bit, provided that the C library's sine is.

Not here: the commands (geo.py).
Threading: pure functions.
"""

from __future__ import annotations

from math import pi, trunc
from typing import Final

if False:  # only Cython takes this branch; see foundation/interpreted.py
    import cython
else:
    from marram.foundation import interpreted as cython

# Compiled, these names are the C library's functions, which Python's call too.
if not cython.compiled:
    from math import asin, cos, fabs, sin, sqrt

LONGITUDE_MAX: Final = 180.0
LATITUDE_MAX: Final = 85.05112878

# Compiled, these are C variables.
_LONGITUDE_MAX, _LATITUDE_MAX = LONGITUDE_MAX, LATITUDE_MAX
_STEPS = 26
_DEGREE = pi / 180.0
_EARTH_RADIUS_M = 6372797.560856
_HALF_MAP_M = 20037726.37
_TWO_TO_63 = 2.0**63
_DIGITS = b"0123456789bcdefghjkmnpqrstuvwxyz"
# In these masks, runs of that many ones alternate with as many zeros.
_RUNS_1, _RUNS_2, _RUNS_4 = 0x5555555555555555, 0x3333333333333333, 0x0F0F0F0F0F0F0F0F
_RUNS_8, _RUNS_16, _RUNS_32 = 0x00FF00FF00FF00FF, 0x0000FFFF0000FFFF, 0x00000000FFFFFFFF

Point = tuple[float, float]
"""A position on the earth: (longitude, latitude), in degrees."""


def distance_m(longitude: float, latitude: float, to_longitude: float, to_latitude: float) -> float:
    """The great-circle distance between two points, by the haversine formula."""
    latitude, to_latitude = latitude * _DEGREE, to_latitude * _DEGREE
    aside = sin((to_longitude * _DEGREE - longitude * _DEGREE) / 2)
    if aside == 0:
        return _EARTH_RADIUS_M * fabs(to_latitude - latitude)
    up = sin((to_latitude - latitude) / 2)
    share = up * up + cos(latitude) * cos(to_latitude) * aside * aside
    return 2.0 * _EARTH_RADIUS_M * asin(min(1.0, sqrt(share)))


# -- points and numbers ----------------------------------------------------------------------------


def number_of(longitude: float, latitude: float) -> int:
    """Encode a point as a number in [0, 2**54); only the extra cells need more than 52 bits."""
    column = _index_of(longitude, _LONGITUDE_MAX, _STEPS)
    return _interleaved(column, _index_of(latitude, _LATITUDE_MAX, _STEPS))


def point_of(score: float) -> Point:
    """Decode a score to the center of its cell. Any score can be decoded."""
    bits = _whole(score)
    return _middle(_gathered(bits >> 1), _LONGITUDE_MAX), _middle(_gathered(bits), _LATITUDE_MAX)


def text_of(longitude: float, latitude: float) -> bytes:
    """The standard geohash text of a point, to 50 bits. Its map reaches the poles."""
    bits = _interleaved(
        _index_of(longitude, _LONGITUDE_MAX, _STEPS), _index_of(latitude, 90.0, _STEPS)
    )
    text = bytearray(b"00000000000")
    for at in range(10):
        text[at] = _DIGITS[bits >> (47 - 5 * at) & 31]
    return bytes(text)


def _index_of(degrees: float, most: float, steps: int) -> int:
    """The column or row of a point, on an axis from -most to most that is halved `steps` times.

    The map's east and north edges lie in extra cells.
    """
    return int((degrees + most) / (2 * most) * (1 << steps))


def _edge(index: int, most: float, steps: int) -> float:
    """The degrees at which a column or a row begins. As in Redis, its index has 32 bits."""
    size = 1 << steps
    return (index & _RUNS_32) / size * (2 * most) - most


def _middle(index: int, most: float) -> float:
    return min((_edge(index, most, _STEPS) + _edge(index + 1, most, _STEPS)) / 2, most)


def _interleaved(column: int, row: int) -> int:
    """A cell's geohash."""
    return _spread(column) << 1 | _spread(row)


def _spread(bits: int) -> int:
    """Put a zero before each of 32 bits."""
    bits = (bits | bits << 16) & _RUNS_16
    bits = (bits | bits << 8) & _RUNS_8
    bits = (bits | bits << 4) & _RUNS_4
    bits = (bits | bits << 2) & _RUNS_2
    return (bits | bits << 1) & _RUNS_1


def _gathered(bits: int) -> int:
    """The inverse of _spread(): every second one of 64 bits, from the lowest on."""
    bits &= _RUNS_1
    bits = (bits | bits >> 1) & _RUNS_2
    bits = (bits | bits >> 2) & _RUNS_4
    bits = (bits | bits >> 4) & _RUNS_8
    bits = (bits | bits >> 8) & _RUNS_16
    return (bits | bits >> 16) & _RUNS_32


def _whole(score: float) -> int:
    """Cast a score to an unsigned 64-bit integer as C does on x86-64."""
    if -1 < score < 2 * _TWO_TO_63:
        return int(score)
    # Negative numbers wrap around, and -2**63 stands for all that are below it.
    return 0 if score > 0 else trunc(max(score, -_TWO_TO_63)) % 2**64


# -- shapes ----------------------------------------------------------------------------------------

_AROUND: Final = ((0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1))


class Shape:
    """A circle or a box. A search sets its fields as it parses its options.

    longitude, latitude: its center.
    width, height: the sides of a box, in units of unit_m metres. For a circle, both are the radius.
    """

    __slots__ = ("height", "is_circle", "latitude", "longitude", "unit_m", "width")

    def __init__(self) -> None:
        self.longitude: float = 0.0
        self.latitude: float = 0.0
        self.unit_m: float = 1.0
        self.width: float = 0.0
        self.height: float = 0.0
        self.is_circle: bool = True

    def distance_to(self, score: float) -> float:
        """The distance from the center to a score's point in metres, or -1 if that is outside."""
        # HOT: a search calls this method for each member of up to nine cells.
        longitude, latitude = point_of(score)
        if not self.is_circle and (
            distance_m(longitude, latitude, longitude, self.latitude)
            > self.height * self.unit_m / 2
            or distance_m(longitude, latitude, self.longitude, latitude)
            > self.width * self.unit_m / 2
        ):
            return -1
        found = distance_m(self.longitude, self.latitude, longitude, latitude)
        return -1 if self.is_circle and found > self.width * self.unit_m else found

    def ranges(self) -> list[tuple[int, int]]:
        """Return ranges [start, stop) of numbers that cover the shape, and other points too.

        They are in Redis's order, because an unsorted reply shows it.
        """
        steps, aside, up = self._steps(), 0.0, 0.0
        if steps > 1:
            aside, up = self._reach()
        columns = _Axis(self.longitude, aside, _LONGITUDE_MAX, steps)
        rows = _Axis(self.latitude, up, _LATITUDE_MAX, steps)
        if steps > 1 and not (columns.is_covered() and rows.is_covered()):
            steps -= 1
            columns = _Axis(self.longitude, aside, _LONGITUDE_MAX, steps)
            rows = _Axis(self.latitude, up, _LATITUDE_MAX, steps)
        shift = 2 * (_STEPS - steps)
        number, before = _interleaved(columns.moved(0), rows.moved(0)), -1
        found = [(number << shift, (number + 1) << shift)]
        for east, north in _AROUND:
            if steps == 1 or (columns.reaches(east) and rows.reaches(north)):
                number = _interleaved(columns.moved(east), rows.moved(north))
                # On a map of two columns or rows, opposite neighbours are the same cell.
                if number != before:
                    found.append((number << shift, (number + 1) << shift))
                before = number
        return found

    def _steps(self) -> int:
        """Estimate the number of steps at which a cell and its neighbours still cover the shape."""
        reach_m = self.width
        if not self.is_circle:
            reach_m = sqrt(
                (self.width / 2) * (self.width / 2) + (self.height / 2) * (self.height / 2)
            )
        reach_m *= self.unit_m
        if reach_m == 0:
            return _STEPS
        steps = -1
        while reach_m < _HALF_MAP_M:
            reach_m *= 2
            steps += 1
        latitude = fabs(self.latitude)
        # Cells are narrow near the poles, so use larger cells there.
        steps -= 2 if latitude > 80 else 1 if latitude > 66 else 0
        return max(1, min(steps, _STEPS))

    def _reach(self) -> tuple[float, float]:
        """How many degrees of longitude and of latitude the shape extends from its center."""
        share = 1 if self.is_circle else 2
        height_m = self.unit_m * (self.height / share)
        width_m = self.unit_m * (self.width / share)
        up = height_m / _EARTH_RADIUS_M / _DEGREE
        # The shape spans the most degrees of longitude at its edge that is nearest to a pole.
        nearest = self.latitude - up if self.latitude < 0 else self.latitude + up
        return width_m / _EARTH_RADIUS_M / cos(nearest * _DEGREE) / _DEGREE, up


class _Axis:
    """The column or the row of a shape's center, on a map that is halved `steps` times.

    reach: how far the shape extends to both sides. most: where the map ends. Both are in degrees.
    """

    __slots__ = ("_high", "_index", "_low", "_most", "_steps")

    def __init__(self, center: float, reach: float, most: float, steps: int) -> None:
        self._low, self._high = center - reach, center + reach
        self._most, self._steps = most, steps
        self._index = _index_of(center, most, steps)

    def moved(self, by: int) -> int:
        """The index of the neighbour at -1 or 1, or at 0 its own. The map wraps around."""
        return (self._index + by) & ((1 << self._steps) - 1) if by else self._index

    def is_covered(self) -> bool:
        """Whether the shape ends within the two neighbours."""
        return (
            _edge(self.moved(-1), self._most, self._steps) <= self._low
            and _edge(self.moved(1) + 1, self._most, self._steps) >= self._high
        )

    def reaches(self, by: int) -> bool:
        """Whether the shape extends as far as moved(by)."""
        if by < 0:
            return _edge(self._index, self._most, self._steps) >= self._low
        return by == 0 or _edge(self._index + 1, self._most, self._steps) <= self._high

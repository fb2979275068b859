"""Places and numbers, by properties and known values.

tests/system/differential compares the commands.
"""

from __future__ import annotations

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from marram.commands.geohash import (
    LATITUDE_MAX,
    Point,
    Shape,
    distance_m,
    number_of,
    point_of,
    text_of,
)
from marram.foundation.protocol.replies import DoubleText
from marram.foundation.protocol.resp import encode
from tests.depth import SEED
from tests.server.node.harness import World

PLACES = st.tuples(st.floats(-180, 180), st.floats(-LATITUDE_MAX, LATITUDE_MAX))

PALERMO, CATANIA = (13.361389, 38.115556), (15.087269, 37.502669)


def test_known_places() -> None:
    assert number_of(*PALERMO) == 3479099956230698
    assert text_of(*point_of(number_of(*PALERMO))) == b"sqc8b49rny0"
    one, other = [point_of(number_of(*point)) for point in (PALERMO, CATANIA)]
    assert f"{distance_m(*one, *other):.4f}" == "166274.1516"


@given(PLACES)
def test_a_number_tells_the_place_to_a_metre(point: Point) -> None:
    assert distance_m(*point, *point_of(number_of(*point))) < 1


@given(st.floats(allow_nan=False))
def test_any_score_is_a_place(score: float) -> None:
    longitude, latitude = point_of(score)
    assert abs(longitude) <= 180
    assert abs(latitude) <= LATITUDE_MAX


@pytest.mark.parametrize("is_circle", [True, False])
def test_ranges_have_all_that_is_within_a_shape(is_circle: bool) -> None:
    rng = random.Random(SEED)
    seen = 0
    for _ in range(300):
        center = rng.uniform(-150, 150), rng.uniform(-60, 60)
        size = 10 ** rng.uniform(0, 6)
        shape = Shape()
        shape.longitude, shape.latitude = center
        shape.width, shape.height = size, size if is_circle else size / 2
        shape.is_circle = is_circle
        covered = shape.ranges()
        for _ in range(20):
            reach = size / 200_000
            number = number_of(*(degrees + rng.uniform(-reach, reach) for degrees in center))
            if shape.distance_to(number) >= 0:
                seen += 1
                assert any(start <= number < stop for start, stop in covered)
    assert seen > 1000


def test_degrees_are_doubles_in_resp3_with_all_their_digits() -> None:
    client = World().client()
    client("GEOADD", "k", *PALERMO, "Palermo")
    ((longitude, latitude),) = client("GEOPOS", "k", "Palermo")
    assert longitude == DoubleText(b"13.36138933897018433")
    assert encode(latitude, 3) == b",38.11555639549629859\r\n"
    assert encode(latitude, 2) == b"$20\r\n38.11555639549629859\r\n"


def test_scores_beyond_the_map_are_in_no_shape() -> None:
    client = World().client()
    for score in ("inf", "-inf", "1e300", "-7", "1.5"):
        client("ZADD", "k", score, score)
    assert client("GEORADIUS", "k", 0, 0, "inf", "km", "WITHHASH") == [[b"1.5", 1]]
    assert len(client("GEOPOS", "k", "inf", "-inf", "1e300", "-7")) == 4

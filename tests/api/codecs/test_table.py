"""The manual's table of types says what happens, cell by cell."""

import collections
import dataclasses
import datetime
import decimal
import enum
import fractions
import importlib.util
import json
import pathlib
import re
import typing
import uuid
import zoneinfo

import msgspec
import numpy as np
import numpy.typing
import pydantic

import marram

PAGE = pathlib.Path(__file__).parents[3] / "docs" / "types.md"
COLUMNS = ["as a key", "declared", '`"auto"`', '`"json"`', '`"msgpack"`', '`"plain"`', "argument"]


@dataclasses.dataclass
class Order:
    id: int


class Point(typing.NamedTuple):
    x: int


class Options(typing.TypedDict):
    depth: int


class Model(pydantic.BaseModel):
    id: int


class Struct(msgspec.Struct):
    id: int


class Color(enum.Enum):
    RED = "red"


class Text(str):
    __slots__ = ()


MODULES = (typing, collections, decimal, fractions, pathlib, uuid, zoneinfo, numpy.typing, datetime)
NAMES = {name: value for each in MODULES for name, value in vars(each).items()}
NAMES |= {"np": np, "re": re, "json": json, "berlin": zoneinfo.ZoneInfo("Europe/Berlin")}
NAMES |= {each.__name__: each for each in (Order, Point, Options, Model, Struct, Color, Text)}
if importlib.util.find_spec("pandas"):
    NAMES["pd"] = importlib.import_module("pandas")


def evaluated(cell):
    source = re.search("`(.*?)`", cell)[1].replace(r"\|", "|")
    return eval(source, NAMES)  # noqa: S307 - the manual's example


def outcome(given, found):
    """Return what a cell must say if `given` comes back as `found`."""
    if type(found) is not type(given):
        return f"`{type(found).__name__}`"
    if repr(found) == repr(given):
        return "yes"
    if isinstance(given, dict):
        assert found == {str(key): item for key, item in given.items()}
        return "`str` keys"
    assert found == given
    return "in UTC" if found.tzinfo is datetime.UTC else "only the offset"


def cell(db, column, kind, value):
    db.clear()
    try:
        if column == "argument":
            db.memoize(name="f")(lambda argument: None)(value)
            return "yes"
        if column == "as a key":
            view = db.typed(kind, str, "view/")
            view[value] = ""
            return outcome(value, *view)
        view = db.dict("view", kind if column == "declared" else evaluated(column))
        view["key"] = value
        return outcome(value, view["key"])
    except marram.InvalidArgument:
        return "no"


def test_each_cell_says_what_happens(tmp_path):
    table = re.search(r"^\| type \| example .*?\n\n", PAGE.read_text(), re.DOTALL | re.MULTILINE)[0]
    header, _, *rows = [line[2:-2].split(" | ") for line in table.strip().splitlines()]
    assert header[2:] == COLUMNS
    assert len(rows) > 30
    with marram.open(tmp_path, durability="none") as db:
        for kind, example, *cells in rows:
            if "pd." in kind and "pd" not in NAMES:  # the tests don't need pandas
                continue
            found = [cell(db, each, evaluated(kind), evaluated(example)) for each in COLUMNS]
            assert cells == found, example

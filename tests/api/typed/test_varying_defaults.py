"""A view gives an older value the same default at each read, or refuses the read."""

import dataclasses
import datetime
import pickle
import time
from datetime import date
from uuid import UUID, uuid4

import msgspec
import pydantic
import pytest

import marram
from marram.api.codecs.defaults import view_codec


@dataclasses.dataclass
class User:
    name: str
    id: UUID = dataclasses.field(default_factory=uuid4)


@dataclasses.dataclass
class Dated:
    name: str
    day: date = dataclasses.field(default_factory=date.today)


@dataclasses.dataclass
class Stamped:
    name: str
    second: int = dataclasses.field(default_factory=lambda: int(time.time()))


@dataclasses.dataclass
class Shop:
    name: str
    opens: datetime.time = dataclasses.field(default_factory=lambda: datetime.time(9))


class Model(pydantic.BaseModel):
    name: str
    id: UUID = pydantic.Field(default_factory=uuid4)


class Struct(msgspec.Struct, rename="camel"):
    name: str
    user_id: UUID = msgspec.field(default_factory=uuid4)


@dataclasses.dataclass
class Team:
    name: str
    roles: list[str] = dataclasses.field(default_factory=lambda: ["reader"])
    lead: Dated | None = None


@pytest.fixture
def db(tmp_path):
    with marram.open(tmp_path, durability="none") as db:
        db.dict("users")["ada"] = {"name": "Ada"}
        yield db


@pytest.mark.parametrize("kind", [User, Dated, Stamped, Model, Struct])
def test_a_default_that_varies_is_refused_until_an_edit_has_stored_it(db, kind):
    users = db.dict("users", kind)
    for read in (lambda: users["ada"], lambda: [*users.values()], lambda: users.get_many(["ada"])):
        with pytest.raises(marram.WrongType, match=r"another default.*edit\(\).*upgrade="):
            read()
    with pytest.raises(ValueError, match="another default"):
        pickle.loads(pickle.dumps(view_codec(kind))).decode(b'{"name":"Ada"}')
    users.edit("ada", lambda user: None)
    assert [users["ada"]] == [*users.values()]


def test_an_attribute_named_time_is_no_clock(db):
    assert db.dict("users", Shop)["ada"] == Shop("Ada")


def test_a_nested_object_is_checked_only_if_the_value_has_one(db):
    teams = db.dict("users", Team)
    assert teams["ada"] == Team("Ada")
    db.dict("users")["ada"] = {"name": "Ada", "lead": {"name": "Bob"}}
    with pytest.raises(marram.WrongType, match='no field "day"'):
        teams["ada"]


def test_an_upgrade_and_a_queue_read_an_older_value(db):
    users = db.dict("users", User, upgrade=lambda data: {"id": str(UUID(int=1)), **data})
    assert users["ada"] == User("Ada", UUID(int=1))
    db.queue("jobs").put({"name": "Ada"})
    with db.queue("jobs", User).take(timeout=0) as job:
        assert job.value.name == "Ada"

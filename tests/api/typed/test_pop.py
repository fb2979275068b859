"""pop() and popitem() of a view, beside a writer that changes the key after each of their reads."""

import pytest

import marram


@pytest.fixture
def db(tmp_path, monkeypatch):
    def get_and_increment(self, key):
        count = self.increment(key)
        assert count < 100, "the call starves"
        return b"%d" % (count - 1)

    with marram.open(tmp_path, durability="none", shared=True) as db:
        db.dict("hits")["a"] = 0
        monkeypatch.setattr(type(db), "get", get_and_increment)
        yield db


def test_a_busy_writer_does_not_starve_pop(db):
    hits = db.dict("hits", int)
    assert hits.pop("a") == 3
    hits["b"] = 10
    assert hits.popitem() == ("b", 13)
    assert not list(hits)


def test_a_value_that_stops_fitting_during_pop_is_kept(db):
    small = marram.Codec(bytes, [b"0", b"1", b"2"].index)
    with pytest.raises(marram.WrongType):
        db.dict("hits", small).pop("a")
    assert dict(db.dict("hits").items()) == {"a": 3}


def test_pop_works_for_a_user_who_lacks_getdel(db, monkeypatch):
    def refuse(*_):
        monkeypatch.undo()
        raise marram.ServerError("NOPERM this user has no permissions to run the 'getdel' command")

    monkeypatch.setattr(type(db), "pop", refuse)
    assert db.dict("hits").pop("a") == 3

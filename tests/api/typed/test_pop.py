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


def test_a_value_that_stops_fitting_during_pop_is_kept_with_its_time_to_live(db):
    small = marram.Codec(bytes, [b"0", b"1", b"2"].index)
    db.dict("hits").expire("a", 600)
    with pytest.raises(marram.WrongType):
        db.dict("hits", small).pop("a")
    assert db.dict("hits") == {"a": 3}
    assert db.dict("hits").ttl("a") > 500


@pytest.mark.parametrize("error", [marram.Unsupported("by shards"), marram.ServerError("NOPERM")])
def test_pop_goes_on_comparing_where_it_gets_no_exclusive_transaction(db, monkeypatch, error):
    def refuse(*_, **__):
        monkeypatch.undo()
        raise error

    monkeypatch.setattr(type(db), "transaction", refuse)
    assert db.dict("hits").pop("a") == 3

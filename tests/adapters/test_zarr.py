"""zarr's tests of stores."""

from __future__ import annotations

import os
import pickle
from pathlib import Path

import pytest

pytest.importorskip("zarr")

import zarr
from zarr.core.buffer import Buffer, cpu
from zarr.testing.store import StoreTests

import marram
from marram.adapters.zarr import MarramStore
from tests.system.e2e.cluster import until


class TestMarramStore(StoreTests[MarramStore, cpu.Buffer]):
    store_cls = MarramStore
    buffer_cls = cpu.Buffer

    @pytest.fixture
    def store_kwargs(self, place: str) -> dict[str, str]:
        return {"place": place}

    async def set(self, store: MarramStore, key: str, value: Buffer) -> None:
        await (await store._location.db()).put(f"zarr/{key}".encode(), value.to_bytes())

    async def get(self, store: MarramStore, key: str) -> Buffer:
        found = await (await store._location.db()).get(f"zarr/{key}".encode())
        return self.buffer_cls.from_bytes(found)

    def test_store_repr(self, store: MarramStore) -> None:
        assert repr(store) == f"MarramStore({str(store)!r})"

    def test_store_supports_writes(self, store: MarramStore) -> None:
        assert store.supports_writes

    def test_store_supports_listing(self, store: MarramStore) -> None:
        assert store.supports_listing


def test_reading_a_missing_directory_creates_nothing(tmp_path: Path) -> None:
    (tmp_path / "empty").mkdir()
    for store in (
        MarramStore(tmp_path / "typo", read_only=True),
        MarramStore(tmp_path / "typo"),
        MarramStore(tmp_path / "empty", read_only=True),
    ):
        with pytest.raises(FileNotFoundError):
            zarr.open_group(store=store, mode="r")
    assert [path.name for path in tmp_path.rglob("*")] == ["empty"]


def test_a_directory_that_cannot_be_written_is_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def files() -> dict[Path, int]:
        return {path: path.stat().st_mtime_ns for path in tmp_path.rglob("*")}

    written: dict[str, Buffer] = {}
    zarr.create_array(written, shape=(4,), dtype="i4")[:] = 7
    with marram.open(tmp_path) as db:
        db.typed(str, bytes, "zarr/").put_many({k: v.to_bytes() for k, v in written.items()})
    before = files()
    monkeypatch.setattr(os, "access", lambda path, mode: False)  # root ignores permissions
    with MarramStore(tmp_path, read_only=True, linger=1) as store:
        assert list(zarr.open_array(store, mode="r")[:]) == [7] * 4
    assert files() == before


def test_a_reader_sees_what_is_written_beside_it(place: str) -> None:
    with MarramStore(place) as writer, MarramStore(place, read_only=True) as reader:
        written = zarr.create_array(writer, shape=(4,), dtype="i4")
        read = zarr.open_array(reader, mode="r")
        written[:] = 7
        assert list(read[:]) == [7] * 4


def test_no_array_is_written_to_a_store_that_evicts(tmp_path: Path) -> None:
    with (
        MarramStore(tmp_path, max_bytes=10**8, eviction="lru") as store,
        pytest.raises(marram.InvalidArgument, match="arrays are not written"),
    ):
        zarr.open_group(store)


def test_a_reader_need_not_repeat_the_writers_durability(tmp_path: Path) -> None:
    with MarramStore(tmp_path, durability="none") as store:
        zarr.create_array(store, shape=(1,), dtype="i4")[0] = 7
        with MarramStore(tmp_path, read_only=True) as reader:
            assert zarr.open_array(reader, mode="r")[0] == 7


def test_a_store_of_one_process_can_be_used_again_after_its_close(tmp_path: Path) -> None:
    store = MarramStore(tmp_path, shared=False)
    array = zarr.create_array(store, shape=(1,), dtype="i4")
    for number in range(5):
        array[0] = number
        store.close()
    assert zarr.open_array(store, mode="r")[0] == 4
    store.close()


def test_close_also_releases_what_was_opened_for_reading(tmp_path: Path) -> None:
    def is_free() -> bool:
        try:
            marram.open(tmp_path).close()
        except marram.Locked:
            return False
        return True

    with MarramStore(tmp_path) as store:
        zarr.create_array(store, shape=(1,), dtype="i4")[0] = 7
        array = zarr.open_array(store, mode="r")  # it has a read-only copy of the store
        assert array[0] == 7
    until(is_free, "the store to be closed")


def test_a_pickle_has_only_the_options_that_were_given(tmp_path: Path) -> None:
    # A process of 0.5.0 passes all of them to marram.open().
    store = MarramStore(tmp_path / "typo", engine="lsm").with_read_only(True)
    copy = pickle.loads(pickle.dumps(store))
    assert copy._location.__getstate__() == (str(tmp_path / "typo"), "zarr/", {"engine": "lsm"})
    with pytest.raises(FileNotFoundError):
        zarr.open_group(copy, mode="r")
    assert not list(tmp_path.iterdir())

"""marram.open(backup_to=..., restore_from=...) and db.backup(URL); the bucket is a directory."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

import marram
from marram.storage.bucket.continuous import ContinuousBackup
from marram.storage.bucket.uploader import Uploader
from tests.polling import until
from tests.storage.bucket.folders import extend


@pytest.fixture
def bucket(tmp_path: Path) -> Path:
    (tmp_path / "bucket").mkdir()
    return tmp_path / "bucket"


def test_closing_uploads_the_rest_and_finishes_the_first_copy(tmp_path: Path, bucket: Path) -> None:
    with marram.open(tmp_path / "data", engine="lsm") as db:
        db[b"a"] = b"1"
        db.checkpoint()
    with marram.open(tmp_path / "data", backup_to=tmp_path / "bucket", backup_every=3600) as db:
        db[b"b"] = b"2"
        assert db.stats()["backup"]["every_s"] == 3600
    with marram.open(tmp_path / "restored", restore_from=tmp_path / "bucket") as db:
        assert dict(db) == {b"a": b"1", b"b": b"2"}


@pytest.mark.usefixtures("bucket")
def test_a_program_that_does_not_close_its_store_uploads_at_its_exit(tmp_path: Path) -> None:
    program = (
        "import marram; marram.open('data', backup_to='bucket', backup_every=999)[b'a'] = b'1'"
    )
    subprocess.run([sys.executable, "-W", "ignore", "-c", program], cwd=tmp_path, check=True)
    with marram.open(tmp_path / "restored", restore_from=tmp_path / "bucket") as db:
        assert dict(db) == {b"a": b"1"}


@pytest.mark.usefixtures("bucket")
@pytest.mark.parametrize("shared", [False, True])
def test_an_exit_handler_that_closes_the_store_uploads_its_writes(
    tmp_path: Path, shared: bool
) -> None:
    """It was registered first, so it runs after the upload at the exit."""
    program = (
        "import atexit, marram; atexit.register(lambda: (db.put(b'a', b'last'), db.close())); "
        f"db = marram.open('data', backup_to='bucket', backup_every=999, shared={shared}); "
        "db.put(b'a', b'first')"
    )
    subprocess.run([sys.executable, "-c", program], cwd=tmp_path, check=True)
    with marram.open(tmp_path / "restored", restore_from=tmp_path / "bucket") as db:
        assert dict(db) == {b"a": b"last"}


def test_a_single_copy_is_uploaded_and_one_with_points_in_time_is_refused(
    tmp_path: Path, bucket: Path
) -> None:
    with marram.open(tmp_path / "data") as db:
        db[b"a"] = b"1"
        for name in ("copy", "grown"):
            db.backup(tmp_path / name)
        db[b"a"] = b"2"
        extend(db.store, (tmp_path / "grown").as_posix())
    with pytest.raises(marram.InvalidArgument, match=r"nothing can be uploaded.* `marram restore`"):
        marram.open(tmp_path / "grown", backup_to=bucket)
    with marram.open(tmp_path / "copy", backup_to=bucket) as db:
        assert db.store.backup.upload_now() == ""
    with marram.open(tmp_path / "restored", restore_from=bucket) as db:
        assert dict(db) == {b"a": b"1"}


def test_a_backup_that_got_writes_before_it_was_opened_is_uploaded(
    tmp_path: Path, bucket: Path
) -> None:
    scheduled = tmp_path / "20270102T030405.006Z"
    with marram.open(tmp_path / "data") as db:
        db[b"a"] = b"1"
        db.backup(scheduled)
    as_in_0_10 = patch("marram.storage.store.opening.is_periodic", return_value=False)
    with as_in_0_10, marram.open(scheduled) as db:
        db[b"own"] = b"2"
    marram.open(scheduled, backup_to=bucket).close()
    with marram.open(tmp_path / "restored", restore_from=bucket) as db:
        assert dict(db) == {b"a": b"1", b"own": b"2"}


def test_a_first_copy_does_not_wait_for_the_next_interval(tmp_path: Path, bucket: Path) -> None:
    with marram.open(tmp_path / "data") as db:
        db[b"a"] = b"1"
        db.checkpoint()
    with marram.open(tmp_path / "data", backup_to=bucket, backup_every=3600) as db:
        until(lambda: db.stats()["backup"]["last_ms"])
        with marram.open(tmp_path / "restored", restore_from=bucket) as restored:
            assert dict(restored) == {b"a": b"1"}


def test_close_raises_if_the_bucket_is_down_and_the_next_run_uploads_the_rest(
    tmp_path: Path, bucket: Path
) -> None:
    db = marram.open(tmp_path / "data", backup_to=bucket, backup_every=3600)
    bucket.rename(tmp_path / "unmounted")
    db[b"a"] = b"1"
    with pytest.raises(marram.BackupFailed, match=r"may lack .*mount or create it"):
        db.close()
    db.close()
    assert not bucket.exists()
    (tmp_path / "unmounted").rename(bucket)
    marram.open(tmp_path / "data", backup_to=bucket).close()
    with marram.open(tmp_path / "restored", restore_from=bucket) as restored:
        assert dict(restored) == {b"a": b"1"}


@pytest.mark.parametrize("raised", [marram.BackupFailed, ZeroDivisionError])
def test_a_failed_backup_does_not_hide_the_exception_that_leaves_a_block(
    tmp_path: Path, raised: type[Exception]
) -> None:
    marram.open(tmp_path / "data").close()

    def open_with(opener: Any) -> Any:
        return opener(tmp_path / "data", backup_to=tmp_path / "missing")

    def work() -> None:
        if raised is ZeroDivisionError:
            raise raised

    async def in_a_task() -> None:
        async with open_with(marram.open_async):
            work()

    with pytest.raises(raised), open_with(marram.open).keyspace(3):
        work()
    with pytest.raises(raised):
        asyncio.run(in_a_task())
    marram.open(tmp_path / "data").close()  # both have closed the store


def test_a_program_that_was_replaced_refuses_writes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The write comes before the old program has looked at the bucket again.
    upload = Uploader.upload
    monkeypatch.setattr(
        Uploader, "upload", lambda self, watches=False, **more: upload(self, **more)
    )
    home: dict[str, Any] = {"backup_to": tmp_path / "bucket", "restore_from": tmp_path / "bucket"}
    (tmp_path / "bucket").mkdir()
    with (
        pytest.raises(marram.BackupFailed, match="has taken over"),
        marram.open(tmp_path / "old", backup_every=0.01, **home) as old,
    ):
        until(lambda: old.stats()["backup"]["count"])
        marram.open(tmp_path / "new", **home).close()
        old[b"a"] = b"lost"
        until(lambda: old._store.closed)
        with pytest.raises(marram.ReadOnly, match="has taken over"):
            old[b"b"] = b"refused"
    with pytest.raises(marram.InvalidArgument, match=r"has taken over.*move .*old away"):
        marram.open(tmp_path / "old", **home)
    with marram.open(tmp_path / "old") as old:
        assert old[b"a"] == b"lost"


@pytest.mark.parametrize("engine", ["memory", "lsm"])
def test_an_idle_program_that_was_replaced_refuses_reads_and_writes(
    tmp_path: Path, bucket: Path, engine: str
) -> None:
    home: dict[str, Any] = {"backup_to": bucket, "restore_from": bucket, "engine": engine}
    with marram.open(tmp_path / "old", **home) as old:
        old[b"a"] = b"old"
    with marram.open(tmp_path / "old", backup_every=0.01, **home) as old:
        snapshot = old.snapshot()
        with marram.open(tmp_path / "new", **home) as new:
            new[b"a"] = b"new"
        until(lambda: old._store.closed)
        for call in (
            lambda: old.get(b"a"),
            lambda: old.get_many([b"a"]),
            lambda: list(old.scan()),
            lambda: old.hash(b"h").get(b"f"),
            lambda: snapshot.get(b"a"),
            lambda: old.put(b"a", b"refused"),
        ):
            with pytest.raises(marram.Closed, match=r"has taken over.*empty directory"):
                call()


def test_backup_to_a_second_url_has_the_key_of_the_first(tmp_path: Path, bucket: Path) -> None:
    (key := tmp_path / "key").write_text("0f" * 32)
    with marram.open(tmp_path / "data", backup_to=bucket, backup_key_file=key) as db:
        db[b"a"] = b"a secret"
        for name, given in [("second", None), ("plain", "")]:
            (tmp_path / name).mkdir()
            db.backup(f"file://{tmp_path}/{name}", key_file=given)
            stored = b"".join(each.read_bytes() for each in tmp_path.glob(f"{name}/log/*"))
            assert (b"a secret" in stored) == (name == "plain")


def test_uploads_do_not_move_to_the_stores_disk_after_an_unmount(
    tmp_path: Path, bucket: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def is_on_disk_of(path: str, directory: str) -> bool:
        return path == directory or not (bucket / "mounted").exists()

    monkeypatch.setattr("marram.storage.bucket.uploader.is_on_disk_of", is_on_disk_of)
    (bucket / "mounted").touch()
    db = marram.open(tmp_path / "data", backup_to=bucket, backup_every=3600)
    until(lambda: db.stats()["backup"]["last_ms"])
    bucket.rename(tmp_path / "disk")
    bucket.mkdir()
    db[b"a"] = b"1"
    with pytest.raises(marram.BackupFailed, match="mount its disk again"):
        db.close()
    with marram.open(tmp_path / "data") as db:
        with pytest.raises(OSError, match="mount its disk again"):
            db.backup(f"file://{bucket}")
        # This fails unless the mount point is still empty.
        bucket.rmdir()
        (tmp_path / "disk").rename(bucket)
        assert db.backup(f"file://{bucket}") == db.position


@pytest.mark.usefixtures("bucket")
def test_backup_adds_to_a_url(tmp_path: Path) -> None:
    url, key = f"file://{tmp_path}/bucket", tmp_path / "key"
    key.write_text("0f" * 32)
    with marram.open(tmp_path / "data") as db:
        for number in range(2):
            db[b"%d" % number] = b"value"
            assert db.backup(url, key_file=key) == db.position
            db.checkpoint()
        with pytest.raises(marram.InvalidArgument, match="needs a URL"):
            db.backup(tmp_path / "copy", key_file=key)
    with marram.open(tmp_path / "restored", restore_from=url, backup_key_file=key) as db:
        assert list(db) == [b"0", b"1"]
    with (
        marram.open(tmp_path / "data", shared=True) as db,
        pytest.raises(marram.InvalidArgument, match="marram serve"),
    ):
        db.backup(url)


def test_wrong_arguments_are_refused_before_anything_is_created(tmp_path: Path) -> None:
    for wrong, why in [
        ({"backup_every": 0}, "backup_every"),
        ({"backup_keep_days": 0.5}, "backup_keep_days"),
        ({"backup_to": 7}, "str or a path"),
        ({"backup_to": tmp_path}, "share a folder"),
        ({"read_only": True}, "read_only"),
        ({"backup_to": None, "backup_key_file": "key"}, "needs backup_to"),
        ({"engin": "lsm"}, "engine"),
        ({"backup_to": "s3://bucket/app"}, "no access keys"),  # conftest.py has removed them
    ]:
        for shared in (False, True):
            arguments = {"backup_to": tmp_path / "bucket", "shared": shared, **wrong}
            with pytest.raises(marram.InvalidArgument, match=why):
                marram.open(tmp_path / "data", **arguments)
    assert not any(tmp_path.iterdir())


def test_a_program_that_was_replaced_and_lost_nothing_closes_normally(
    tmp_path: Path, bucket: Path
) -> None:
    with marram.open(tmp_path / "old", backup_to=bucket, backup_every=0.01) as old:
        old[b"a"] = b"1"
        until(lambda: old.stats()["backup"]["last_sequence"])
        with marram.open(tmp_path / "new", backup_to=bucket, restore_from=bucket) as new:
            assert dict(new) == {b"a": b"1"}


def test_closing_uploads_the_writes_that_tasks_still_wait_for(tmp_path: Path, bucket: Path) -> None:
    async def write() -> None:
        async with await marram.open_async(tmp_path / "data", backup_to=bucket) as db:
            waiting = asyncio.ensure_future(db.put(b"a", b"1"))
            await asyncio.sleep(0)
            db.blocking.close()  # before the loop has had a turn to commit it
        await waiting

    asyncio.run(write())
    with marram.open(tmp_path / "restored", restore_from=bucket) as db:
        assert dict(db) == {b"a": b"1"}


def test_no_write_is_acknowledged_after_the_last_upload(
    tmp_path: Path, bucket: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    close = ContinuousBackup.close

    def close_and_write(backup: ContinuousBackup) -> str:
        lack = close(backup)
        with ThreadPoolExecutor() as threads:
            assert isinstance(threads.submit(db.put, b"a", b"1").exception(), marram.Closed)
        return lack

    with marram.open(tmp_path / "data", backup_to=bucket) as db:
        monkeypatch.setattr(ContinuousBackup, "close", close_and_write)

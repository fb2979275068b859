"""No empty store begins beside another one's backups, and no backup lacks a Cache's files."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

import marram
from marram.cli.app import run
from marram.diskcache import Cache
from marram.errors import InvalidArgument, NotAStore
from marram.storage.bucket import lost
from marram.storage.bucket.archive import COPIES
from tests.polling import until
from tests.ports import free_ports
from tests.server.serving import Running, config_for
from tests.server.test_bucket import ask, figures
from tests.server.test_replication import Servers

pytestmark = pytest.mark.slow


@pytest.fixture
def bucket(tmp_path: Path) -> str:
    """The bucket of a store with the key `order`, whose directory is lost."""
    (tmp_path / "bucket").mkdir()
    with marram.open(tmp_path / "data", backup_to=tmp_path / "bucket") as db:
        db[b"order"] = b"paid"
    shutil.rmtree(tmp_path / "data")
    return str(tmp_path / "bucket")


def server_on(directory: Path, **options: Any) -> Running:
    return Running(
        replace(config_for(directory, frame_port=0, **options), dir=str(directory)), None
    )


def serve(directory: Path, **options: Any) -> None:
    with server_on(directory, **options):
        pass


STARTS: dict[str, Callable[..., object]] = {
    "program": lambda data, url, **more: marram.open(data, backup_to=url, **more).close(),
    "shared": lambda data, url, **more: marram.open(
        data, shared=True, backup_to=url, **more
    ).close(),
    "server": lambda data, url, **more: serve(data, backup_to=url, **more),
    "founder": lambda data, url, **more: serve(data, backup_to=url, cluster="new", **more),
}


def start_list(servers: Servers, **options: Any) -> list[Running]:
    ports = free_ports(3)
    listed = ",".join(f"127.0.0.1:{port}" for port in ports)
    return [servers.start(str(at), frame_port=at, cluster=listed, **options) for at in ports]


def await_obstacle(nodes: list[Running], text: str) -> None:
    until(lambda: text in str([figures(each)["server"] for each in nodes]))
    assert not any(each.server.node.replication.is_leading for each in nodes)


def new_bucket(tmp_path: Path) -> str:
    (tmp_path / "new").mkdir()
    return str(tmp_path / "new")


def failing_bucket(tmp_path: Path) -> str:
    """Return a new bucket that cannot be listed until its file COPIES is removed."""
    Path(url := new_bucket(tmp_path), COPIES).touch()
    return url


def has_waited(data: Path, caplog: pytest.LogCaptureFixture) -> bool:
    logs = caplog.text + "".join(each.read_text() for each in data.glob("owner.log"))
    return "The start waits" in logs


def check_restores(place: str, data: Path) -> None:
    assert run(["restore", place, "--dir", str(data)]) == 0
    with marram.open(data, read_only=True) as db:
        assert db[b"order"] == b"paid"


@pytest.mark.parametrize("way", STARTS)
def test_no_store_is_founded_beside_a_lost_stores_bucket(
    tmp_path: Path, bucket: str, way: str
) -> None:
    data = tmp_path / "data"
    with pytest.raises(InvalidArgument, match=f"marram restore {bucket} --dir {data}.*a new store"):
        STARTS[way](data, bucket)
    check_restores(bucket, data)
    STARTS[way](data, bucket)


@pytest.mark.parametrize(("way", "advice"), [("server", "promote"), ("founder", "--cluster PEER")])
def test_a_server_is_warned_of_a_restore_that_would_undo_the_writes_of_others(
    tmp_path: Path, bucket: str, way: str, advice: str
) -> None:
    with pytest.raises(InvalidArgument, match=f"may lack their last writes: .*{advice}"):
        STARTS[way](tmp_path / "data", bucket)


@pytest.mark.parametrize("is_of_0_10", [False, True])
def test_no_new_store_adds_to_a_lost_stores_folder(
    tmp_path: Path, is_of_0_10: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    data, folder = tmp_path / "data", tmp_path / "folder"
    add, periodic = (
        ["backup", "--dir", str(data), "--add"],
        {"backup_dir": str(folder), "backup_every": 900},
    )
    with marram.open(data) as db:
        db[b"order"] = b"paid"
        if is_of_0_10:
            db.backup(folder / "20231114T221320.000Z")
    assert is_of_0_10 or run([*add, str(folder)]) == 0
    shutil.rmtree(data)
    for cluster in ("", "new"):
        with pytest.raises(
            InvalidArgument, match=f"marram restore {folder} .*another --backup-dir"
        ):
            serve(data, cluster=cluster, **periodic)
    serve(data, backup_dir=str(folder))
    assert run([*add, str(folder)]) == 1
    assert f"marram restore {folder}" in capsys.readouterr().err
    assert run([*add, str(tmp_path / "another")]) == 0
    shutil.rmtree(data)
    check_restores(str(folder), data)
    assert run([*add, str(folder)]) == 0
    serve(data, **periodic)


def test_a_shared_directory_of_another_store_is_refused_the_bucket(
    tmp_path: Path, bucket: str
) -> None:
    marram.open(tmp_path / "other").close()
    with pytest.raises(InvalidArgument, match="backups of another store"):
        STARTS["shared"](tmp_path / "other", bucket)


def test_a_list_of_empty_nodes_founds_no_shard_beside_a_lost_stores_bucket(
    tmp_path: Path, bucket: str
) -> None:
    with closing(Servers(tmp_path)) as servers:
        nodes = start_list(servers, backup_to=bucket)
        await_obstacle(nodes, "marram restore")
        assert not any(each.server.store.last for each in nodes)


# -- a bucket that fails ---------------------------------------------------------------------------


@pytest.mark.parametrize("way", STARTS)
def test_a_missing_directory_of_backups_ends_the_start_at_once(
    tmp_path: Path, bucket: str, way: str, caplog: pytest.LogCaptureFixture
) -> None:
    data = tmp_path / "data"
    os.rename(bucket, f"{bucket}.away")
    with pytest.raises(OSError, match=r"cannot tell whether.*start once without .*backup.to"):
        STARTS[way](data, bucket)
    assert not has_waited(data, caplog)
    os.rename(f"{bucket}.away", bucket)
    check_restores(bucket, data)


def test_no_store_is_founded_while_its_folder_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lost, "ANSWER_WAIT_S", 0)
    (tmp_path / "file").touch()
    with pytest.raises(OSError, match=r"cannot tell whether.*without --backup-every"):
        serve(tmp_path / "data", backup_dir=str(tmp_path / "file"), backup_every=900)
    serve(tmp_path / "data", backup_dir=str(tmp_path / "missing"), backup_every=900)


@pytest.mark.parametrize("way", STARTS)
def test_a_first_start_waits_for_its_bucket(
    tmp_path: Path, way: str, caplog: pytest.LogCaptureFixture
) -> None:
    data, url = tmp_path / "data", failing_bucket(tmp_path)
    with ThreadPoolExecutor() as pool:
        start = pool.submit(STARTS[way], data, url)
        until(lambda: has_waited(data, caplog))
        os.remove(f"{url}/{COPIES}")
        start.result()
    assert (data / "version").exists()


def test_a_restore_does_not_wait_for_its_own_bucket(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    data, url = tmp_path / "data", failing_bucket(tmp_path)
    with pytest.raises(NotADirectoryError):
        marram.open(data, backup_to=url, restore_from=url)
    assert not has_waited(data, caplog)


def test_a_list_founds_its_shard_only_once_the_bucket_answers(tmp_path: Path) -> None:
    with closing(Servers(tmp_path)) as servers:
        nodes = start_list(servers, backup_to=str(tmp_path / "new"))
        await_obstacle(nodes, "cannot tell whether")
        new_bucket(tmp_path)
        until(lambda: any(each.server.node.replication.is_leading for each in nodes))


# -- restoring from another URL --------------------------------------------------------------------


def move(tmp_path: Path, old: str, new: str) -> None:
    with marram.open(tmp_path / "moved", restore_from=old, backup_to=new) as db:
        db[b"order"] = b"sent"
    shutil.rmtree(tmp_path / "moved")


@pytest.mark.parametrize("way", STARTS)
def test_a_stale_source_does_not_supersede_the_backups(
    tmp_path: Path, bucket: str, way: str
) -> None:
    data, new = tmp_path / "data", new_bucket(tmp_path)
    move(tmp_path, bucket, new)
    with pytest.raises(InvalidArgument, match=f"{new} has backups that {bucket} lacks"):
        STARTS[way](data, new, restore_from=bucket)
    STARTS[way](data, new, restore_from=new)
    with marram.open(data, read_only=True) as db:
        assert db[b"order"] == b"sent"


def test_a_source_that_has_all_backups_of_the_target_is_restored(
    tmp_path: Path, bucket: str
) -> None:
    new = new_bucket(tmp_path)
    marram.open(tmp_path / "without writes", restore_from=bucket, backup_to=new).close()
    move(tmp_path, bucket, new)
    with marram.open(tmp_path / "moved back", restore_from=new, backup_to=bucket) as db:
        assert db[b"order"] == b"sent"


@pytest.mark.parametrize("has_target", [False, True])
@pytest.mark.parametrize("way", STARTS)
def test_a_mistyped_source_begins_no_store(tmp_path: Path, way: str, has_target: bool) -> None:
    (typo := tmp_path / "typo").mkdir()
    url = new_bucket(tmp_path) if has_target else ""
    with pytest.raises(NotAStore, match=r"has no backups: .* leave out .*restore.from"):
        STARTS[way](tmp_path / "data", url, restore_from=str(typo))
    STARTS[way](tmp_path / "data", url)


@pytest.mark.parametrize("refusal", ["has no backups", "would supersede"])
def test_a_list_founds_no_shard_from_a_mistyped_or_stale_source(
    tmp_path: Path, bucket: str, refusal: str
) -> None:
    new = new_bucket(tmp_path)
    options = {"restore_from": new}
    if refusal == "would supersede":
        move(tmp_path, bucket, new)
        options = {"restore_from": bucket, "backup_to": new}
    with closing(Servers(tmp_path)) as servers:
        await_obstacle(start_list(servers, **options), refusal)


def test_a_list_founds_its_shard_from_another_url(tmp_path: Path, bucket: str) -> None:
    with closing(Servers(tmp_path)) as servers:
        nodes = start_list(servers, restore_from=bucket, backup_to=new_bucket(tmp_path))
        until(lambda: any(ask(each, b"GET", b"order") == b"paid" for each in nodes))


# -- other starts and backups ----------------------------------------------------------------------


def test_an_empty_replica_starts_beside_its_primarys_bucket(tmp_path: Path, bucket: str) -> None:
    with closing(Servers(tmp_path)) as servers:
        primary = servers.start("a", backup_to=bucket, restore_from=bucket)
        replica = servers.start("b", primary, backup_to=bucket)
        until(lambda: ask(replica, b"GET", b"order") == b"paid")


def test_every_backup_of_a_caches_store_is_refused(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    store, copy, url = tmp_path / "cache" / "marram.store", tmp_path / "copy", tmp_path / "bucket"
    url.mkdir()
    with Cache(store.parent) as cache:
        cache["large"] = bytes(100_000)
    refusal = pytest.raises(InvalidArgument, match=f"copy {store.parent} whole")
    for start in STARTS["program"], STARTS["shared"], STARTS["server"]:
        with refusal:
            start(store, str(url))
    for shared, target in (False, copy), (True, copy), (False, url.as_uri()):
        with marram.open(store, shared=shared) as db, refusal:
            db.backup(target)
    for words in [str(copy)], [url.as_uri()], ["--add", str(tmp_path / "folder")]:
        assert run(["backup", "--dir", str(store), *words]) == 1
        assert "belongs to a Cache" in capsys.readouterr().err
    with server_on(store, backup_dir=str(tmp_path / "folder"), backup_every=1) as server:
        assert "belongs to a Cache" in str(ask(server, b"BACKUP", b"name"))
        until(lambda: "belongs to a Cache" in figures(server)["backup"]["last_error"])
    assert not copy.exists() and not list(url.glob("log/*"))


def test_a_store_that_only_has_the_name_of_a_caches_is_backed_up(tmp_path: Path) -> None:
    with marram.open(tmp_path / "marram.store") as db:
        db[b"order"] = b"paid"
        db.backup(tmp_path / "copy")
    check_restores(str(tmp_path / "copy"), tmp_path / "restored")

"""No empty store begins beside another one's backups, and no backup lacks a Cache's files."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

import marram
from marram.cli.app import run
from marram.diskcache import Cache
from marram.errors import InvalidArgument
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


STARTS: dict[str, Callable[[Path, str], object]] = {
    "program": lambda data, url: marram.open(data, backup_to=url).close(),
    "shared": lambda data, url: marram.open(data, shared=True, backup_to=url).close(),
    "server": lambda data, url: serve(data, backup_to=url),
    "founder": lambda data, url: serve(data, backup_to=url, cluster="new"),
}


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
    ports = free_ports(3)
    listed = ",".join(f"127.0.0.1:{port}" for port in ports)
    with closing(Servers(tmp_path)) as servers:
        nodes = [
            servers.start(str(port), frame_port=port, cluster=listed, backup_to=bucket)
            for port in ports
        ]
        until(lambda: "marram restore" in str([figures(each)["server"] for each in nodes]))
        assert not any(each.server.store.last for each in nodes)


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

"""A server's address, or a URL that was mangled on its way, never becomes a new directory."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import marram
from marram.adapters import dbm
from marram.cli import app
from marram.diskcache import Cache
from marram.server.config import load

URLS = ["marram://:secret@127.0.0.1:1/2", "postgresql://me:secret@127.0.0.1:1/db", "s3://bucket"]
ADDRESSES = ["127.0.0.1:7379", ":secret@localhost:7379/2", "me:se/secret@localhost", "[::1]:7379"]
ADDRESSES += ["a:7379,b", ":7379/1?tls=1", "host=localhost password=secret"]
MANGLED: list[Any] = [
    *ADDRESSES,
    *(
        mangle(each)
        for each in (*URLS, *ADDRESSES)
        for mangle in (Path, os.path.normpath, " {}".format, '"{}"'.format, "'{}'".format)
    ),
    *(Path("base", each) for each in URLS),
]


@pytest.fixture(autouse=True)
def in_an_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "work").mkdir()
    monkeypatch.chdir(tmp_path / "work")


def mangled() -> list[Any]:
    # After abspath(), an address without a login is like any directory with a colon in its name.
    return [*MANGLED, *map(os.path.abspath, (*URLS, ":secret@localhost:7379/2"))]


def test_the_library_refuses_them_and_shows_no_password(tmp_path: Path) -> None:
    async def open_async(place: Any, **options: Any) -> None:
        await marram.open_async(place, **options)

    with marram.open(tmp_path / "store") as db:
        calls: list[Callable[[Any], object]] = [
            marram.open,
            lambda place: marram.open(place, read_only=True),
            lambda place: marram.open(place, shared=True),
            lambda place: asyncio.run(open_async(place)),
            lambda place: asyncio.run(open_async(place, shared=True)),
            lambda place: marram.open(tmp_path / "other", backup_to=place),
            lambda place: load({"dir": os.fspath(place)}, {}),
            marram.redis,
            db.backup,
            Cache,
        ]
        for place in mangled():
            for call in calls:
                with pytest.raises(marram.InvalidArgument) as refusal:
                    call(place)
                assert "secret" not in str(refusal.value)
    with pytest.raises(dbm.error, match=r"^(?!.*secret)"):
        dbm.open(Path(URLS[0]), "c")
    assert os.listdir() == []


@pytest.mark.slow
def test_the_commands_refuse_them(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    store = str(tmp_path / "store")
    marram.open(store).close()
    for place in map(os.fspath, mangled()):
        assert app.run(["put", "--dir", place, "k", "v"])
        assert app.run(["backup", "--dir", store, place])
        assert app.run(["convert", "--dir", store, "--to", place, "--engine", "lsm"])
    assert "secret" not in capfd.readouterr().err
    assert os.listdir() == []


@pytest.mark.skipif(os.name == "nt", reason="a name cannot have a colon there")
def test_a_directory_may_still_have_a_colon_in_its_name() -> None:
    Path("made:7379").mkdir()
    names = [
        "./host:7379",
        Path.cwd() / "tenant:1042",
        Path.cwd() / "user:ann@example.com",
        "made:7379",
        "sites/localhost:8080",
        "2026-12-31T12:30",
        "host=web1/day=1",
        "pages/https:/a.example",
    ]
    for shared in (False, True):
        for name in names:
            marram.open(name, shared=shared).close()
    assert all(Path(name, "version").exists() for name in names)
    with marram.open("store", shared=True) as db:
        db.backup("./copy:2026")
    assert Path("copy:2026", "version").exists()

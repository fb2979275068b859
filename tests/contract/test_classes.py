"""The classes of the handles side by side."""

from __future__ import annotations

import inspect
from typing import Any

import pytest

import marram
from marram.api.client import blocking, views
from marram.api.client.aio import AsyncRemoteDB
from marram.api.client.sync import RemoteDB
from marram.api.embedded import aio as local_aio
from marram.api.embedded.aio import AsyncDB
from marram.foreign import views as foreign_views
from marram.foreign.handle import AsyncForeignDB

OF_THE_DIRECTORY = {"store", "number", "commit"}
"""What only makes sense where the store is in this process."""
SYNC_ONLY = {"keys", "values", "items", "update"}
"""What a mapping has; the asynchronous faces are none."""


def methods(kind: type) -> dict[str, Any]:
    return {
        name: inspect.signature(member).parameters
        for name, member in inspect.getmembers(kind)
        if not name.startswith("_") and callable(member)
    }


@pytest.mark.parametrize("other", [RemoteDB, AsyncDB, AsyncRemoteDB, AsyncForeignDB])
def test_every_face_has_the_methods_of_the_embedded_store(other):
    wanted = methods(marram.DB)
    found = methods(other)
    missing = set(wanted) - set(found) - OF_THE_DIRECTORY
    assert missing == (SYNC_ONLY if other.__name__.startswith("Async") else set())
    for name in set(wanted) & set(found) - {"backup", "verify", "checkpoint", "compact"}:
        assert list(found[name]) == list(wanted[name]), name


@pytest.mark.parametrize("name", ["Batch", "Snapshot", "Transaction"])
def test_what_the_faces_hand_out_has_the_same_methods(name):
    wanted = methods(getattr(marram, name)) if hasattr(marram, name) else {}
    for module, prefix in (
        (blocking, "Remote"),
        (local_aio, "Async"),
        (views, "AsyncRemote"),
        (foreign_views, "AsyncForeign"),
    ):
        found = methods(getattr(module, prefix + name))
        missing = set(wanted) - set(found) - {
            "scan_chunks", "entries", "first", "held", "pin", "end",
        }  # fmt: skip
        assert not missing, (prefix, missing)
        for method in set(wanted) & set(found):
            assert list(found[method]) == list(wanted[method]), method

"""The former names of modules, by which stored data names marram's classes.

* A pickle names a class by its module, and any program may call pickle.loads(). So importing a
  former name gives the present module. A new pickle has the present name, which the last release
  knows too.
* The format "plain" and the keys of caches compare names as text. So a class that has moved is
  written there under the name that it had before.

Not here: the finder that asks for these names (compiled.py).
Threading: constants; the loader runs at import time.
"""

from __future__ import annotations

import sys
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Final

MOVED: Final = {
    # These names were in use until release 0.5.
    "marram.api.recipes.aio_jobs": "marram.api.queues.aio_jobs",
    "marram.api.recipes.aio_lock": "marram.api.locks.aio_lock",
    "marram.api.recipes.aio_queue": "marram.api.queues.aio_queue",
    "marram.api.recipes.aio_typed": "marram.api.typed.aio_view",
    "marram.api.recipes.codecs": "marram.api.codecs.values",
    "marram.api.recipes.entries": "marram.api.queues.entries",
    "marram.api.recipes.keys": "marram.api.codecs.keys",
    "marram.api.recipes.lock": "marram.api.locks.lock",
    "marram.api.recipes.plain": "marram.api.codecs.plain",
    "marram.api.recipes.queue": "marram.api.queues.queue",
    "marram.api.recipes.typed": "marram.api.typed.view",
    "marram.api.recipes.typed_base": "marram.api.typed.coding",
    "marram.api.workers": "marram.api.queues.workers",
    "marram.api.workers.aio_worker": "marram.api.queues.workers.aio_worker",
    "marram.api.workers.worker": "marram.api.queues.workers.worker",
    # These names were in use until release 0.4.
    "marram.api.recipes.blocking": "marram",
    "marram.api.recipes.coded": "marram",
    "marram.api.recipes.queue_keys": "marram.foundation.coding.queue_keys",
    # These names were in use until release 0.2.
    "marram.client": "marram.api.client",
    "marram.client.levels": "marram.api.handles.acks",
    "marram.coding": "marram.foundation.coding",
    "marram.coding.event": "marram.foundation.coding.event",
    "marram.coding.position": "marram.foundation.coding.position",
    "marram.options": "marram.foundation.options",
}
"""For each former name, the module that has its classes now."""

STORED_AS: Final = {
    f"marram.api.{present}.{name}": f"marram.api.{former}.{name}"
    for present, former, names in (
        ("codecs.codec", "recipes.codecs", "Codec"),
        ("codecs.keys", "recipes.keys", "key_codec"),
        ("codecs.plain", "recipes.plain", "NotAllowed NotPlain PlainCodec"),
        ("codecs.values", "recipes.codecs", "value_codec"),
        ("handles.acks", "client.ack_levels", "Acks"),
        ("locks.aio_lock", "recipes.aio_lock", "AsyncLock"),
        ("locks.lock", "recipes.lock", "Lock"),
        ("queues.aio_jobs", "recipes.aio_jobs", "AsyncJob"),
        ("queues.aio_queue", "recipes.aio_queue", "AsyncQueue"),
        ("queues.entries", "recipes.entries", "Counts Entry Undecodable"),
        ("queues.queue", "recipes.queue", "Job Queue"),
        ("queues.workers.aio_worker", "workers.aio_worker", "AsyncWorker"),
        ("queues.workers.worker", "workers.worker", "Worker"),
        ("typed.aio_view", "recipes.aio_typed", "AsyncTypedDB"),
        ("typed.coding", "recipes.typed_base", "TypedEvent"),
        ("typed.view", "recipes.typed", "TypedDB"),
    )
    for name in names.split()
}
"""For each class or function that has moved, its name in "plain" values and in cache keys."""


class _AliasLoader:
    """A loader that makes the import of a former name return the renamed module."""

    @staticmethod
    def create_module(spec: ModuleSpec) -> None:
        """Return None, so that Python creates a default module."""

    @staticmethod
    def exec_module(module: ModuleType) -> None:
        """Replace the entry in sys.modules, from which the import takes its result."""
        present = MOVED[module.__name__]
        __import__(present)
        sys.modules[module.__name__] = sys.modules[present]


def alias_spec(name: str) -> ModuleSpec | None:
    """Return the import spec for a module's former name; None if `name` is not in MOVED."""
    # _AliasLoader does not subclass importlib.abc.Loader, because that module is slow to import.
    return ModuleSpec(name, _AliasLoader) if name in MOVED else None  # type: ignore[arg-type]

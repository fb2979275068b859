"""Loads optional modules for a call that will run on a thread of marram's.

Importing marram does not load them, and that thread must not (rule threads-import-nothing). A
missing package is reported by the call that needs it.

Threading: the caller's thread.
"""

from __future__ import annotations

import os
from contextlib import suppress
from functools import cache
from importlib import import_module
from typing import Final

from marram.errors import UnsupportedFormat
from marram.foundation.coding.compression import load_zstd
from marram.foundation.env import posix_env
from marram.foundation.env.paths import absolute, expand_home
from marram.storage.engines.choice import import_engine, import_lsm

_FOR_BUCKETS: Final = (
    "marram.api.embedded.bucket",
    "marram.storage.bucket.cloud",
    "obstore.store",
    "cryptography.hazmat.primitives.ciphers",
)


def load_for_store(directory: str | os.PathLike[str], engine: str | None) -> None:
    """Import what opening the store in this directory may need. engine: as in the options."""
    _load_for_stores()
    import_engine(posix_env(), absolute(expand_home(os.fspath(directory))), engine)


@cache
def _load_for_stores() -> None:
    """Import what any store may need: only its files say whether it uses zstd."""
    with suppress(UnsupportedFormat):
        load_zstd()
    with suppress(ImportError):
        import_module("ctypes")  # for env/kernel.py and env/macos.py


def load_tools() -> None:
    """Import what backup() and verify() need."""
    import_module("marram.storage.tools.backup")
    import_module("marram.storage.tools.verify")


@cache
def load_watches() -> None:
    """Import what a watch needs, and so a wait for a job or a lock."""
    import_module("marram.api.embedded.watch")


def load_for_buckets() -> None:
    """Import what backups at a URL may need. A restored store may have either engine."""
    import_lsm()
    for name in _FOR_BUCKETS:
        with suppress(ImportError):
            import_module(name)

"""Loads optional modules for a call that will run on a thread of marram's.

Importing marram does not load them, and that thread must not (rule threads-import-nothing). A
missing package is reported by the call that needs it.

Threading: the caller's thread.
"""

from __future__ import annotations

from contextlib import suppress
from functools import cache
from importlib import import_module
from typing import Final

from marram.errors import UnsupportedFormat
from marram.foundation.coding.compression import load_zstd

_FOR_BUCKETS: Final = (
    "marram.api.embedded.bucket",
    "marram.storage.bucket.cloud",
    "obstore.store",
    "cryptography.hazmat.primitives.ciphers",
)


@cache
def load_for_stores() -> None:
    """Import what opening a store may need: only its files say whether it uses zstd."""
    with suppress(UnsupportedFormat):
        load_zstd()
    with suppress(ImportError):
        import_module("ctypes")  # for env/kernel.py and env/macos.py


def load_for_buckets() -> None:
    """Import what backups at a URL may need."""
    for name in _FOR_BUCKETS:
        with suppress(ImportError):
            import_module(name)

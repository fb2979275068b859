"""The file `compression`, by which a store remembers how its blocks are compressed.

The file has the name of the method; a missing file means "none". It only says how new files are
written. Each block records its own method, so files of any method are read.

Not here: the methods themselves (coding/compression.py).
Threading: one thread, which holds the directory's lock.
"""

from __future__ import annotations

from dataclasses import replace

from marram.errors import Corruption
from marram.foundation.env import layout
from marram.foundation.env.api import Env
from marram.foundation.options import AUTO, COMPRESSIONS, Options


def read_compression(env: Env, directory: str) -> str:
    """Return the name of a store's compression method. Raises Corruption, OSError."""
    path = f"{directory}/{layout.COMPRESSION}"
    if not env.exists(path):
        return "none"
    text = layout.read_start(env, path)
    name = text.decode("ascii", "replace").strip()
    if name not in COMPRESSIONS:
        advice = "remove this file, and set the option `compression` again"
        raise Corruption(f"unknown compression method {text!r}; {advice}", path, 0)
    return name


def write_compression(env: Env, directory: str, name: str) -> None:
    """Save the name of a store's compression method, durably. Raises Corruption, OSError."""
    if name != read_compression(env, directory):
        layout.write_new(
            env, f"{directory}/{layout.NEW_COMPRESSION}", lambda _: f"{name}\n".encode()
        )
        layout.put_in_place(env, directory, layout.NEW_COMPRESSION, layout.COMPRESSION)


def with_compression(env: Env, directory: str, options: Options) -> Options:
    """Return the options with the store's own method in place of "auto".

    Raises Corruption, OSError; UnsupportedFormat if that method is not installed.
    """
    saved = read_compression(env, directory)
    if options.compression != AUTO:
        return options
    if saved == "zstd":
        from marram.foundation.coding.compression import load_zstd

        load_zstd()
    return replace(options, compression=saved)

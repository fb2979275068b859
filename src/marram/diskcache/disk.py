"""Disk and JSONDisk: how keys and values become what the store holds. Programs subclass them.

Numbers, text and bytes are stored as they are, and everything else as the cache's Policy encodes
it. A value of min_file_size bytes or more gets a file of its own. It is named as diskcache names
its files, because subclasses check that.

Not here: which values are allowed (policy.py).
Threading: any thread.
"""

from __future__ import annotations

import os
import struct
import zlib
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from typing import IO, Any, Final

from marram.diskcache.names import MODE_BINARY, MODE_RAW, MODE_TEXT, UNKNOWN
from marram.diskcache.policy import Damaged, Policy
from marram.errors import InvalidArgument
from marram.foundation.env import posix_env
from marram.foundation.env.current import system
from marram.foundation.env.file_users import open_file

# As with diskcache's SQLite, only integers of 64 bits are stored raw. Larger ones are encoded.
_INT_LIMIT: Final = 1 << 63
_CHUNK_BYTES: Final = 1 << 22
_MASK: Final = 0xFFFFFFFF
_OPEN_ATTEMPTS: Final = 10


class Disk:
    """Converts keys and values. A subclass may override put(), get(), store() and fetch()."""

    # The cache sets this after construction, because a subclass need not pass arguments on.
    _policy = Policy()

    def __init__(self, directory: str, min_file_size: int = 0, pickle_protocol: int = 0) -> None:
        """A cache passes its settings that begin with disk_, without that prefix."""
        self._directory = directory
        self.min_file_size: int = min_file_size
        self.pickle_protocol: int = pickle_protocol

    def hash(self, key: Any) -> int:
        """Return a hash of a key that is the same in all processes."""
        stored, _ = self.put(key)
        if isinstance(stored, int):
            return stored % _MASK
        if isinstance(stored, float):
            stored = struct.pack("!d", stored)
        return zlib.adler32(stored.encode() if isinstance(stored, str) else stored)

    def put(self, key: Any) -> tuple[Any, bool]:
        """Return (the key as text, bytes or a number, raw). raw: the key needed no encoding."""
        kind = type(key)
        if kind is str or kind is bytes or kind is float:
            return key, True
        if kind is int and -_INT_LIMIT <= key < _INT_LIMIT:
            return key, True
        return self._policy.encode_key(key), False

    def get(self, key: Any, raw: bool) -> Any:
        """Return the key for what put() has returned."""
        if raw:
            return bytes(key) if type(key) is memoryview else key
        return self._policy.decode_key(key)

    def store(self, value: Any, read: bool, key: Any = UNKNOWN) -> tuple[int, int, str | None, Any]:
        """Return (file size, mode, file name or None, the stored value if there is no file).

        read: the value is a binary file, whose content is to be stored.
        Raises TypeError if the cache does not allow the value.
        """
        kind = type(value)
        if kind is str or kind is bytes:
            if len(value) < self.min_file_size:
                return 0, MODE_RAW, None, value
            if kind is str:
                return self._in_file(MODE_TEXT, [value.encode(errors="surrogatepass")], key, value)
            return self._in_file(MODE_BINARY, [value], key, value)
        if kind is float or (kind is int and -_INT_LIMIT <= value < _INT_LIMIT):
            return 0, MODE_RAW, None, value
        if read:
            chunks = iter(partial(value.read, _CHUNK_BYTES), b"")
            return self._in_file(MODE_BINARY, chunks, key, value)
        mode, data = self._policy.encode(value, self.pickle_protocol)
        if len(data) < self.min_file_size:
            return 0, mode, None, data
        return self._in_file(mode, [data], key, value)

    def fetch(self, mode: int, filename: str | None, value: Any, read: bool) -> Any:
        """Return the value for what store() has returned.

        read: return an open file, if the value is bytes in a file.
        Raises OSError if the file is missing, and ValueError if the value is damaged or refused.
        """
        if mode == MODE_RAW:
            return bytes(value) if type(value) is memoryview else value
        if filename is not None:
            path = os.path.join(self._directory, filename)
            file: IO[bytes] = open(path, "rb", opener=system.opener)  # noqa: SIM115
            if read and mode == MODE_BINARY:
                return file
            with file:
                value = file.read()
        if mode == MODE_BINARY:
            return value
        if mode == MODE_TEXT:
            try:
                return value.decode(errors="surrogatepass")
            except UnicodeDecodeError as error:
                raise Damaged(str(error)) from error
        return self._policy.decode(mode, value)

    def filename(self, key: Any = UNKNOWN, value: Any = UNKNOWN) -> tuple[str, str]:
        """Return a new file's name within the cache's directory, and its whole path."""
        digits = posix_env().random_bytes(16).hex()
        name = f"{digits[:2]}/{digits[2:4]}/{digits[4:]}.val"
        return name, os.path.join(self._directory, name)

    def remove(self, file_path: str) -> None:
        """Remove a file by its name within the cache's directory, and folders that become empty."""
        env, folder = posix_env(), os.path.dirname(file_path)
        with suppress(OSError):
            env.remove(os.path.join(self._directory, file_path))
            while folder and not os.path.isabs(folder):
                env.remove_dir(os.path.join(self._directory, folder))
                folder = os.path.dirname(folder)

    def _in_file(
        self, mode: int, chunks: Iterable[bytes], key: Any, value: Any
    ) -> tuple[int, int, str, None]:
        name, path = self.filename(key, value)
        if not is_inside(self._directory, name):
            raise InvalidArgument(
                f"filename() must stay within {self._directory}, but it returned {name}"
            )
        return self._write(path, chunks, "xb"), mode, name, None

    def _write(
        self, full_path: str, iterator: Iterable[Any], mode: str, encoding: str | None = None
    ) -> int:
        """Write a new file, and return its size.

        The signature is diskcache's, because subclasses call this method.
        """
        env, folder = posix_env(), os.path.dirname(full_path)
        # Turn off Windows' newline translation, because fetch() reads the file as bytes.
        newline = None if "b" in mode else ""
        for attempts_left in reversed(range(_OPEN_ATTEMPTS)):
            try:
                env.make_dir(folder)
                file = open(full_path, mode, -1, encoding, newline=newline, opener=_private)  # noqa: SIM115
                break
            except FileNotFoundError:
                # Retry, because remove() in another process may have deleted the empty folder.
                if not attempts_left:
                    raise
        try:
            with file:
                file.writelines(iterator)
        except BaseException:
            env.remove(full_path)
            raise
        return os.path.getsize(full_path)


class JSONDisk(Disk):
    """Stores keys and values as JSON, compressed by zlib."""

    def __init__(self, directory: str, compress_level: int = 1, **kwargs: Any) -> None:
        """compress_level: from 0 for none to 9. It is the cache's setting disk_compress_level."""
        self.compress_level: int = compress_level
        super().__init__(directory, **kwargs)

    def put(self, key: Any) -> tuple[Any, bool]:
        return super().put(self._packed(key))

    def get(self, key: Any, raw: bool) -> Any:
        stored = super().get(key, raw)
        # A key that push() has made is not bytes, and was never packed.
        return _unpacked(stored) if type(stored) is bytes else stored

    def store(self, value: Any, read: bool, key: Any = UNKNOWN) -> tuple[int, int, str | None, Any]:
        return super().store(value if read else self._packed(value), read, key=key)

    def fetch(self, mode: int, filename: str | None, value: Any, read: bool) -> Any:
        stored = super().fetch(mode, filename, value, read)
        return stored if read else _unpacked(stored)

    def _packed(self, value: Any) -> bytes:
        import json

        return zlib.compress(json.dumps(value).encode(), self.compress_level)


def _private(path: str, flags: int) -> int:
    if system.HAS_FILE_MODES:
        return open_file(path, flags)
    return os.open(path, flags, 0o600)  # noqa: TID251 - callers get Python's file objects


def is_inside(directory: str, name: str) -> bool:
    """Whether a file's name stays within the directory, also through symbolic links."""
    top = os.path.realpath(directory)
    return os.path.realpath(os.path.join(top, name)).startswith(os.path.join(top, ""))


def _unpacked(data: bytes) -> Any:
    import json

    return json.loads(zlib.decompress(data))

"""Base classes for a File or an Env that changes a few methods of another one.

They forward each method by name, and not through __getattr__. So the type checker reports a method
that is added to File or Env, and its author decides what each wrapper does with it.

Not here: what the methods promise (api.py).
Threading: as the wrapped object.
"""

from __future__ import annotations

from collections.abc import Mapping

from marram.foundation.env.api import Env, File, MappedRange


class FileWrapper:
    """A File that passes every call on."""

    __slots__ = ("_file", "path")

    def __init__(self, file: File) -> None:
        self._file = file
        self.path = file.path

    def size(self) -> int:
        """See File."""
        return self._file.size()

    def is_in_place(self) -> bool:
        """See File."""
        return self._file.is_in_place()

    def identity(self) -> int:
        """See File."""
        return self._file.identity()

    def read(self, size: int, offset: int) -> bytes:
        """See File."""
        return self._file.read(size, offset)

    def expect(self, size: int, offset: int) -> bytes:
        """See File."""
        return self._file.expect(size, offset)

    def write(self, data: bytes | bytearray | memoryview, offset: int) -> None:
        """See File."""
        self._file.write(data, offset)

    def write_pieces(self, pieces: list[bytes], offset: int) -> None:
        """See File."""
        self._file.write_pieces(pieces, offset)

    def write_back(self, size: int, offset: int) -> None:
        """See File."""
        self._file.write_back(size, offset)

    def allocate(self, offset: int, size: int) -> None:
        """See File."""
        self._file.allocate(offset, size)

    def prewrite(self, offset: int, size: int) -> None:
        """See File."""
        self._file.prewrite(offset, size)

    def window(self, offset: int, size: int) -> MappedRange | None:
        """Return None: bytes that go through a memory map would bypass the wrapper."""
        return None

    def truncate(self, size: int) -> None:
        """See File."""
        self._file.truncate(size)

    def sync_data(self) -> None:
        """See File."""
        self._file.sync_data()

    def sync(self) -> None:
        """See File."""
        self._file.sync()

    def close(self) -> None:
        """See File."""
        self._file.close()


class EnvWrapper:
    """Forwards every method of an Env except open(), which the subclass must add."""

    def __init__(self, env: Env) -> None:
        self._env = env
        self.exists = env.exists
        self.is_locked = env.is_locked
        self.list_dir = env.list_dir
        self.make_dir = env.make_dir
        self.rename = env.rename
        self.remove = env.remove
        self.remove_dir = env.remove_dir
        self.link = env.link
        self.sync_dir = env.sync_dir
        self.free_bytes = env.free_bytes
        self.has_memory = env.has_memory
        self.lock = env.lock
        self.wall_ms = env.wall_ms
        self.monotonic_ns = env.monotonic_ns
        self.random_bytes = env.random_bytes
        self.pid = env.pid
        self.hostname = env.hostname
        self.start = env.start
        self.later = env.later
        self.uninterrupted = env.uninterrupted
        self.pause = env.pause
        self.wait = env.wait
        self.spawn = env.spawn

    @property
    def failed_threads(self) -> Mapping[str, str]:
        """See Env."""
        return self._env.failed_threads

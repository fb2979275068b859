"""FakeServer: what a test does to its Redis besides sending commands.

Not here: running the commands (instance.py, link.py).
Threading: any thread.
"""

from __future__ import annotations

import errno
import threading
from collections.abc import Callable, Mapping
from datetime import timedelta
from itertools import cycle
from typing import Any, Self
from weakref import finalize

from marram.commands.spec import CommandError
from marram.errors import InvalidArgument
from marram.testing.clock import checked_advance_ns
from marram.testing.instance import Instance
from marram.testing.link import Link


class FakeServer:
    """A Redis server in this process. Clients that are given the same server share its data."""

    def __init__(
        self,
        version: Any = None,
        server_type: str = "redis",
        config: Mapping[Any, Any] | None = None,
    ) -> None:
        """Make an empty server.

        version, server_type: accepted for fakeredis's sake, and ignored.
        config: parameters as for CONFIG SET, such as {"requirepass": "secret"}.
        Raises InvalidArgument if CONFIG SET would refuse one.
        """
        self._config = [(_encode(name), _encode(value)) for name, value in (config or {}).items()]
        self._instance: Instance | None = None  # created on first use; guarded by _lock
        self._give_back: Callable[[], object]  # runs at reset(), or when this server is freed
        self._is_connected = True
        self._ports = cycle(range(49152, 65536))
        self._lock = threading.RLock()
        if self._config:
            self._started()

    @property
    def connected(self) -> bool:
        """Set this to False for an outage: connections are closed, and new ones are refused."""
        return self._is_connected

    @connected.setter
    def connected(self, is_connected: bool) -> None:
        with self._lock:
            self._is_connected = is_connected
            if not is_connected and self._instance is not None:
                self._instance.disconnect_all()

    def advance(self, seconds: float | timedelta) -> None:
        """Let time pass for the server: keys expire, and blocked commands time out.

        Raises InvalidArgument if the time is negative, or all advances exceed 200 years.
        """
        instance = self._started()
        instance.advance(checked_advance_ns(seconds, instance.env.ahead_ns))

    def reset(self) -> None:
        """Restore the server's initial state. Its clients lose their connections, as at a restart.

        A pool reconnects by itself. With single_connection_client=True the next command raises
        redis-py's ConnectionError, and the one after it reconnects.
        """
        with self._lock:
            instance, self._instance = self._instance, None
            self._is_connected = True
            if instance is not None:
                instance.disconnect_all()
                self._give_back()

    def open_link(self, *, has_credentials: bool) -> Link:
        """Accept a connection (clients.py). Raises ConnectionRefusedError during an outage."""
        with self._lock:
            if not self._is_connected:
                raise ConnectionRefusedError(errno.ECONNREFUSED, "the FakeServer is disconnected")
            return Link(self._started(), next(self._ports), has_credentials=has_credentials)

    def __deepcopy__(self, memo: object) -> Self:
        # Libraries deep-copy a connection's arguments, and the copy must reach the same server.
        return self

    def _started(self) -> Instance:
        with self._lock:
            if self._instance is None:
                instance = Instance.take()
                if self._config:
                    instance.is_reusable = False
                    try:
                        instance.node.parameters.set(self._config)
                    except CommandError as error:
                        raise InvalidArgument(f"config: {error}") from None
                # Use finalize(), which keeps the instance alive. With __del__, the garbage
                # collector could already have finalized the instance's parts.
                self._instance, self._give_back = instance, finalize(self, instance.give_back)
            return self._instance


def _encode(value: object) -> bytes:
    return value if isinstance(value, bytes) else str(value).encode()

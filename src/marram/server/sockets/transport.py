"""The two sides of a connection: the Transport that moves its bytes, and their Receiver.

They are the parts of asyncio.Transport and asyncio.Protocol that the server uses, and their methods
mean the same. The type checker holds every implementation to them.

Not here: the transports (paced.py, listeners/resp.py, listeners/while_busy.py), and the receivers
(listeners/connection.py, listeners/links.py).
Threading: the event loop's thread.
"""

from __future__ import annotations

from typing import Any, Protocol


class SocketInfo(Protocol):
    """What our transports and asyncio's tell about their socket."""

    def get_extra_info(self, name: str, /) -> Any:
        """Return the "socket", "peername", "sockname" or "sslcontext"; None if there is none."""
        ...

    def is_closing(self) -> bool:
        """Whether the transport was closed, or the connection is lost."""
        ...


class Transport(SocketInfo, Protocol):
    """Sends a connection's bytes, and controls their flow."""

    def write(self, data: bytes, /) -> None:
        """Send bytes, and buffer those that the socket does not accept."""
        ...

    def writelines(self, pieces: list[bytes], /) -> None:
        """Like write(), for several pieces."""
        ...

    def get_write_buffer_size(self) -> int:
        """Return the number of unsent bytes."""
        ...

    def set_write_buffer_limits(self, high: int) -> None:
        """Pause the receiver's writing above `high` unsent bytes."""
        ...

    def pause_reading(self) -> None:
        """Stop passing bytes to the receiver."""
        ...

    def resume_reading(self) -> None:
        """Undo pause_reading()."""
        ...

    def can_write_eof(self) -> bool:
        """Whether write_eof() may be called."""
        ...

    def write_eof(self) -> None:
        """Close the sending side."""
        ...

    def close(self) -> None:
        """Close once the unsent bytes are sent."""
        ...

    def abort(self) -> None:
        """Close now, and drop the unsent bytes."""
        ...


class Receiver(Protocol):
    """Gets a connection's bytes and events from its transport."""

    def connection_made(self, transport: Transport) -> None:
        """The connection is open."""

    def data_received(self, data: bytes) -> None:
        """Bytes have arrived."""

    def eof_received(self) -> bool:
        """The peer sends no more. Return whether the connection stays open."""
        return False

    def pause_writing(self) -> None:
        """The transport's buffer is full."""
        return

    def resume_writing(self) -> None:
        """The transport's buffer has room again."""
        return

    def connection_lost(self, exc: Exception | None) -> None:
        """The connection has ended; exc: the reason, or None for an orderly close."""

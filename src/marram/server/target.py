"""A connection to another server that speaks RESP, for MIGRATE.

Owns its socket; what is said is server/node/migration.py's.

Threading: one thread at a time, which may block.
"""

from __future__ import annotations

import socket
from collections.abc import Sequence
from typing import Final

from marram.foundation.protocol.replies import Reply
from marram.foundation.protocol.resp_client import ReplyParser, encode_command

_READ_BYTES: Final = 64 << 10


class Target:
    """One connection."""

    def __init__(self, host: str, port: int, timeout_s: float) -> None:
        """Connect. timeout_s: for this, and for each wait later. Raises OSError."""
        try:
            self._socket = socket.create_connection((host, port), timeout=timeout_s)
        except (UnicodeError, OverflowError) as error:  # no name or port that can be
            raise OSError(str(error)) from error
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._parser = ReplyParser()

    def exchange(self, commands: Sequence[Sequence[bytes]]) -> list[Reply]:
        """The replies to some commands, which are short. Raises OSError, ProtocolError."""
        self._socket.sendall(b"".join(map(encode_command, commands)))
        replies: list[Reply] = []
        while len(replies) < len(commands):
            data = self._socket.recv(_READ_BYTES)
            if not data:
                raise ConnectionResetError("the server closed the connection")
            replies += self._parser.feed(data)
            if self._parser.error is not None:
                raise self._parser.error
        return replies

    def close(self) -> None:
        """End it; idempotent."""
        self._socket.close()

"""A blocking RESP connection to another server: the target of MIGRATE.

Not here: the commands that are sent (node/copying/migrate_command.py).
Threading: one thread at a time. The calls block, so not the event loop's.
"""

from __future__ import annotations

import socket
from collections.abc import Sequence
from typing import Final

from marram.foundation.env.tcp import set_options
from marram.foundation.protocol.replies import Reply
from marram.foundation.protocol.resp_client import ReplyParser, encode_command

_READ_BYTES: Final = 64 << 10


class Target:
    """A connection to the target server."""

    def __init__(self, host: str, port: int, timeout_s: float) -> None:
        """Connect. timeout_s limits this, and each later wait. Raises OSError."""
        try:
            self._socket = socket.create_connection((host, port), timeout=timeout_s)
        except (UnicodeError, OverflowError) as error:  # an impossible host name or port
            raise OSError(str(error)) from error
        set_options(self._socket)
        self._parser = ReplyParser()

    def exchange(self, commands: Sequence[Sequence[bytes]]) -> list[Reply]:
        """Send commands and return their replies. Raises OSError or ProtocolError.

        The replies must be short, because none is read until all commands are sent.
        """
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
        """Close the connection. Further calls do nothing."""
        self._socket.close()

"""How the ends of a loopback connection show each other that they are processes of one user.

A listener has two random secrets, in a file that only its user can read:

    the client sends    its secret, and its pid
    the owner answers   with the other secret, but only if the first was right

Neither side reads anything else before that. A program that takes the port of a dead owner may get
the first secret, but no listener has that any more, and the program cannot answer it.

Not here: the client (windows/sockets.py), and the owner (server/listeners/loopback.py).
Threading: immutable.
"""

from __future__ import annotations

import struct
from hmac import compare_digest
from typing import Final, NamedTuple

SECRET_BYTES: Final = 32

_GREETING: Final = struct.Struct(f"<{SECRET_BYTES}sI")
GREETING_BYTES: Final = _GREETING.size


class Secrets(NamedTuple):
    """The secrets of one listener."""

    of_client: bytes
    of_owner: bytes

    def greeting(self, pid: int) -> bytes:
        """Return a client's first bytes."""
        return _GREETING.pack(self.of_client, pid)

    def pid_in(self, greeting: bytes) -> int:
        """Return the client's pid; 0 unless the greeting is whole, and has the secret."""
        if len(greeting) != GREETING_BYTES:
            return 0
        secret, pid = _GREETING.unpack(greeting)
        return int(pid) if compare_digest(secret, self.of_client) else 0

    def is_answer(self, answer: bytes) -> bool:
        """Whether `answer`, the first bytes from the listener, is the owner's secret."""
        return compare_digest(answer, self.of_owner)

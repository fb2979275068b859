"""What systemd asks of a service: listeners that it opened, and to be told how it is.

Owns reading LISTEN_FDS and writing to NOTIFY_SOCKET; without them, as anywhere else, nothing
happens. Protocols: sd_listen_fds(3) and sd_notify(3).

Threading: the main thread, before there are others.
"""

from __future__ import annotations

import socket
from collections.abc import MutableMapping
from typing import Final

from marram.errors import InvalidArgument
from marram.foundation.env.api import Env

NAMES: Final = ("resp", "http", "frame")
"""What FileDescriptorName= may be; gRPC opens its own."""

_FIRST: Final = 3  # the first descriptor that is handed over


def listeners(
    env: Env, environ: MutableMapping[str, str], first: int = _FIRST
) -> dict[str, socket.socket]:
    """The sockets that were opened for this process, by name; no child sees them again.

    Raises InvalidArgument: one has another name than a listener.
    """
    pid = environ.pop("LISTEN_PID", "")
    count = environ.pop("LISTEN_FDS", "0")
    names = environ.pop("LISTEN_FDNAMES", "").split(":")
    if pid != str(env.pid()):
        return {}
    found: dict[str, socket.socket] = {}
    for number in range(int(count)):
        name = names[number] if number < len(names) else ""
        if name not in NAMES or name in found:
            raise InvalidArgument(
                f"a socket of systemd's is called {name!r}: FileDescriptorName= has to be one of "
                f"{', '.join(NAMES)}, each once"
            )
        found[name] = socket.socket(fileno=first + number)
        found[name].setblocking(False)
        found[name].set_inheritable(False)
    return found


def notify(environ: MutableMapping[str, str], state: str) -> None:
    """Tell systemd, if it asked: "READY=1", "STOPPING=1". Whoever does not listen misses it."""
    path = environ.get("NOTIFY_SOCKET", "")
    if not path:
        return
    address = "\0" + path[1:] if path.startswith("@") else path
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
        try:
            sock.sendto(state.encode(), address)
        except OSError:
            return

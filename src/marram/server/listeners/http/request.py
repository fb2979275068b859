"""Request: starlette's, with what the checks in app.py have found out, and its headers by name.

HOT: benchmarks/hot_paths.py --http. A request is asked for about ten headers, most of which it
lacks. starlette's `headers` searches all of them each time, and raises for a missing one.

Not here: parsing the URL (query.py), and reading the body (api.py).
Threading: the event loop's thread.
"""

from __future__ import annotations

from starlette import requests
from starlette.types import Receive, Scope

from marram.server.listeners.ack_headers import AckHeaders, HeaderValues
from marram.server.node.access.rights import User


class Request(requests.Request):
    """One request. query_names: the parameters that its route accepts."""

    caller: User
    """The user who has logged in. A request for a public route has none."""
    ack_headers: AckHeaders

    def __init__(self, scope: Scope, receive: Receive, query_names: list[str]) -> None:
        super().__init__(scope, receive)
        self.query_names = query_names
        self.header_values: HeaderValues = {}
        for name, value in scope["headers"]:
            self.header_values.setdefault(name.decode(), []).append(value.decode("latin-1"))

    def header(self, name: str) -> str | None:
        """The first value of a header, by its name in lower case."""
        return self.header_values[name][0].rstrip(" \t") if name in self.header_values else None

    def ends(self) -> tuple[str, str]:
        """The client's address and the local one, as "host:port"."""
        peer, local = self.scope["client"] or ("?", 0), self.scope["server"] or ("?", 0)
        return f"{peer[0]}:{peer[1]}", f"{local[0]}:{local[1]}"

    def preconditions(self) -> list[bool]:
        """For each one, whether the key has to exist. Keys have no ETags, so only * counts."""
        names = ("if-match", True), ("if-none-match", False)
        return [exists for name, exists in names if self.header(name) == "*"]

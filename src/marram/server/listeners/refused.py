"""The exception that refuses an HTTP or gRPC request. Each listener turns it into its own error.

Threading: no shared state.
"""

from __future__ import annotations

from typing import Any

from marram.errors import Error


class Refused(Error):
    """A request is refused.

    status: the HTTP status. code: our error code, a constant word such as "not_found".
    fields: further members of the JSON error object. headers: further headers of the response.
    """

    def __init__(
        self,
        status: int,
        code: str,
        message: str,
        *,
        fields: dict[str, Any] | None = None,
        headers: dict[str, str] | None = None,
    ) -> None:
        super().__init__(message)
        self.status = status
        self.code = code
        self.message = message
        self.fields: dict[str, Any] = fields or {}
        self.headers: dict[str, str] = headers or {}


def bad_request(message: str) -> Refused:
    """Return a 400, for any mistake of the client."""
    return Refused(400, "bad_request", message)

"""A request that is refused: what HTTP and gRPC say about it, each in its own way.

Threading: values.
"""

from __future__ import annotations

from typing import Any

from marram.errors import Error


class Refused(Error):
    """status: HTTP's; code: ours, a constant word; fields: further members of the error object;
    headers: of the response."""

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
    """400, for whatever the caller got wrong."""
    return Refused(400, "bad_request", message)

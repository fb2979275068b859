"""The exception that refuses an HTTP or gRPC request. Each listener turns it into its own error.

Threading: no shared state.
"""

from __future__ import annotations

from typing import Any, Final

from marram.errors import Error
from marram.foundation.protocol.replies import ErrorReply

# HTTP's status and our error code, by an error reply's first word. Any other word is a bad request.
STATUS: Final = {
    "NOAUTH": (401, "unauthorized"),
    "WRONGPASS": (401, "unauthorized"),
    "NOPERM": (403, "forbidden"),
    "WRONGTYPE": (409, "wrong_type"),
    "READONLY": (503, "read_only"),  # 421 if the primary's address is known
    "NOREPLICAS": (503, "no_replicas"),
    "MASTERDOWN": (503, "not_ready"),
    "MOVED": (421, "not_leader"),
    "CLUSTERDOWN": (503, "no_leader"),
    "TRYAGAIN": (503, "no_leader"),
    "UNBLOCKED": (503, "ended"),
    "NOPOSITION": (409, "position_lost"),
    "LOGGONE": (410, "log_gone"),
    "OUTCOMEUNKNOWN": (500, "outcome_unknown"),
    "MISCONF": (503, "store_failed"),
    "OOM": (503, "store_full"),
    "LOADING": (503, "loading"),
    "BUSY": (503, "busy"),
    "LOCKED": (503, "busy"),
    "CORRUPTION": (500, "corruption"),
    "IOERR": (500, "io_error"),
}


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


def refused_by(reply: ErrorReply) -> Refused:
    """Translate a command's error."""
    status, code = STATUS.get("OOM" if reply.is_full else reply.code, (400, "bad_request"))
    # Drop a known Redis error code from the message, because `code` replaces it.
    is_known = reply.code == "ERR" or reply.code in STATUS
    return Refused(status, code, reply.text.partition(" ")[2] if is_known else reply.text)


def bad_request(message: str) -> Refused:
    """Return a 400, for any mistake of the client."""
    return Refused(400, "bad_request", message)

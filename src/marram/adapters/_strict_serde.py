"""The serde of LangGraph's checkpoints on a server, to which other programs can write.

LangGraph's default serde calls any class or function that a stored value names. Its strict mode
creates only listed classes, but returns the objects of other classes as dicts, and only logs that.
This serde is the strict mode with an error in place of such a dict. It stores the same bytes.

Importing this module raises ModuleNotFoundError if langgraph-checkpoint has no strict mode.

Threading: any thread.
"""

from __future__ import annotations

from contextvars import ContextVar
from typing import Any

from langgraph.checkpoint.serde.event_hooks import SerdeEvent, register_serde_event_listener
from langgraph.checkpoint.serde.jsonplus import JsonPlusSerializer

import marram

_blocked: ContextVar[set[tuple[str, str]]] = ContextVar("blocked")
"""The (module, name) of each class that the running loads_typed() has refused to create."""


class StrictSerde(JsonPlusSerializer):
    """Create it with allowed_msgpack_modules=None, which allows only LangGraph's safe classes."""

    def loads_typed(self, data: tuple[str, bytes]) -> Any:
        """Raises WrongType if the value has an object of a class that is not allowed."""
        blocked: set[tuple[str, str]] = set()
        token = _blocked.set(blocked)
        try:
            value = super().loads_typed(data)
        finally:
            _blocked.reset(token)
        if blocked:
            raise marram.WrongType(
                f"a checkpoint on the server names {sorted(blocked, key=str)}, which may run code, "
                "so it is not loaded. List your own classes in MarramSaver(url, "
                "serde=JsonPlusSerializer(allowed_msgpack_modules=[...])). If you trust every "
                "client of the server, serde=JsonPlusSerializer() allows all classes"
            )
        return value


def _record_if_blocked(event: SerdeEvent) -> None:
    # LangGraph catches the exceptions of a listener, so loads_typed() has to raise the error.
    if event["kind"] == "msgpack_blocked":
        _blocked.get(set()).add((event["module"], event["name"]))


register_serde_event_listener(_record_if_blocked)

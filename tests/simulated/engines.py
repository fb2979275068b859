"""An engine of which a test changes a few methods."""

from __future__ import annotations

from typing import Any

from marram.storage.engines.engine import Engine


class ForwardingEngine(Engine):
    """Passes all that a subclass does not define on to `inner`."""

    def __init__(self, inner: Engine) -> None:
        self.inner = inner

    def __getattribute__(self, name: str) -> Any:
        is_own = name.startswith("__") or name in vars(type(self)) or name in vars(self)
        return super().__getattribute__(name) if is_own else getattr(self.inner, name)

"""Where the pickles of 0.4 and earlier find the events of typed views."""

from marram.api.recipes.typed_base import TypedEvent

__all__ = ["TypedEvent"]

"""Where the pickles of 0.4 and earlier find their locks and queues."""

from marram.api.recipes.lock import Lock
from marram.api.recipes.queue import Queue

__all__ = ["Lock", "Queue"]

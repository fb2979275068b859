"""An object store in this process, which fails in the ways that real ones do."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence

from marram.storage.bucket.objects import BucketUnavailable

Fault = Callable[[str, str], str | None]
"""Called with the operation and the name before each request. It may wait, and returns one of:

    None       the request goes through
    "refused"  it fails, and has no effect
    "down"     likewise, for a reason that may pass
    "lost"     it has its effect, but the answer is lost
    "repeated" the answer is lost, and the client library asks again by itself
    "busy"     the name is reported as taken although it is not, as by S3's 409
    "ignored"  the condition is ignored, and an existing object is overwritten
"""


class Unreliable:
    """Objects in a dict. requests: how many there were of each operation."""

    url = "test://bucket"

    def __init__(self, objects: dict[str, bytes] | None = None) -> None:
        self.objects = {} if objects is None else objects
        self.fault: Fault = lambda operation, name: None
        self.requests: Counter[str] = Counter()

    def create(self, name: str, data: bytes) -> bool:
        fault = self._ask("create", name)
        is_free = fault == "ignored" or (fault != "busy" and name not in self.objects)
        if is_free:
            self.objects[name] = data
        self._answer(fault)
        return is_free and fault != "repeated"

    def read(self, name: str) -> bytes | None:
        self._answer(self._ask("read", name))
        return self.objects.get(name)

    def sizes(self, folder: str, after: str = "") -> dict[str, int]:
        self._answer(self._ask("list", folder))
        found = [
            (*name.partition("/")[::2], len(data)) for name, data in self.objects.copy().items()
        ]
        return {name: size for at, name, size in sorted(found) if at == folder and name > after}

    def delete(self, names: Sequence[str]) -> None:
        fault = self._ask("delete", names[0])
        for name in names[: len(names) // 2] if fault == "lost" else names:
            self.objects.pop(name, None)
        self._answer(fault)

    def names(self, folder: str) -> list[str]:
        """The full names in a folder, without a request."""
        return sorted(name for name in self.objects.copy() if name.startswith(f"{folder}/"))

    def _ask(self, operation: str, name: str) -> str | None:
        self.requests[operation] += 1
        fault = self.fault(operation, name)
        if fault == "refused":
            raise OSError("the bucket refuses")
        if fault == "down":
            raise BucketUnavailable("the bucket is down")
        return fault

    def _answer(self, fault: str | None) -> None:
        if fault == "lost":
            raise OSError("the bucket does not answer")

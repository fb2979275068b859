"""The format of a queue that was given none: JSON if a job comes back equal, and otherwise "auto".

"auto" alone would refuse a member of a StrEnum or a defaultdict, and would hide an OrderedDict from
workers that read only JSON, although JSON returns an equal value for each of them.

Not here: the jobs of tasks (calls.py).
Threading: pure functions.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final

from marram.api.codecs import auto
from marram.api.codecs.codec import Codec
from marram.api.codecs.differences import are_equal
from marram.api.codecs.values import to_json
from marram.foundation.native.json_text import dumps, loads


def _encode(job: object) -> bytes:
    if (data := dumps(job)) is not None:
        return data
    with suppress(TypeError, ValueError):
        if are_equal(job, loads(data := to_json(job))):
            return data
    return auto.encode(job)


class _JobCodec(Codec[Any]):
    def __reduce__(self) -> str:
        return "JOBS"


JOBS: Final = _JobCodec(_encode, auto.decode)

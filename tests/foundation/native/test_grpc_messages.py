"""native/grpc_messages.py, plain or compiled: the same bytes as from protobuf's library."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from marram.foundation.native.grpc_messages import encode_messages

messages = pytest.importorskip("marram.grpc.marram_pb2")

BYTES = st.binary(max_size=9) | st.sampled_from([127, 128, 16383, 16384, 70_000]).map(bytes)
NUMBERS = st.integers(0, 2**64 - 1) | st.sampled_from([0, 127, 128, 2**63, 2**64 - 1])
EVENTS = st.fixed_dictionaries(
    {
        "position": st.text(max_size=9),
        "kind": st.integers(0, 5),
        "key": BYTES,
        "value": BYTES | st.none(),
        "deadline_ms": NUMBERS,
        "offset": NUMBERS,
        "stop": BYTES,
        "expired": st.booleans(),
        "type": st.text(max_size=9) | st.none(),
    }
)


@given(st.lists(EVENTS, max_size=4))
def test_messages_have_the_bytes_that_the_library_writes(events: list[dict[str, Any]]) -> None:
    names = [field.name for field in messages.Event.DESCRIPTOR.fields]
    fields = [event[name] for event in events for name in names]
    written = [messages.Event(**event).SerializeToString() for event in events]
    expected = b"".join(len(each).to_bytes(5) + each for each in written)
    assert encode_messages(fields, len(names), 0, 1 << 30) == (expected, len(fields))


def test_a_piece_ends_with_the_message_that_fills_it() -> None:
    fields, one = [b"key", 0] * 4, b"\0\0\0\0\5\n\3key"
    assert encode_messages(fields, 2, 2, 2 * len(one)) == (2 * one, 6)
    assert encode_messages(fields, 2, 2, 2 * len(one) + 1) == (3 * one, 8)
    assert encode_messages(fields, 2, 8, 1) == (b"", 8)

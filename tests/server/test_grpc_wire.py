"""The parsers of gRPC's headers and messages, at their limits and against input from seeds."""

from __future__ import annotations

import gzip
import random
import re
import zlib
from contextlib import suppress
from urllib.parse import unquote_to_bytes

import pytest

pytest.importorskip("ngh2", reason="ngh2 is not installed: pip install marram[grpc]")

from marram.server.listeners.grpc.wire import (
    METADATA_BYTES,
    Failure,
    MessageDecoder,
    Status,
    read_request,
)
from tests.depth import SEED, deep
from tests.server.http2_client import GET, headers_for, message

ROUNDS = deep(10_000)
MAX_BYTES = 200
COMPRESS = {b"gzip": gzip.compress, b"deflate": zlib.compress}


def read_all(rng: random.Random, data: bytes, encoding: bytes) -> list[bytes]:
    """Feed `data` in random pieces, and return the complete messages."""
    decoder, found = MessageDecoder(MAX_BYTES, encoding), []
    while data:
        size = rng.choice((0, 1, 4, 5, 6, 100, len(data)))
        is_complete, before = decoder.feed(data[:size]), len(found)
        data = data[size:]
        while (taken := decoder.take()) is not None:
            body, is_compressed = taken
            found.append(b"".join(decoder.inflate(body)) if is_compressed else body)
        assert is_complete == (len(found) > before)
    return found


def damaged(rng: random.Random, data: bytes) -> bytes:
    at = rng.randrange(len(data) + 1)
    return data[:at] + rng.randbytes(rng.randrange(3)) + data[at + rng.randrange(3) :]


def test_messages_survive_any_split_and_damage_raises_only_failure() -> None:
    rng = random.Random(SEED)
    for _ in range(ROUNDS):
        encoding = rng.choice(list(COMPRESS))
        bodies = [rng.randbytes(rng.choice((0, 1, 5))) * rng.choice((1, 40)) for _ in range(3)]
        data = b"".join(
            rng.choice((message(body), message(COMPRESS[encoding](body), 1))) for body in bodies
        )
        assert read_all(rng, data, encoding) == bodies
        with suppress(Failure):
            found = read_all(rng, damaged(rng, data), rng.choice((encoding, b"identity", b"br")))
            assert all(len(body) <= MAX_BYTES for body in found)


def test_a_message_is_refused_one_byte_above_the_limit_before_it_is_held() -> None:
    rng, largest = random.Random(SEED), bytes(MAX_BYTES)
    assert read_all(rng, message(largest) + message(gzip.compress(largest), 1), b"gzip") == [
        largest,
        largest,
    ]
    for data in message(largest + b"x")[:5], message(gzip.compress(largest + b"x"), 1):
        with pytest.raises(Failure, match=f"the limit is {MAX_BYTES}") as caught:
            read_all(rng, data, b"gzip")
        assert caught.value.status is Status.RESOURCE_EXHAUSTED


def test_unread_messages_do_not_pile_up() -> None:
    with pytest.raises(Failure, match="too many messages wait"):
        MessageDecoder(MAX_BYTES, b"identity").feed(message(b"") * 20_000)


def test_a_timeout_has_six_units() -> None:
    cases = {"2H": 7200, "2M": 120, "2S": 2, "2m": 2e-3, "2u": 2e-6, "99999999n": 0.099999999}
    for text, seconds in cases.items():
        request = read_request(headers_for(GET, {"grpc-timeout": text}))
        assert request.timeout_s == pytest.approx(seconds)
    assert read_request(headers_for(GET)).timeout_s is None
    for text in "", "S", "2", "2s", "-2S", "2.5S", "1_0S", "2S\n", "9" * 5000 + "S":
        with pytest.raises(Failure, match="grpc-timeout"):
            read_request(headers_for(GET, {"grpc-timeout": text}))


def test_metadata_are_refused_one_byte_above_the_limit() -> None:
    used = sum(len(name) + len(value) + 32 for name, value in headers_for(GET, {"a": ""}))
    read_request(headers_for(GET, {"a": "b" * (METADATA_BYTES - used)}))
    with pytest.raises(Failure, match=f"have {METADATA_BYTES + 1} bytes"):
        read_request(headers_for(GET, {"a": "b" * (METADATA_BYTES - used + 1)}))


def test_damaged_headers_raise_only_failure() -> None:
    rng = random.Random(SEED)
    more = {"grpc-timeout": "5S", "grpc-encoding": "gzip", "x-marram-acks": "1"}
    for _ in range(ROUNDS):
        headers = headers_for(GET, more | {"authorization": "Bearer \xe9"})
        for at in rng.sample(range(len(headers)), 2):
            name, value = headers[at]
            headers[at] = rng.choice(
                ((damaged(rng, name), value), (name, damaged(rng, value)), rng.choice(headers))
            )
        with suppress(Failure):
            timeout_s = read_request(headers).timeout_s
            assert timeout_s is None or timeout_s >= 0


def test_any_text_becomes_a_valid_status_message() -> None:
    rng = random.Random(SEED)
    for _ in range(ROUNDS // 10):
        text = "".join(rng.choices("a %~\n\x7fé€😀\ud800", k=rng.choice((0, 5, 3000))))
        sent = dict(Failure(Status.INTERNAL, text).trailers)[b"grpc-message"]
        assert re.fullmatch(rb"(?! )([ -$&-~]|%[0-9A-F]{2})*(?<! )", sent)
        assert len(sent) < 7000
        whole = text.replace("\ud800", "?").strip(" ")
        read = unquote_to_bytes(sent).decode()
        assert read == whole if len(text) < 100 else whole.startswith(read)

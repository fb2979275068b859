"""The JSON bodies of the HTTP API: the documented shapes, and a refusal for everything else."""

from __future__ import annotations

import asyncio
import base64
import gc
import json
import random
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest

from marram.server.listeners.http import bodies, json_pieces, json_slices
from marram.server.listeners.http.bodies import Limits
from marram.server.listeners.http.json_slices import PIECE, Document, Sliced, in_turns
from marram.server.listeners.operations import OPS_MAX, Check, Delete, Put
from marram.server.listeners.refused import Refused
from tests.depth import SEED, deep

LIMITS = Limits(max_key_bytes=8, max_value_bytes=16, max_ops=3)
FUZZ_CASES = deep(50_000)


def finish(slices: Sliced[Any]) -> Any:
    while True:
        try:
            next(slices)
        except StopIteration as end:
            return end.value


def document(body: bytes, chunk_bytes: int = 5000) -> Document:
    return Document(deque(body[at : at + chunk_bytes] for at in range(0, len(body), chunk_bytes)))


def at_once(read: Callable[..., Sliced[Any]]) -> Callable[..., Any]:
    return lambda body, *args: finish(read(document(body), *args))


read_put, read_batch = at_once(bodies.read_put), at_once(bodies.read_batch)
read_nothing = at_once(bodies.read_nothing)


def put(body: Any) -> Put:
    return read_put(body if isinstance(body, bytes) else json.dumps(body).encode(), b"k", LIMITS)


def batch(*ops: Any) -> list[Any]:
    return read_batch(json.dumps({"ops": ops}).encode(), LIMITS)


def refusal(call: Any, *args: Any) -> tuple[int, str]:
    with pytest.raises(Refused) as caught:
        call(*args)
    return caught.value.status, caught.value.message


def test_put_takes_base64_by_default() -> None:
    assert put({"value": "d29ybGQ="}) == Put(b"k", b"world", None)
    assert put({"value": "d29ybGQ=", "encoding": "base64"}) == Put(b"k", b"world", None)
    assert put({"value": "wörld", "encoding": "utf-8"}) == Put(b"k", "wörld".encode(), None)
    assert put({"value": ""}) == Put(b"k", b"", None)


def test_put_takes_a_ttl_in_seconds() -> None:
    assert put({"value": "", "ttl": 1.5}).ttl_ms == 1500
    assert put({"value": "", "ttl": None}).ttl_ms is None
    assert put({"value": "", "ttl": 0.0001}).ttl_ms == 1


@pytest.mark.parametrize(
    ("body", "message"),
    [
        (b"", "the body is empty; send JSON"),
        (b"  \n", "the body is empty; send JSON"),
        (b"\xff", "the body is not UTF-8"),
        ('{"value":""}'.encode("utf-16"), "the body is not UTF-8"),
        (b"\xef\xbb\xbf{}", "the body is not JSON"),
        (b"{", "the body is not JSON"),
        (b"{} {}", "the body is not JSON"),
        (b"[]", "the body must be a JSON object"),
        (b"NaN", "the body is not JSON: NaN is not JSON"),
        (b'{"value":"","ttl":Infinity}', "the body is not JSON: Infinity is not JSON"),
        (b'{"value":"","ttl":1e999}', "'ttl' must be above 0 and below"),
        (b'{"value":"","value":""}', "the body is not JSON: an object has a member twice"),
        (b"[" * 100_000, "the body is nested too deeply"),
        (b'{"a":' * 100_000, "the body is nested too deeply"),
        (b"1" * 5000, "the body is not JSON"),
        ({}, "'value' is missing"),
        ({"value": None}, "'value' must be a string"),
        ({"value": 5}, "'value' must be a string"),
        ({"value": "d29ybGQ"}, "'value' is not base64"),
        ({"value": "d29y bGQ="}, "'value' is not base64"),
        ({"value": "d29ybGQ=\n"}, "'value' is not base64"),
        ({"value": "wörld"}, "'value' is not base64"),
        ({"value": "hi!"}, "'value' is not base64 (padded, with + and /, on one line); for text"),
        ({"value": "-_8="}, "'value' is not base64"),
        ({"value": "x", "encoding": "hex"}, "'encoding' must be base64 or utf-8"),
        ({"value": "x", "encoding": []}, "'encoding' must be base64 or utf-8"),
        ({"value": "\ud800", "encoding": "utf-8"}, "'value' has an unpaired surrogate"),
        ({"value": "", "ttl": 0}, "'ttl' must be above 0 and below"),
        ({"value": "", "ttl": -1}, "'ttl' must be above 0 and below"),
        ({"value": "", "ttl": 10**300}, "'ttl' must be above 0 and below"),
        ({"value": "", "ttl": True}, "'ttl' is of type bool"),
        ({"value": "", "ttl": "5"}, "'ttl' must be a number of seconds, not str"),
        ({"value": "", "tll": 5}, "unknown member 'tll' in the body (known: value, encoding, ttl)"),
    ],
)
def test_a_bad_put_is_a_400_that_says_why(body: Any, message: str) -> None:
    status, said = refusal(put, body)
    assert (status, said[: len(message)]) == (400, message)


def test_the_value_limit_holds_at_the_limit_and_one_past_it() -> None:
    fits = base64.b64encode(bytes(16)).decode()
    over = base64.b64encode(bytes(17)).decode()
    assert put({"value": fits}).value == bytes(16)
    assert refusal(put, {"value": over})[0] == 413


def test_a_batch_is_puts_deletes_and_checks() -> None:
    assert batch(
        {"op": "put", "key": "ä", "value": "eA==", "ttl": 1},
        {"op": "delete", "key_base64": "/w=="},
        {"op": "check", "key": "k", "value": "x", "encoding": "utf-8"},
    ) == [Put("ä".encode(), b"x", 1000), Delete(b"\xff"), Check(b"k", b"x", True)]
    assert batch(
        {"op": "check", "key": "k", "exists": True},
        {"op": "check", "key": "k", "exists": False},
        {"op": "check", "key": "k", "value": None},
    ) == [Check(b"k", None, True), Check(b"k", None, False), Check(b"k", None, False)]
    assert batch() == []


@pytest.mark.parametrize(
    ("op", "message"),
    [
        ([], "ops[1] must be a JSON object"),
        ({}, "ops[1]: 'op' must be put, delete or check"),
        ({"op": []}, "ops[1]: 'op' must be put, delete or check"),
        ({"op": "PUT"}, "ops[1]: 'op' must be put, delete or check"),
        ({"op": "delete"}, "ops[1]: give 'key' or 'key_base64'"),
        ({"op": "delete", "key": "a", "key_base64": "YQ=="}, "ops[1]: give 'key' or"),
        ({"op": "delete", "key": 1}, "ops[1]: 'key' must be a string"),
        ({"op": "delete", "key": ""}, "ops[1]: the key is empty"),
        ({"op": "delete", "key": "123456789"}, "ops[1]: the key has 9 bytes"),
        ({"op": "delete", "key_base64": "%"}, "ops[1]: 'key_base64' is not base64"),
        ({"op": "delete", "key": "a", "value": ""}, "unknown member 'value' in ops[1]"),
        ({"op": "put", "key": "a"}, "ops[1]: 'value' is missing"),
        ({"op": "check", "key": "a"}, "ops[1]: give 'value', or 'exists'"),
        ({"op": "check", "key": "a", "value": "", "exists": True}, "ops[1]: give 'value', or"),
        ({"op": "check", "key": "a", "exists": 1}, "ops[1]: 'exists' must be true or false"),
    ],
)
def test_a_bad_operation_is_named_by_its_index(op: Any, message: str) -> None:
    status, said = refusal(batch, {"op": "delete", "key": "fine"}, op)
    assert (status, said[: len(message)]) == (400, message)


def test_the_number_of_operations_is_limited() -> None:
    op = {"op": "delete", "key": "a"}
    assert len(batch(op, op, op)) == 3
    assert refusal(batch, op, op, op, op)[0] == 413
    assert refusal(read_batch, b'{"ops": {}}', LIMITS)[0] == 400


def test_requests_without_arguments_take_nothing_or_an_empty_object() -> None:
    read_nothing(b"")
    read_nothing(b" {} ")
    assert refusal(read_nothing, b'{"a":1}') == (400, "unknown member 'a' in the body")
    assert refusal(read_nothing, b"x")[0] == 400


SEEDS = [
    b'{"value":"d29ybGQ=","encoding":"base64","ttl":1.5}',
    b'{"ops":[{"op":"put","key":"a","value":"eA=="},{"op":"check","key":"b","exists":false}]}',
    b'{"ops":[{"op":"delete","key_base64":"/w=="}],"x":[[[{}]]]}',
    '{"value":"\\ud83d\\u0000ü","encoding":"utf-8"}'.encode(),
]
SPICES = [
    b'"',
    b"{",
    b"}",
    b"[",
    b"]",
    b",",
    b":",
    b"\\",
    b"\\ud800",
    b"null",
    b"true",
    b"-",
    b"1e400",
    b"NaN",
    b"\x00",
    b"\xff",
    b"\xc0\x80",
    b'"op"',
    b'"value"',
    b"9" * 400,
    b"[" * 300,
    b" ",
]


def mutate(draw: random.Random, body: bytes) -> bytes:
    """A few cuts, repeats and insertions: mostly no JSON any more, sometimes JSON gone wrong."""
    text = bytearray(body)
    for _ in range(draw.randint(1, 4)):
        at = draw.randrange(len(text) + 1)
        kind = draw.randrange(4)
        if kind == 0:
            del text[at : at + draw.randint(1, 6)]
        elif kind == 1:
            text[at:at] = draw.choice(SPICES)
        elif kind == 2:
            text[at : at + 1] = bytes([draw.randrange(256)])
        else:
            start = draw.randrange(len(text) + 1)
            text[at:at] = text[start : start + draw.randint(1, 20)]
    return bytes(text)


def outcome(read: Callable[..., Any], *args: Any) -> Any:
    """What a reader gives for a body, or its refusal."""
    try:
        return read(*args, LIMITS)
    except Refused as error:
        return error


@pytest.mark.slow
def test_mutated_bodies_give_values_or_http_errors_and_nothing_else() -> None:
    draw = random.Random(SEED)
    refused = 0
    for _ in range(FUZZ_CASES):
        body = mutate(draw, draw.choice(SEEDS))
        for result in (outcome(read_put, body, b"k"), outcome(read_batch, body)):
            if isinstance(result, Refused):
                refused += 1
                assert result.status in (400, 413)
                assert len(result.message) < 300
                assert result.message.isprintable()
            else:
                assert isinstance(result, Put | list)
    assert refused > FUZZ_CASES


LARGE = [
    *SEEDS,
    rb' [ 1.5e+10 , -12345678, true , null,{ "a" : [ ] , "b":{ }} , [[1],2] ]      ',
    rb'{"\u00e4\ud83c\udf3e\ud83c\udf3e\\\\\\\"\"\ud83cx\\ud83c, and on": "\ud83c\ud83c\ud83c\n"}',
    b'[[                                ],{                              },"' + b"x" * 40 + b'"]',
]


def parsed(text: str, chunk_bytes: int) -> Any:
    try:
        return finish(document(text.encode(), chunk_bytes).parse(100))
    except (ValueError, RecursionError):
        return "refused"


def test_a_text_in_pieces_is_read_as_it_is_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    draw = random.Random(SEED)
    texts = [*LARGE * 30, *(mutate(draw, draw.choice(LARGE)) for _ in range(deep(10_000)))]
    for body in texts:
        text = " " * draw.randrange(8) + body.decode(errors="replace")
        if "9" * 9 not in text:  # a number has to fit in a piece
            monkeypatch.setattr(json_slices, "PIECE", PIECE)
            expected = parsed(text, PIECE)
            monkeypatch.setattr(json_slices, "PIECE", draw.randrange(24, 48))
            size = draw.randrange(1, 60)
            assert parsed(text, size) == expected, (text, json_slices.PIECE, size)


def test_an_error_in_a_large_body_is_reported_where_it_is() -> None:
    for rest in ('", "a": [1 2]}', '", 1}', r'\x"}', '"} x', '", "a" 1}', '", "a": tru}'):
        body = '\n{\n "value": "' + "ä" * 3 * PIECE + rest
        with pytest.raises(json.JSONDecodeError) as expected:
            json.loads(body)
        assert refusal(put, body.encode()) == (400, f"the body is not JSON: {expected.value}")


@pytest.mark.parametrize("broken", ["1 2", "1,", "tru", '{"a": 1, 2}', '"\\x"', "-"])
def test_an_error_among_many_members_is_reported_where_it_is(broken: str) -> None:
    body = '{"ops": [' + '{"op": "delete"},\n' * 2000 + broken + ", 1]}"
    with pytest.raises(json.JSONDecodeError) as expected:
        json.loads(body)
    said = refusal(read_batch, body.encode(), LIMITS)
    assert said == (400, f"the body is not JSON: {expected.value}")


@pytest.mark.parametrize("member", [b"[]", b"[1]", b"{}", b"1"])
def test_a_long_array_is_read_in_runs_of_members(member: bytes) -> None:
    for depth in 1, 2:
        body = document(b"[" * depth + b",".join([member] * 20_000) + b"]" * depth)
        slices = len(list(body.parse(OPS_MAX)))
        assert slices > 20_000 // 300
        assert depth == 1 or slices < 20_000 // 50


def test_the_limit_on_containers_holds_within_a_run_of_members() -> None:
    body = b'{"a": [%b]}' % b",".join([b"[1]", b"2"] * 5000)
    assert len(finish(document(body).parse(5000))["a"]) == 10_000
    with pytest.raises(json_slices.TooMany):
        finish(document(body).parse(4999))


def test_the_first_error_of_an_operation_is_reported_although_its_strings_are_long() -> None:
    long, roomy = "x" * 4 * PIECE, Limits(1 << 20, 1 << 20)

    def read(**op: Any) -> Any:
        return read_batch(json.dumps({"ops": [{"op": "put", **op}]}).encode(), roomy)

    assert read(key=long, value=long) == [Put(long.encode(), base64.b64decode(long), None)]
    for op, message in (
        ({"key": "", "value": long + "!"}, "the key is empty"),
        ({"key": long + "\ud800", "value": 1}, "'key' has an unpaired surrogate"),
        ({"key_base64": "!" + long, "value": ""}, "'key_base64' is not base64"),
        ({"key": "k", "value": long + "!", "encoding": "hex"}, "'encoding' must be"),
        ({"key": "k", "value": long + "!"}, "'value' is not base64"),
    ):
        assert refusal(lambda op=op: read(**op))[1].startswith(f"ops[0]: {message}")


@pytest.mark.parametrize("count", [0, 1, 64, 65, 200])
def test_items_have_the_text_that_json_writes(count: int) -> None:
    values = ['"ä\n', "", "\U0001f33e" * 2000]
    items = [
        {"key": f'"ü{at}', "value": values[at % 70 % 3], "encoding": "utf-8"} for at in range(count)
    ]
    rows = [(item["key"].encode(), item["value"].encode()) for item in items]
    text = finish(bodies.items_of(rows, "utf-8"))
    assert b"".join(json_pieces.bytes_of(text.pieces)) == json.dumps(items).encode()


def test_a_large_value_is_decoded_in_pieces_and_as_strictly() -> None:
    value, roomy = random.Random(SEED).randbytes(10 * PIECE), Limits(8, 1 << 20)
    body = b'{"value": "%b"}' % base64.b64encode(value)
    assert read_put(body, b"k", roomy).value == value
    assert len(list(bodies.read_put(document(body), b"k", roomy))) > 2 * len(body) // PIECE
    padded = {"value": "A" * (PIECE - 1) + "=AAAA"}
    assert refusal(put, padded) == refusal(put, {"value": "text!"})
    text = "=ä🌾" * PIECE
    body = json.dumps({"value": text, "encoding": "utf-8"}, ensure_ascii=False).encode()
    assert read_put(body, b"k", roomy).value == text.encode()
    assert refusal(put, body + "ä".encode()[:1]) == (400, "the body is not UTF-8")


@pytest.mark.slow
@pytest.mark.parametrize("end", [b"]]}", b"no JSON"])
def test_a_large_body_is_freed_in_slices_and_without_the_collector(end: bytes) -> None:
    body, seen = document(b'{"a": [[' + b"[1]," * 70_000 + b"1" + end), []

    def reader(given: Document) -> Sliced[None]:
        try:
            yield from given.parse(OPS_MAX)
        finally:
            seen.append(gc.isenabled())
            slices = given._free()
            given._free = lambda: (seen.append(each) for each in slices)  # type: ignore[method-assign]

    with suppress(ValueError):
        asyncio.run(body.read(reader))
    assert (seen[0], gc.isenabled()) == (False, True)
    assert len(seen) > 70_000


def test_the_reply_that_a_check_expects_outlives_the_body() -> None:
    reply = [[str(number)] * 3000 for number in range(100, 103)] + [["ä" * 2 * PIECE + "!"]]
    fields = {"command": ["PING"], "checks": [{"command": ["GET", "k"], "reply": reply}]}
    body = document(json.dumps(fields).encode())
    read = asyncio.run(body.read(lambda given: bodies.read_commands(given, LIMITS)))
    assert read.checks[0].reply == reply
    assert read.checks[0].reply != [*reply[:-1], ["ä" * 2 * PIECE + "?"]]


@pytest.mark.slow
def test_too_many_operations_are_refused_before_the_rest_is_read() -> None:
    body = b'{"ops": [' + b"[]," * (OPS_MAX + 1) + b" " * PIECE + b"no JSON"
    assert refusal(read_batch, body, LIMITS)[0] == 413


def test_other_tasks_run_between_the_slices() -> None:
    async def main() -> None:
        other = asyncio.ensure_future(asyncio.sleep(0))

        def slices() -> Sliced[str]:
            for _ in range(10_000_000):
                if other.done():
                    return "it ran"
                yield
            return "it waited"

        assert await in_turns(slices()) == "it ran"

    asyncio.run(main())


@pytest.mark.parametrize(
    "text", ["plain", "".join(map(chr, range(0x81))), "\u07ff\u0800\uffff\U00010000\U0010ffff."]
)
def test_a_long_text_is_measured_exactly_and_escaped_only_while_it_is_sent(
    text: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    text *= 1000
    monkeypatch.setattr(json_pieces, "_PIECE_BYTES", 999)
    with monkeypatch.context() as measuring:
        measuring.delattr(json_pieces, "_escaped")
        long = finish(json_pieces.as_text(text.encode()))
    expected = json.dumps(text)[1:-1].encode()
    assert (len(long), b"".join(long)) == (len(expected), expected)
    assert long == text

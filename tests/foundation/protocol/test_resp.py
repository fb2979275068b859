"""RESP, the server's side: requests against a plain model and against Redis, replies by table."""

from __future__ import annotations

import contextlib
import math
import random
import shutil
import socket
import subprocess
import time
import tracemalloc
from collections import OrderedDict
from collections.abc import Iterator
from enum import IntEnum
from itertools import pairwise
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from marram import compiled
from marram.errors import InvalidArgument, InvalidType
from marram.foundation.native.requests import MOST, name_of, take_requests
from marram.foundation.protocol import replies
from marram.foundation.protocol.replies import ErrorReply, Push, Reply, SetReply, Simple, Verbatim
from marram.foundation.protocol.resp import (
    MAX_DEPTH,
    RequestParser,
    RespLimits,
    encode,
    encode_into,
    format_double,
    split_inline,
)
from marram.foundation.protocol.resp_client import encode_command
from tests.depth import deep

EXAMPLES = deep(300)

Parsed = tuple[list[list[bytes]], str | None]

SMALL = RespLimits(
    max_bulk_bytes=40,
    max_args=6,
    max_inline_bytes=32,
    max_buffer_bytes=120,
    max_bulk_bytes_before_auth=16,
    max_args_before_auth=3,
)


# The model: the grammar read off the page, one byte after the other, the whole input at hand.


class _Incomplete(Exception):
    pass


class _Bad(Exception):
    pass


class Model:
    """What RequestParser must do, written to be checked by eye rather than to be fast."""

    def __init__(self, data: bytes, limits: RespLimits, authenticated: bool) -> None:
        self.data = data
        self.limits = limits
        self.authenticated = authenticated
        self.at = 0

    def parse(self) -> Parsed:
        commands = []
        try:
            while self.at < len(self.data):
                command = self.request()
                if command:
                    commands.append(command)
        except _Incomplete:
            return commands, None
        except _Bad as bad:
            return commands, f"Protocol error: {bad}"
        return commands, None

    def request(self) -> list[bytes]:
        if self.data[self.at : self.at + 1] != b"*":
            args = model_words(self.line("too big inline request").removesuffix(b"\r"))
            if args is None:
                raise _Bad("unbalanced quotes in request")
            return args
        opened_at = self.at
        count = self.number(self.line("too big mbulk count string"))
        if count is None or count > self.limits.max_args:
            raise _Bad("invalid multibulk length")
        if not self.authenticated and count > self.limits.max_args_before_auth:
            raise _Bad("unauthenticated multibulk length")
        return [self.bulk(opened_at) for _ in range(count)]

    def bulk(self, opened_at: int) -> bytes:
        if self.at == len(self.data):
            raise _Incomplete
        line = self.line("too big bulk count string")
        if line[:1] != b"$":
            # A lone LF is the line's own end, so the line may be empty.
            got = (line or b"\n")[:1].decode("utf-8", "surrogateescape")
            raise _Bad(f"expected '$', got '{got}'")
        size = self.number(line)
        if size is None or size < 0 or size > self.limits.max_bulk_bytes:
            raise _Bad("invalid bulk length")
        if not self.authenticated and size > self.limits.max_bulk_bytes_before_auth:
            raise _Bad("unauthenticated bulk length")
        if self.at + size + 2 - opened_at > self.limits.max_buffer_bytes:
            raise _Bad("too big request")
        if self.at + size + 2 > len(self.data):
            raise _Incomplete
        value = self.data[self.at : self.at + size]
        self.at += size + 2
        if self.data[self.at - 2 : self.at] != b"\r\n":
            raise _Bad("bulk string not followed by CRLF")
        return value

    def line(self, too_big: str) -> bytes:
        """The line at the position, without its LF."""
        for size in range(self.limits.max_inline_bytes + 1):
            if self.at + size == len(self.data):
                raise _Incomplete
            if self.data[self.at + size] == 0x0A:
                line = self.data[self.at : self.at + size]
                self.at += size + 1
                return line
        raise _Bad(too_big)

    @staticmethod
    def number(line: bytes) -> int | None:
        text = line[1:-1]
        if not line.endswith(b"\r") or not text or not set(text) <= set(b"-0123456789"):
            return None
        if text.count(b"-") > text.startswith(b"-") or text == b"-" or len(text) > 20:
            return None
        number = int(text)
        return number if b"%d" % number == text and -(2**63) <= number < 2**63 else None


def model_words(line: bytes) -> list[bytes] | None:
    """Inline words, by a state machine over single bytes."""
    words: list[bytes] = []
    word: bytearray | None = None
    quote = b""
    closed = False
    i = 0
    while i < len(line):
        byte = line[i : i + 1]
        i += 1
        if quote == b'"' and byte == b"\\" and i < len(line):
            assert word is not None
            hexed = line[i + 1 : i + 3]
            if line[i : i + 1] == b"x" and len(hexed) == 2 and set(hexed) <= set(_HEX):
                word += bytes([int(hexed, 16)])
                i += 3
            else:
                escaped = line[i : i + 1]
                word += _ESCAPES.get(escaped, escaped)
                i += 1
        elif quote == b"'" and byte == b"\\" and line[i : i + 1] == b"'":
            assert word is not None
            word += b"'"
            i += 1
        elif quote:
            assert word is not None
            if byte == quote:
                quote = b""
                closed = True
            else:
                word += byte
        elif closed and byte not in _BLANKS:
            return None
        elif word is None and byte in _BLANKS:
            continue
        elif byte in (b" ", b"\t", b"\r", b"\n") or closed:
            assert word is not None
            words.append(bytes(word))
            word = None
            closed = False
        else:
            word = bytearray() if word is None else word
            if byte in (b'"', b"'"):
                quote = byte
            else:
                word += byte
    if quote:
        return None
    if word is not None:
        words.append(bytes(word))
    return words


_HEX = b"0123456789abcdefABCDEF"
_BLANKS = (b" ", b"\t", b"\r", b"\n", b"\v", b"\f")
_ESCAPES = {b"n": b"\n", b"r": b"\r", b"t": b"\t", b"b": b"\b", b"a": b"\a"}


def parse(
    chunks: list[bytes], limits: RespLimits | None = None, authenticated: bool = True
) -> Parsed:
    parser = RequestParser(limits or RespLimits(), authenticated=authenticated)
    commands = []
    fed = 0
    for chunk in chunks:
        fed += len(chunk)
        commands += parser.feed(chunk)
        assert parser.buffered_bytes <= fed
    return commands, parser.error


def cut(data: bytes, points: list[int]) -> list[bytes]:
    edges = [0, *sorted(point % (len(data) + 1) for point in points), len(data)]
    return [data[start:stop] for start, stop in pairwise(edges)]


ARGS = st.one_of(
    st.binary(max_size=12),
    st.sampled_from([b"", b"GET", b"\r\n", b"$3\r\nabc\r\n", b"*1\r\n$4\r\nPING\r\n", b"x" * 1500]),
)
COMMANDS = st.lists(st.lists(ARGS, min_size=1, max_size=5), max_size=6)
POINTS = st.lists(st.integers(0, 1 << 20), max_size=6)
# Tokens rather than bytes: pure noise dies at its first byte.
TOKENS = [b"*", b"$", b"\r\n", b"\n", b"\r", b"*1\r\n", b"*2\r\n", b"$0\r\n\r\n", b"$1\r\nx\r\n"]
TOKENS += [b"$4\r\nPING\r\n", b"0", b"-1", b"1", b"7", b"99", b"+1", b" ", b'"', b"'", b"\\"]
TOKENS += [b"\\x41", b"PING\r\n", b"\0", b"*0\r\n", b"*-1\r\n", b"$-1\r\n", b"a b", b"\v"]
NOISE = st.lists(st.one_of(st.sampled_from(TOKENS), st.binary(max_size=4)), max_size=14).map(
    b"".join
)


@given(COMMANDS, POINTS)
@settings(max_examples=EXAMPLES)
def test_commands_survive_any_cutting(commands: list[list[bytes]], points: list[int]) -> None:
    data = b"".join(map(encode_command, commands))
    assert parse(cut(data, points)) == (commands, None)
    assert parse(cut(data, points), RespLimits(max_args=1023)) == (commands, None)  # walker only


@given(NOISE, POINTS, st.booleans())
@settings(max_examples=deep(4) * EXAMPLES)
def test_noise_parses_as_the_model_says(
    data: bytes, points: list[int], authenticated: bool
) -> None:
    for limits in (RespLimits(), SMALL):
        expected = Model(data, limits, authenticated).parse()
        assert parse([data], limits, authenticated) == expected
        assert parse(cut(data, points), limits, authenticated) == expected


@given(NOISE)
@settings(max_examples=EXAMPLES)
def test_fast_path_and_walker_agree(data: bytes) -> None:
    assert parse([data]) == parse([data], RespLimits(max_args=1023))


FAST = pytest.mark.skipif(compiled.state() != "compiled", reason="plain, the walker takes all")


@FAST
@given(COMMANDS, NOISE)
@settings(max_examples=deep(2) * EXAMPLES)
def test_the_fast_path_takes_what_the_model_has(commands: list[list[bytes]], noise: bytes) -> None:
    data = b"".join(map(encode_command, commands)) + noise
    taken: list[list[bytes]] = []
    at = take_requests(data, taken)
    known, _ = Model(data, RespLimits(), True).parse()
    assert taken == known[: len(taken)]
    assert parse([data[at:]])[0] == known[len(taken) :]
    assert taken[: len(commands)] == commands


@FAST
@pytest.mark.parametrize(
    "odd",
    [
        b"*1\r\n$04\r\nPING\r\n",
        b"*01\r\n$4\r\nPING\r\n",
        b"*1\r\n$+4\r\nPING\r\n",
        b"*1\r\n$4\r\nPINGED\r\n",
        b"*1\r\n$4\r\nPING\rX",
        b"*1\r\n$4\r\nPINGX\n",
        b"*1\r\n$4\nPING\r\n",
        b"*1\n$4\r\nPING\r\n",
        b"*1\rX$4\r\nPING\r\n",
        b"*1\r\n$4\rXPING\r\n",
        b"*1\r\n$\r\n\r\n",
        b"*1\r\n$00\r\n\r\n",
        b"*1\r\n$-1\r\n",
        b"*1\r\n$4 \r\nPING\r\n",
        b"*\r\n$4\r\nPING\r\n",
        b"*0\r\n",
        b"*-1\r\n",
        b"*1\r\n+4\r\nPING\r\n",
        b"PING\r\n",
        b"\r\n",
        b"*2\r\n$4\r\nPING\r\n*1\r\n",
        b"*1\r\n$99999999999999999999\r\n",
        b"*99999999999999999999\r\n",
        encode_command([b"x"] * MOST),
    ],
)
def test_the_fast_path_leaves_whatever_is_odd_to_the_walker(odd: bytes) -> None:
    command = [b"SET", b"k", b""]
    good = encode_command(command)
    taken: list[list[bytes]] = []
    assert take_requests(good + odd + good, taken) == len(good)
    for size in range(len(good)):
        assert take_requests(good + good[:size], taken) == len(good)
    assert taken == [command] * (1 + len(good))


@FAST
def test_a_command_is_named_by_the_object_that_name_of_gave() -> None:
    name = name_of(b"".join([b"name-", b"of-it"]))
    taken: list[list[bytes]] = []
    take_requests(2 * encode_command([b"name-of-it", b"name-of-it"]), taken)
    assert all(args[0] is name and args[1] == name for args in taken)


def test_every_cut_of_a_mixed_corpus_gives_the_same_commands() -> None:
    commands = [
        [b"SET", b"k", b"a\r\nb"],
        [b"GET", b"k"],
        [b""],
        [b"MSET", *[b"v" * n for n in range(9)]],
    ]
    data = b"*0\r\n\r\n".join(map(encode_command, commands)) + b"inline 'a b'\n*-1\r\n"
    expected = ([*commands, [b"inline", b"a b"]], None)
    assert parse([data]) == expected
    assert parse([data[i : i + 1] for i in range(len(data))]) == expected
    for first in range(len(data) + 1):
        assert parse([data[:first], data[first:]]) == expected
        middle = (first + len(data)) // 2
        assert parse([data[:first], data[first:middle], data[middle:]]) == expected


@pytest.mark.parametrize("size", [0, 1, 1023, 1024, 1025, 70_000, 1 << 20, (1 << 20) + 1])
def test_sizes_around_the_tables_and_the_fast_path(size: int) -> None:
    command = [b"SET", b"k", b"\n" * size]
    data = encode_command(command) * 3 + b"PING\r\n"
    expected = ([command] * 3 + [[b"PING"]], None)
    assert parse([data]) == expected
    assert parse(cut(data, list(range(0, len(data), 60_001)))) == expected


@pytest.mark.parametrize("count", [1, 2, 1023, 1024, 1025])
def test_argument_counts_around_the_table(count: int) -> None:
    command = [b"x"] * count
    assert parse([encode_command(command) * 2]) == ([command] * 2, None)


def test_large_values_leave_the_fast_path_and_small_ones_return_to_it() -> None:
    parser = RequestParser(authenticated=True)
    small = encode_command([b"SET", b"k", b"v"])
    large = encode_command([b"SET", b"k", b"v" * 5000])
    for data in (small, large, large[:100], large[100:] + small, small, small):
        parser.feed(data)
    assert parser.feed(small) == [[b"SET", b"k", b"v"]]
    assert parser.error is None
    assert not parser.buffered_bytes


# Errors.

BAD_LENGTHS = [b"+5", b"-0", b"05", b"00", b" 5", b"5 ", b"", b"-", b"x", b"5x", b"0x5", b"5.0"]
BAD_LENGTHS += [b"9" * 20, b"9" * 21, b"9223372036854775808", b"-9223372036854775809", b"1_0"]
BAD_LENGTHS += ["٣".encode(), b"5\r", b"\x005"]


@pytest.mark.parametrize("text", BAD_LENGTHS)
def test_lengths_are_read_as_redis_reads_them(text: bytes) -> None:
    array = parse([b"*%b\r\nPING\r\n" % text])
    assert array == ([], "Protocol error: invalid multibulk length")
    bulk = parse([b"*1\r\n$%b\r\nPING\r\n" % text])
    assert bulk == ([], "Protocol error: invalid bulk length")


@pytest.mark.parametrize("count", [0, -1, -7, -(2**63)])
def test_arrays_of_no_elements_are_skipped(count: int) -> None:
    assert parse([b"*%d\r\nPING\r\n" % count]) == ([[b"PING"]], None)


def test_a_negative_bulk_length_is_an_error() -> None:
    assert parse([b"*1\r\n$-1\r\n"]) == ([], "Protocol error: invalid bulk length")


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"*1\r\n:3\r\nabc\r\n", "expected '$', got ':'"),
        (b"*1\r\n\r\n", "expected '$', got '\r'"),
        (b"*1\r\n\xff\r\n", "expected '$', got '\udcff'"),
        (b"*1\n$4\r\nPING\r\n", "invalid multibulk length"),
        (b"*1\rX$4\r\nPING\r\n", "invalid multibulk length"),
        (b"*1\r\n$4\nPING\r\n", "invalid bulk length"),
        (b"*1\r\n$3\r\nabcdef\r\n", "bulk string not followed by CRLF"),
        (b"*1\r\n$4\r\nPING\n\n", "bulk string not followed by CRLF"),
        (b"*1048577\r\n", "invalid multibulk length"),
        (b"*1\r\n$536870913\r\n", "invalid bulk length"),
        (b'SET "a\r\n', "unbalanced quotes in request"),
    ],
)
def test_commands_before_bad_bytes_are_handed_out(data: bytes, message: str) -> None:
    good = encode_command([b"SET", b"k", b"v"])
    for chunks in ([good + data + good], [good, data, good], [good[:-3], good[-3:] + data]):
        parser = RequestParser(authenticated=True)
        assert [command for chunk in chunks for command in parser.feed(chunk)] == [
            [b"SET", b"k", b"v"]
        ]
        assert parser.error == "Protocol error: " + message
        assert parser.feed(good) == []
        assert not parser.buffered_bytes


# Limits: at the limit, and one past it.


def test_limit_max_bulk_bytes() -> None:
    assert parse([encode_command([b"x" * 40])], SMALL) == ([[b"x" * 40]], None)
    error = "Protocol error: invalid bulk length"
    assert parse([encode_command([b"x" * 41])], SMALL) == ([], error)


def test_limit_max_args() -> None:
    assert parse([encode_command([b"x"] * 6)], SMALL) == ([[b"x"] * 6], None)
    error = "Protocol error: invalid multibulk length"
    assert parse([encode_command([b"x"] * 7)], SMALL) == ([], error)


def test_limit_max_inline_bytes_however_the_line_arrives() -> None:
    limit = RespLimits().max_inline_bytes
    error = "Protocol error: too big inline request"
    assert parse([b"x" * limit + b"\n"]) == ([[b"x" * limit]], None)
    assert parse([b"x" * limit]) == ([], None)
    assert parse([b"x" * (limit + 1)]) == ([], error)
    assert parse([b"x" * (limit + 1) + b"\n"]) == ([], error)
    assert parse([b"x" * 1000] * 66) == ([], error)


def test_limit_of_header_lines() -> None:
    limit = RespLimits().max_inline_bytes
    for head, error in (
        (b"*", "Protocol error: too big mbulk count string"),
        (b"*1\r\n$", "Protocol error: too big bulk count string"),
    ):
        digits = b"1" * (limit - 1)
        assert parse([head + digits]) == ([], None)
        assert parse([head + digits, b"1"]) == ([], error)
        assert parse([head + digits + b"1\r\n"]) == ([], error)


def test_limit_max_buffer_bytes_counts_the_whole_request() -> None:
    fits = encode_command([b"x" * 40, b"y" * 40, b"z" * 10])
    assert len(fits) <= 120
    filled = encode_command([b"x" * 40, b"y" * 40, b"z" * (10 + 120 - len(fits))])
    assert len(filled) == 120
    assert parse([filled, filled], SMALL)[1] is None
    past = encode_command([b"x" * 40, b"y" * 40, b"z" * (11 + 120 - len(fits))])
    for chunks in ([past], cut(past, list(range(0, 120, 7)))):
        assert parse(chunks, SMALL) == ([], "Protocol error: too big request")


def test_a_request_of_many_arguments_has_the_same_limits_however_it_is_cut() -> None:
    command = [b"%d" % number * (number % 9) for number in range(100)]
    data, longest = encode_command(command), max(map(len, command))
    for step in (1, 50, 700, len(data)):
        chunks = cut(data * 2, list(range(0, 2 * len(data), step)))
        exact = RespLimits(max_bulk_bytes=longest, max_buffer_bytes=len(data))
        assert parse(chunks, exact) == ([command] * 2, None)
        for limits, error in (
            (RespLimits(max_bulk_bytes=longest - 1), "invalid bulk length"),
            (RespLimits(max_buffer_bytes=len(data) - 1), "too big request"),
        ):
            assert parse(chunks, limits) == ([], f"Protocol error: {error}")


@pytest.mark.parametrize(
    ("limits", "fits"),
    [
        (RespLimits(max_args=3), [b"x"] * 3),
        (RespLimits(max_bulk_bytes=100), [b"x" * 100]),
        (RespLimits(max_buffer_bytes=100), [b"x" * 45, b"y" * 37]),
    ],
)
def test_each_limit_alone_also_binds_the_fast_path(limits: RespLimits, fits: list[bytes]) -> None:
    past = [b"x", *fits] if limits.max_args == 3 else [fits[0] + b"x", *fits[1:]]
    assert parse([encode_command(fits)], limits) == ([fits], None)
    for data in (encode_command(past), encode_command([b"x"]) + encode_command(past)):
        commands, error = parse([data], limits)
        assert past not in commands
        assert error is not None


def test_limits_must_make_sense() -> None:
    with pytest.raises(InvalidArgument, match="max_bulk_bytes must be at least 1"):
        RespLimits(max_bulk_bytes=0)
    with pytest.raises(InvalidArgument, match="max_inline_bytes must be at least 32"):
        RespLimits(max_inline_bytes=31)


def test_strangers_send_ten_arguments_of_16_kib() -> None:
    at_limit = [b"x" * 16384] * 10
    assert parse([encode_command(at_limit)], authenticated=False) == ([at_limit], None)
    assert parse([b"*11\r\n"], authenticated=False) == (
        [],
        "Protocol error: unauthenticated multibulk length",
    )
    assert parse([b"*1\r\n$16385\r\n"], authenticated=False) == (
        [],
        "Protocol error: unauthenticated bulk length",
    )


@pytest.mark.parametrize("command", [[b"x"] * 11, [b"SET", b"k", b"x" * 20_000]])
def test_what_follows_auth_in_the_same_read_is_not_lost(command: list[bytes]) -> None:
    auth = encode_command([b"AUTH", b"secret"])
    after = encode_command(command) + b"PING\r\n"
    for chunks in ([auth + after], [auth, after], cut(auth + after, list(range(0, 20_000, 999)))):
        parser = RequestParser()
        commands = [command for chunk in chunks for command in parser.feed(chunk)]
        assert commands == [[b"AUTH", b"secret"]]
        assert parser.error is not None
        parser.authenticated = True
        assert parser.error is None
        assert parser.feed(b"") == [command, [b"PING"]]
        assert parser.feed(encode_command(command)) == [command]


def test_what_a_stranger_may_pile_up_is_bounded() -> None:
    parser = RequestParser(SMALL)
    parser.feed(b"*1\r\n$17\r\n")
    limit = RespLimits().max_buffer_bytes_before_auth
    parser.feed(b"x" * (limit - 5))
    assert parser.buffered_bytes <= limit + 10
    parser.feed(b"x" * 10)
    assert not parser.buffered_bytes
    parser.authenticated = True
    assert parser.error == "Protocol error: unauthenticated bulk length"


def test_authentication_takes_back_no_other_error() -> None:
    parser = RequestParser()
    parser.feed(b"*x\r\n")
    parser.authenticated = True
    assert parser.error == "Protocol error: invalid multibulk length"


def test_declarations_allocate_nothing() -> None:
    tracemalloc.start()
    try:
        parsers = [RequestParser(authenticated=True) for _ in range(3)]
        parsers[0].feed(b"*1048576\r\n$536870912\r\n")
        parsers[1].feed(b"*1\r\n$536870912\r\nx")
        parsers[2].feed(b"*1048576\r\n")
        assert tracemalloc.get_traced_memory()[1] < 100_000
    finally:
        tracemalloc.stop()
    assert [parser.buffered_bytes for parser in parsers] == [22, 17, 10]


def test_a_large_value_costs_twice_its_size_and_linear_time() -> None:
    size = 24 << 20
    chunk = b"\r\n" * (16 << 10)
    tracemalloc.start()
    try:
        parser = RequestParser(authenticated=True)
        parser.feed(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$%d\r\n" % size)
        for _ in range(size // len(chunk)):
            assert parser.feed(chunk) == []
        ((name, key, value),) = parser.feed(b"\r\n")
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert (name, key, len(value), value[-4:]) == (b"SET", b"k", size, b"\r\n\r\n")
    assert peak < 2.3 * size


def test_many_small_arguments_cost_linear_time() -> None:
    # Reading the request again for every chunk would take minutes, past the suite's timeout.
    count = 200_000
    data = encode_command([b"abc"] * count)
    parser = RequestParser(authenticated=True)
    for start in range(0, len(data), 512):
        commands = parser.feed(data[start : start + 512])
    assert [len(command) for command in commands] == [count]


# Inline commands.


@pytest.mark.parametrize(
    ("line", "words"),
    [
        (b"", []),
        (b" \t\v\f ", []),
        (b"PING", [b"PING"]),
        (b"  set  k\tv ", [b"set", b"k", b"v"]),
        (b"a\vb c", [b"a\vb", b"c"]),
        (rb"a\n b", [rb"a\n", b"b"]),
        (b'set k "a b"', [b"set", b"k", b"a b"]),
        (b'""', [b""]),
        (b"''", [b""]),
        (rb'"\x41\n\r\t\b\a\q\"\\"', [b'A\n\r\t\b\aq"\\']),
        (rb'"\xZ1"', [b"xZ1"]),
        (rb"'a\'b\n'", [rb"a'b\n"]),
        (b'foo"bar" x', [b"foobar", b"x"]),
        (b"a'b c'", [b"ab c"]),
        (b'"a"b', None),
        (b"\"a\"'b'", None),
        (b'"a', None),
        (b"'a", None),
        (rb'"a\"', None),
        (rb"'a\'", None),
        (b'a"', None),
    ],
)
def test_inline_words_are_split_as_redis_splits_them(
    line: bytes, words: list[bytes] | None
) -> None:
    assert split_inline(line) == words
    assert model_words(line) == words


@given(st.lists(st.sampled_from(list(b"ab \"'\\xn4\t\v\r")), max_size=16).map(bytes))
@settings(max_examples=deep(2) * EXAMPLES)
def test_inline_words_match_the_model(line: bytes) -> None:
    assert split_inline(line) == model_words(line)


def test_hostile_quotes_cost_linear_time() -> None:
    for line in (b'"' + b"\\" * 65_000, b"'" + b"\\'" * 32_000, b'a"' * 30_000, b'"\\a' * 20_000):
        # Exponential or quadratic backtracking would meet the timeout.
        assert split_inline(line) == model_words(line)


# Replies.


class _Level(IntEnum):
    LOW = 7


TABLE: list[tuple[Reply, bytes, bytes]] = [
    (b"", b"$0\r\n\r\n", b"$0\r\n\r\n"),
    (b"a\r\nb", b"$4\r\na\r\nb\r\n", b"$4\r\na\r\nb\r\n"),
    (b"x" * 1023, b"$1023\r\n" + b"x" * 1023 + b"\r\n", b"$1023\r\n" + b"x" * 1023 + b"\r\n"),
    (b"x" * 1024, b"$1024\r\n" + b"x" * 1024 + b"\r\n", b"$1024\r\n" + b"x" * 1024 + b"\r\n"),
    (0, b":0\r\n", b":0\r\n"),
    (1023, b":1023\r\n", b":1023\r\n"),
    (1024, b":1024\r\n", b":1024\r\n"),
    (-1, b":-1\r\n", b":-1\r\n"),
    (-(2**63), b":-9223372036854775808\r\n", b":-9223372036854775808\r\n"),
    (None, b"$-1\r\n", b"_\r\n"),
    (True, b":1\r\n", b"#t\r\n"),
    (False, b":0\r\n", b"#f\r\n"),
    (1.5, b"$3\r\n1.5\r\n", b",1.5\r\n"),
    (math.inf, b"$3\r\ninf\r\n", b",inf\r\n"),
    ([], b"*0\r\n", b"*0\r\n"),
    (
        [b"a", None, [1]],
        b"*3\r\n$1\r\na\r\n$-1\r\n*1\r\n:1\r\n",
        b"*3\r\n$1\r\na\r\n_\r\n*1\r\n:1\r\n",
    ),
    ((b"a",), b"*1\r\n$1\r\na\r\n", b"*1\r\n$1\r\na\r\n"),
    ({b"a": 1}, b"*2\r\n$1\r\na\r\n:1\r\n", b"%1\r\n$1\r\na\r\n:1\r\n"),
    (OrderedDict({b"a": 1}), b"*2\r\n$1\r\na\r\n:1\r\n", b"%1\r\n$1\r\na\r\n:1\r\n"),
    (_Level.LOW, b":7\r\n", b":7\r\n"),
    (replies.OK, b"+OK\r\n", b"+OK\r\n"),
    (Simple("é"), b"+\xc3\xa9\r\n", b"+\xc3\xa9\r\n"),
    (ErrorReply("ERR no"), b"-ERR no\r\n", b"-ERR no\r\n"),
    (replies.NULL_ARRAY, b"*-1\r\n", b"_\r\n"),
    (SetReply([1]), b"*1\r\n:1\r\n", b"~1\r\n:1\r\n"),
    (Push([b"message"]), b"*1\r\n$7\r\nmessage\r\n", b">1\r\n$7\r\nmessage\r\n"),
    (Verbatim(b"hi"), b"$2\r\nhi\r\n", b"=6\r\ntxt:hi\r\n"),
    (replies.NO_REPLY, b"", b""),
]


@pytest.mark.parametrize(("reply", "resp2", "resp3"), TABLE)
def test_replies_encode_by_protocol(reply: Reply, resp2: bytes, resp3: bytes) -> None:
    assert encode(reply, 2) == resp2
    assert encode(reply, 3) == resp3
    out: list[bytes] = []
    assert encode_into(out, reply, 3) == len(resp3)
    assert b"".join(out) == resp3


def test_large_bulk_strings_are_not_copied() -> None:
    out: list[bytes] = []
    value = b"x" * 5000
    encode_into(out, value, 2)
    encode_into(out, [value], 2)
    assert sum(piece is value for piece in out) == 2


def test_an_error_text_cannot_forge_a_reply() -> None:
    reply = ErrorReply("ERR unknown command 'x\r\n+OK\r\n'\r\n")
    assert encode(reply, 2) == b"-ERR unknown command 'x  +OK  '\r\n"
    assert reply.code == "ERR"


def test_error_texts_of_any_content_encode() -> None:
    assert encode(ErrorReply("ERR \udcff é"), 2) == b"-ERR \xff \xc3\xa9\r\n"
    assert encode(ErrorReply("ERR \ud800"), 2) == b"-ERR ?\r\n"


def test_statuses_are_one_line() -> None:
    for text in ("a\r", "a\nb"):
        with pytest.raises(InvalidArgument, match="one line"):
            Simple(text)


@pytest.mark.parametrize("format_", ["", "text", "é12", "t:t", "a\r\n"])
def test_verbatim_formats_are_three_letters(format_: str) -> None:
    with pytest.raises(InvalidArgument, match="three ASCII letters"):
        Verbatim(b"", format_)


def test_replies_nest_to_the_limit_and_no_deeper() -> None:
    reply: list[object] = []
    for _ in range(MAX_DEPTH - 1):
        reply = [reply]
    assert encode(reply, 2) == b"*1\r\n" * (MAX_DEPTH - 1) + b"*0\r\n"
    for deeper in ([reply], {b"k": reply}, SetReply([reply])):
        with pytest.raises(InvalidArgument, match="must nest at most 32 deep"):
            encode(deeper, 3)


def test_what_is_not_a_reply_is_refused() -> None:
    with pytest.raises(InvalidType, match="str is not a reply"):
        encode("text", 2)  # type: ignore[arg-type]
    with pytest.raises(InvalidType, match="object is not a reply"):
        encode([object()], 2)
    with pytest.raises(InvalidArgument, match="64 bits"):
        encode(2**63, 2)
    with pytest.raises(InvalidArgument, match="NO_REPLY must not be inside"):
        encode([replies.NO_REPLY], 2)


@pytest.mark.parametrize(
    ("number", "text"),
    [
        (3.0, b"3"),
        (-0.0, b"-0"),
        (0.1, b"0.10000000000000001"),
        (-2.5, b"-2.5"),
        (1e15, b"1000000000000000"),
        (1e16, b"10000000000000000"),
        (-1.2345678901234568e16, b"-12345678901234568"),
        (99999999999999984.0, b"99999999999999984"),
        (1e17, b"1e+17"),
        (0.0001, b"0.0001"),
        (0.00001, b"1.0000000000000001e-05"),
        (1.7976931348623157e308, b"1.7976931348623157e+308"),
        (math.inf, b"inf"),
        (-math.inf, b"-inf"),
        (math.nan, b"nan"),
    ],
)
def test_doubles_are_laid_out_like_17_significant_digits(number: float, text: bytes) -> None:
    assert format_double(number) == text


@given(st.floats(allow_nan=False))
def test_doubles_read_back_as_themselves(number: float) -> None:
    text = format_double(number)
    assert float(text) == number
    assert (b"e" in text) == (b"e" in b"%.17g" % number)


# Redis itself.


@pytest.fixture(scope="module")
def redis_socket(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    server = shutil.which("redis-server")
    if server is None:
        pytest.skip("redis-server is not installed (Debian: apt-get install redis-server)")
    folder = tmp_path_factory.mktemp("redis")
    path = folder / "s"
    command = [server, "--port", "0", "--unixsocket", str(path), "--save", "", "--dir", str(folder)]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        try:
            deadline = time.monotonic() + 20
            while not _answers(path):
                assert process.poll() is None and time.monotonic() < deadline, "no redis-server"
            yield path
        finally:
            process.kill()


def _answers(path: Path) -> bool:
    with contextlib.suppress(OSError):
        return ask_redis(path, b"PING\r\n") == b"+PONG\r\n"
    return False


def ask_redis(path: Path, data: bytes) -> bytes:
    """All that Redis answers to `data` and the end of the connection."""
    answer = b""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(10)
        connection.connect(str(path))
        # Redis closes at an error without reading on; what it answered before is still there.
        with contextlib.suppress(BrokenPipeError, ConnectionResetError):
            connection.sendall(data)
            connection.shutdown(socket.SHUT_WR)
        with contextlib.suppress(ConnectionResetError):
            while piece := connection.recv(65536):
                answer += piece
    return answer


class _OtherCommand(Exception):
    """Not one of the few commands that answer_here() knows."""


def answer_here(data: bytes, password: bytes | None = None) -> bytes:
    """What a server with the commands PING, ECHO and AUTH answers through this codec."""
    parser = RequestParser(authenticated=password is None)
    out: list[bytes] = []
    commands = parser.feed(data)
    while commands:
        for command in commands:
            if command == [b"AUTH", password]:
                parser.authenticated = True
                encode_into(out, replies.OK, 2)
            elif command[0] == b"ECHO" and len(command) == 2:
                encode_into(out, command[1], 2)
            elif command == [b"PING"]:
                encode_into(out, replies.PONG, 2)
            else:
                raise _OtherCommand(command)
        commands = parser.feed(b"")
    if parser.error is not None:
        encode_into(out, ErrorReply("ERR " + parser.error), 2)
    return b"".join(out)


PING = b"*1\r\n$4\r\nPING\r\n"
# Not compared: a byte 0 in a line, or a header line without CR, for which Redis waits for ever, and
# a header line that ends in CR and another byte than LF, which it takes.
COMPARED_LENGTHS = [text for text in BAD_LENGTHS if b"\r" not in text and b"\0" not in text]
AS_REDIS = [
    *(b"*%b\r\n" % text + PING for text in COMPARED_LENGTHS),
    *(b"*1\r\n$%b\r\nPING\r\n" % text for text in COMPARED_LENGTHS),
    *(b"*1\r\n" + bytes((byte,)) + b"4\r\nPING\r\n" for byte in range(1, 256) if byte != 0x24),
    b"*0\r\n*-1\r\n*-9223372036854775808\r\n\r\n\n",
    b"*1\r\n$-1\r\n",
    b"*1\r\n$536870913\r\n",
    b"*1\r\n$536870912\r\nx",
    b"*" + b"1" * 70_000,
    b"*1\r\n$" + b"1" * 70_000,
    b"x" * 70_000,
    b"PING\n",
    b"  PING  \r\n",
    b'ECHO "a\\x41\\n\\"b"\r\n',
    b"ECHO 'it\\'s'\n",
    b'ECHO "a"b\r\n',
    b'ECHO "a\r\n',
    b"ECHO a'\r\n",
    b'ECHO pre"fix"\r\n',
    b"ECHO a\x0bb\x0c\r\n",
    b"ECHO \\n\r\r\n",
    b"*2\r\n$4\r\nECHO\r\n$6\r\na\r\n\x00bc\r\n",
    b"*2\r\n$4\r\nECHO\r\n$0\r\n\r\n",
    b"*2\r\n$4\r\nECHO\r\n",
]


@pytest.mark.redis
def test_malformed_requests_are_answered_as_by_redis(redis_socket: Path) -> None:
    for data in AS_REDIS:
        # Redis judges the length of a line only while its end is missing.
        after = PING if len(data) < 70_000 else b""
        for whole in (data, PING + data, data + after):
            assert answer_here(whole) == ask_redis(redis_socket, whole), whole[:60]


@pytest.mark.redis
def test_random_requests_are_answered_as_by_redis(redis_socket: Path) -> None:
    rng = random.Random(7)
    tokens = [PING, b"*1\r\n", b"*2\r\n$4\r\nECHO\r\n", b"$1\r\nx\r\n", b"$4\r\nPING\r\n", b"\r\n"]
    tokens += [b"PING\r\n", b"*0\r\n", b"*-1\r\n", b"$-1\r\n", b"*x\r\n", b"$x\r\n", b":1\r\n"]
    tokens += [b"ECHO 'a b'\r\n", b'ECHO "\r\n', b"*3\r\n"]
    compared = 0
    for _ in range(500):
        data = b"".join(rng.choices(tokens, k=rng.randint(1, 7)))
        with contextlib.suppress(_OtherCommand):
            here = answer_here(data)
            assert here == ask_redis(redis_socket, data), data
            compared += 1
    assert compared > 250


@pytest.mark.redis
def test_strangers_are_answered_as_by_redis(redis_socket: Path) -> None:
    auth = encode_command([b"AUTH", b"pw"])
    ask_redis(redis_socket, encode_command([b"CONFIG", b"SET", b"requirepass", b"pw"]))
    try:
        for data in (
            b"*11\r\n",
            b"*1\r\n$16385\r\n",
            auth + encode_command([b"ECHO", b"x" * 16385]),
            auth + b"*11\r\n$4\r\nPING\r\n",
            auth + PING + b"*x\r\n",
        ):
            assert answer_here(data, b"pw") == ask_redis(redis_socket, data), data[:40]
    finally:
        ask_redis(redis_socket, auth + encode_command([b"CONFIG", b"SET", b"requirepass", b""]))

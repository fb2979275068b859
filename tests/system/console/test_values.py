"""The console shows the data that is stored, and no other."""

from __future__ import annotations

import os
import pickle
from collections import Counter, OrderedDict, deque
from dataclasses import dataclass
from datetime import date, datetime, timedelta
from decimal import Decimal
from fractions import Fraction
from pathlib import Path, PurePosixPath
from typing import Any
from uuid import UUID

import marram
from tests.server.serving import Client
from tests.system.console.browsing import MARKUP, button, listed, show, typed

JSON = (
    rb'{"id":1234567890123456789,"price":19.90,"2":1.0,"1":1e400,"id":-0,"s":"\u00e9\",[ ","e":[]}'
)
INDENTED = r"""{
  "id": 1234567890123456789,
  "price": 19.90,
  "2": 1.0,
  "1": 1e400,
  "id": -0,
  "s": "\u00e9\",[ ",
  "e": []
}"""


@dataclass
class Point:
    x: int


def test_json_keeps_its_digits_its_order_and_its_duplicates(page: Any, server: Client) -> None:
    server.ask(b"SET", b"string", JSON)
    server.ask(b"HSET", b"hash", b"f", JSON)
    server.ask(b"RPUSH", b"list", JSON)
    server.ask(b"XADD", b"stream", b"*", b"f", JSON)
    for key in (b"string", b"hash", b"list", b"stream"):
        show(page, key)
        if key != b"string":
            assert JSON.decode() in page.locator("tbody").inner_text()
            button(page, "View").click()
        assert page.locator("pre.value:visible").inner_text() == INDENTED


def test_large_numbers_keep_their_digits_in_replies_and_scores(page: Any, server: Client) -> None:
    server.ask(b"ZADD", b"z", b"12345678901234567890", b"a", b"9007199254740994", b"b")
    server.ask(b"ZADD", b"z", b"0.1", b"c", b"-inf", b"d")
    show(page, b"z")
    scores = page.locator("td:nth-child(2)").all_inner_texts()
    assert scores == ["1.2345678901234567e+19", "9007199254740994", "0.1", "-inf"]
    page.goto("/#/console")
    assert typed(page, "INCRBY n 1234567890123456789") == "1234567890123456789"


def test_different_bytes_never_look_the_same(page: Any, server: Client) -> None:
    keys = sorted(
        [b"a", b"a ", b"a\xff", b"a\\xff", b"a\n", b"a\\n", b"a\x7f", b'"a\\xff"', b"(null)"]
        + [text.encode() for text in ("a\u240a", "a\u200b", "a\u202e", "\ufeffa", "a\xa0", "a\xff")]
    )
    for key in keys:
        server.ask(b"SET", key, key)
    server.ask(b"SADD", b"~", *keys)
    page.goto("/#/keys")
    assert {"a\\u200b", "a\\u202e", "\\ufeffa", "a\\x7f"} < set(listed(page, "16 keys"))
    looks = "all => all.map(each => each.innerHTML)"
    assert len(set(page.locator("#keys .name").evaluate_all(looks))) == 16
    show(page, b"~")
    assert len(set(page.locator("td.code").evaluate_all(looks))) == 15
    page.goto("/#/console")
    written = [line.partition(") ")[2] for line in typed(page, "KEYS *").split("\n")]
    assert len(set(written)) == 16
    assert typed(page, f"EXISTS {' '.join(set(written))}") == "16"  # each can be typed back
    assert typed(page, 'GET "a\\n"') == '"a\\n"'


def test_a_value_that_is_cut_says_so_and_stays_text(page: Any, server: Client) -> None:
    server.ask(b"SET", b"text", b"x" + "é".encode() * (1 << 19))
    show(page, b"text")
    assert page.locator("pre.value").text_content() == "x" + "é" * ((1 << 19) - 1)
    assert "the first 1\xa0MiB" in page.locator(".detail .bar").inner_text()
    assert button(page, "Edit").count() == 0
    server.ask(b"SET", b"bytes", b"\xff" * 100_000)
    show(page, b"bytes")
    assert "the first 64\xa0KiB of 97.7\xa0KiB" in page.locator(".detail .bar").inner_text()


def test_line_ends_are_named_and_a_bitmap_opens_as_bytes(page: Any, server: Client) -> None:
    server.ask(b"MSET", b"windows", b"a\r\nb", b"mixed", b"a\r\nb\n", b"bitmap", bytes(100))
    show(page, b"windows")
    assert "Lines end in CR LF" in page.locator(".detail .bar").inner_text()
    show(page, b"mixed")
    assert page.locator("pre.value").text_content() == "a\\r\nb\n"
    show(page, b"bitmap")
    assert page.locator("pre.value").inner_text().startswith("000000  00 00")


def test_values_of_the_codec_plain_are_written_as_in_python(page: Any, server: Client) -> None:
    encode = marram.PlainCodec([Point]).encode
    cases: list[tuple[Any, str]] = [
        ([0, 63, 64, -1, 2**62 - 1, -(2**62), None, True, False], ""),
        ([2**64, -(2**70), (), (1,), {2}, set(), frozenset({3})], ""),
        ([1.0, -0.0, 0.1, 1e22, float("inf"), float("nan")], ""),
        ({1: "é\n\ud800\ufeff", "1": b'\xff"\\'}, r'{1: "é\n\ud800\ufeff", "1": b"\xff\"\\"}'),
        (["x" * 70, [bytearray(b"a")]], f'[\n  "{"x" * 70}",\n  [bytearray(b"a")]\n]'),
        ([date(2026, 1, 2), timedelta(1, 2)], "[date(2026, 1, 2), timedelta(1, 2, 0)]"),
        (datetime(2026, 1, 2, 3, fold=1), "datetime(2026, 1, 2, 3, 0, 0, 0, None, fold=1)"),
        ([Decimal("1.10"), Fraction(1, 3)], '[Decimal("1.10"), Fraction(1, 3)]'),
        ([1j, range(3)], "[complex(0.0, 1.0), range(0, 3, 1)]"),
        (UUID(int=255), 'UUID("00000000-0000-0000-0000-0000000000ff")'),
        ([OrderedDict(), Counter(), deque()], "[OrderedDict({}), Counter({}), deque([], None)]"),
        (PurePosixPath("/a"), 'PurePosixPath("/a")'),
        (Point(1), f'{__name__}.Point(({{"x": 1}}, {{}}))'),
    ]
    for number, (value, text) in enumerate(cases):
        server.ask(b"SET", b"%d" % number, encode(value))
        show(page, b"%d" % number)
        seen = page.locator("pre.value").inner_text()
        assert seen == text if text else "".join(seen.split()) == repr(value).replace(" ", "")
    server.ask(b"HSET", b"h", b"f", encode({"a": (1, None)}))
    show(page, b"h")
    assert page.locator("td:nth-child(2)").inner_text() == 'Python {"a": (1, None)}'


def test_what_is_not_exactly_a_plain_value_stays_bytes(page: Any, server: Client) -> None:
    for data in (b"\x8a\x02\x01", b"\x80\x80", b"\x8e\x00", b"\x8a\x01" * 300 + b"\x00"):
        server.ask(b"SET", b"k", data)
        show(page, b"k")
        assert page.locator(".choice button").all_inner_texts() == ["Bytes"]


def test_a_pickle_is_never_loaded(page: Any, server: Client, tmp_path: Path) -> None:
    class MakesAFolder:
        def __reduce__(self) -> Any:
            return os.mkdir, (str(tmp_path / "loaded"),)

    codec = marram.PlainCodec(fallback=marram.Codec(pickle.dumps, pickle.loads))
    server.ask(b"SET", b"bare", pickle.dumps(MakesAFolder()))
    server.ask(b"SET", b"inside", codec.encode([MakesAFolder()]))
    show(page, b"bare")
    assert page.locator(".choice button").all_inner_texts() == ["Bytes"]
    assert "looks like a pickle" in page.locator(".detail .bar").inner_text()
    show(page, b"inside")
    assert page.locator("pre.value").inner_text().startswith('[fallback(b"\\x80')
    assert not (tmp_path / "loaded").exists()


def test_markup_stays_text_everywhere(page: Any, server: Client) -> None:
    text = MARKUP.encode()
    for command in (
        [b"HSET", text, text, b'["%b"]' % text],
        [b"ZADD", text, b"1", text],
        [b"SADD", text, text],
        [b"RPUSH", text, marram.PlainCodec().encode([MARKUP])],
        [b"XADD", text, b"*", text, text],
    ):
        server.ask(b"DEL", text)
        server.ask(*command)
        show(page, text)
        assert page.locator(".key-head h2").inner_text() == MARKUP
        assert MARKUP in page.locator("tbody").inner_text()
        for name in ("View", "Remove", "Delete"):
            button(page, name).click()
            assert MARKUP in page.locator("dialog[open]").inner_text()
            assert page.locator("main :is(img, script)").count() == 0
            button(page, "Close").click()
    assert page.evaluate("window.ran") is None


def test_joined_emoji_are_shown_as_they_are(page: Any, server: Client) -> None:
    emoji = "\U0001f469\U0001f3fd\u200d\U0001f4bb\U0001f3f3\ufe0f\u200d\U0001f308"
    server.ask(b"SET", b"k", f"{emoji}a\u200db".encode())
    show(page, b"k")
    assert page.locator("pre.value").text_content() == f"{emoji}a\\u200db"

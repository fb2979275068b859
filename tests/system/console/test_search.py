"""The console finds keys by prefix, pattern and type, in all shards, and elements in a key."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from tests.server.serving import Client, serving
from tests.server.two_shards import two_shards
from tests.system.console.browsing import (
    button,
    listed,
    opened,
    refusal,
    scroll_to,
    show,
    submit,
    typed,
)


def test_keys_are_found_by_pattern_and_by_type(page: Any, server: Client) -> None:
    server.ask(b"MSET", *[word for n in range(3000) for word in (b"filler:%d" % n, b"")])
    server.ask(
        b"MSET", b"user:1", b"", b"user:2:cart", b"", b"a[1]?", b"", b"b*:1", b"", b"bb", b""
    )
    server.ask(b"XADD", b"user:3", b"*", b"f", b"v")
    page.goto("/#/keys")
    for text, summary, found in (
        ("user:*", "3 keys", ["user:1", "user:2:cart", "user:3"]),
        ("*:cart", "1 key", ["user:2:cart"]),
        ("*ser:[13]", "2 keys", ["user:1", "user:3"]),
        ("a[1]?", "1 key", ["a[1]?"]),
        ("*nothing", "No key matches.", []),
    ):
        page.get_by_label("Search keys").fill(text)
        assert listed(page, summary) == found
    page.get_by_label("Search keys").fill("")
    button(page, "b*:").click()
    assert listed(page, "1 key") == ["b*:1"]
    button(page, "← all").click()
    page.get_by_role("button", name="user:").wait_for()
    page.get_by_label("Type of keys").select_option("stream")
    assert listed(page, "1 key") == ["user:3"]
    assert page.locator("#keys .badge").inner_text() == "stream"


def test_an_element_is_found_in_a_large_collection(page: Any, server: Client) -> None:
    words = [b"item-%04d" % n for n in range(2500)]
    server.ask(b"HSET", b"hash", *[each for word in words for each in (word, word.upper())])
    server.ask(b"RPUSH", b"list", *words)
    server.ask(b"SADD", b"set", *words)
    server.ask(b"ZADD", b"zset", *[each for word in words for each in (b"1", word)])
    for word in words:
        server.command(b"XADD", b"stream", b"77-*", b"f", word)
    server.replies(len(words))
    for key, text, found in (
        (b"hash", "ITEM-2499", "item-2499"),
        (b"set", "m-0007", "item-0007"),
        (b"zset", "0000", "2500\t1\titem-0000"),
        (b"stream", "i*0001", "item-0001"),
        (b"stream", "77-2498", "item-2498"),
        (b"list", "2499", "2499\titem-2499"),
    ):
        show(page, key)
        page.get_by_label("Search the elements").fill(text)
        page.get_by_text("1 of 2,500", exact=True).wait_for()
        assert found in page.locator("tbody").inner_text()
    button(page, "Remove").click()
    submit(page, "Remove")
    page.get_by_text("No element contains that.").wait_for()
    assert server.ask(b"LINDEX", b"list", b"-1") == b"item-2498"


def test_keys_of_all_shards_are_listed_in_order_and_changed(browser: Any, tmp_path: Path) -> None:
    with two_shards(tmp_path) as (first, second), opened(browser, first) as page:
        keys = [b"user:%03d" % n for n in range(700)]
        with first.connect() as one, second.connect() as other:
            for client in (one, other):  # each refuses the keys of the other
                for key in keys:
                    client.command(b"SET", key, key)
                client.replies(len(keys))
            near, far = one.ask(b"KEYS", b"*")[0], other.ask(b"KEYS", b"*")[0]
            page.goto("/#/keys")
            page.locator("#keys .name").first.wait_for()
            names = page.locator("#keys .name").all_inner_texts()
            assert names == [key.decode() for key in keys[: len(names)]]
            scroll_to(page, page.get_by_text("700 keys", exact=True))
            page.get_by_label("Search keys").fill("*:69?")
            assert listed(page, "10 keys") == [key.decode() for key in keys[690:]]

            show(page, far)
            button(page, "Edit").click()
            page.locator("textarea.value").fill("new")
            button(page, "Save").click()
            page.locator("pre.value >> text=new").wait_for()
            button(page, "Rename").click()
            page.get_by_label("New name").fill(near.decode())
            assert "belongs to another shard" in refusal(page, "Rename")
            renamed = b"{%b}2" % far  # in the same slot
            page.get_by_label("New name").fill(renamed.decode())
            submit(page, "Rename")
            assert other.ask(b"GET", renamed) == b"new"
        page.goto("/#/console")
        assert typed(page, f"GET {renamed.decode()}") == "new"
        for command in "SCAN 0", "keys *", "DBSIZE", "FLUSHDB":
            assert "only this node's shard" in typed(page, command)

        page.goto("/#/nodes")
        page.get_by_text("shared by 2 shards").wait_for()

        second.stop()
        page.goto(f"/#/keys?prefix={near.decode()}")
        assert listed(page, "1 key; the list is incomplete") == [near.decode()]
        assert "cannot be reached" in page.locator(".notice").inner_text()


def test_a_replica_says_where_to_make_a_change(browser: Any, tmp_path: Path) -> None:
    with (
        serving(tmp_path / "a", http_port=0, frame_port=0) as primary,
        serving(tmp_path / "b", http_port=0, replica_of=primary.server.addresses["frame"]) as copy,
        opened(browser, copy) as page,
    ):
        page.goto("/#/keys")
        page.get_by_text("This server is a replica").wait_for()
        button(page, "New").click()
        page.get_by_label("Key", exact=True).fill("k")
        assert refusal(page, "Create") == (
            "Nothing was changed, because another server is in charge of this key. "
            f"Use the console at {primary.server.addresses['http']}."
        )

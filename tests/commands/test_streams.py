"""Streams, where comparing with Redis says too little: deliveries, and the ends of what fits."""

from __future__ import annotations

from marram.foundation.coding.streams import NO_ID, SET_LAST, STREAM
from marram.foundation.native.elements import op
from marram.foundation.protocol.replies import NULL_ARRAY
from marram.storage.interchange.rdb import payload_of
from tests.server.node.harness import Client, World


def test_reading_again_what_one_has_is_another_delivery(world: World, client: Client) -> None:
    client("XADD", "s", "1-1", "f", "v")
    client("XADD", "s", "2-1", "f", "v")
    client("XGROUP", "CREATE", "s", "g", "0")
    client("XREADGROUP", "GROUP", "g", "c", "STREAMS", "s", ">")
    client("XDEL", "s", "2-1")
    world.advance(500)
    client("XREADGROUP", "GROUP", "g", "c", "STREAMS", "s", "0")
    world.advance(7)
    found = client("XPENDING", "s", "g", "-", "+", "9")
    assert found == [[b"1-1", b"c", 7, 2], [b"2-1", b"c", 507, 1]]


def test_an_entry_that_was_delivered_before_the_clock_went_back_is_idle_for_0_ms(
    world: World, client: Client
) -> None:
    client("XADD", "s", "1-1", "f", "v")
    client("XGROUP", "CREATE", "s", "g", "0")
    client("XREADGROUP", "GROUP", "g", "c", "STREAMS", "s", ">")

    def after_a_step(*words: str) -> object:
        world.machine.set_wall_ms(world.machine.wall_ms() - 60_000)
        world.store.watch_clocks()
        return client(*words)

    assert after_a_step("XPENDING", "s", "g", "-", "+", "9") == [[b"1-1", b"c", 0, 1]]
    assert after_a_step("XCLAIM", "s", "g", "d", "1", "1-1", "JUSTID") == []
    assert after_a_step("XCLAIM", "s", "g", "d", "0", "1-1", "JUSTID") == [b"1-1"]
    assert after_a_step("XAUTOCLAIM", "s", "g", "e", "0", "0", "JUSTID") == [b"0-0", [b"1-1"], []]


def test_the_count_of_deliveries_ends_at_its_greatest(client: Client) -> None:
    # Once: the next one made the list of what is pending unreadable for ever.
    client("XADD", "s", "1-1", "f", "v")
    client("XGROUP", "CREATE", "s", "g", "0")
    claim = ("XCLAIM", "s", "g", "c", "0", "1-1")
    client(*claim, "FORCE", "RETRYCOUNT", 2**63 - 1)
    client(*claim)
    assert client("XPENDING", "s", "g", "-", "+", "9") == [[b"1-1", b"c", 0, 2**63 - 1]]


def test_the_counts_of_added_and_read_entries_end_at_their_greatest(client: Client) -> None:
    most = 2**63 - 1
    client("XGROUP", "CREATE", "s", "g", "0", "MKSTREAM", "ENTRIESREAD", most)
    client("XSETID", "s", "1-1", "ENTRIESADDED", most)
    client("XADD", "s", "2-1", "f", "v")
    client("XREADGROUP", "GROUP", "g", "c", "STREAMS", "s", ">")
    assert client("XINFO", "STREAM", "s")[b"entries-added"] == most
    assert client("XINFO", "GROUPS", "s")[0][b"entries-read"] == most


def test_a_stream_restored_with_the_greatest_count_can_still_be_stored(client: Client) -> None:
    client("RESTORE", "s", 0, payload_of(STREAM, op(SET_LAST, [NO_ID, b"\xff" * 8, NO_ID])))
    client("XADD", "s", "1-1", "f", "v")
    client("RESTORE", "t", 0, client("DUMP", "s"))
    assert client("XINFO", "STREAM", "t")[b"entries-added"] == 2**63 - 1


def test_nothing_follows_the_greatest_id(client: Client) -> None:
    greatest = f"{2**64 - 1}-{2**64 - 1}"
    assert client("XADD", "s", greatest, "f", "v") == greatest.encode()
    for wanted in ("*", "5-*", greatest):
        assert "exhausted" in client.error("XADD", "s", wanted, "f", "w")
    assert client("XREAD", "STREAMS", "s", greatest) is NULL_ARRAY
    client("XGROUP", "CREATE", "s", "g", "$")
    assert client("XREADGROUP", "GROUP", "g", "c", "STREAMS", "s", ">") is NULL_ARRAY
    assert client("XLEN", "s") == 1


def test_a_consumer_is_seen_whenever_it_gets_something(world: World, client: Client) -> None:
    def idle() -> int:
        (about,) = client("XINFO", "CONSUMERS", "s", "g")
        return int(about[b"idle"])

    client("XADD", "s", "1-1", "f", "v")
    client("XGROUP", "CREATE", "s", "g", "0")
    for command in (
        ("XREADGROUP", "GROUP", "g", "c", "NOACK", "STREAMS", "s", ">"),
        ("XREADGROUP", "GROUP", "g", "c", "STREAMS", "s", ">"),
        ("XREADGROUP", "GROUP", "g", "c", "STREAMS", "s", "0"),
        ("XCLAIM", "s", "g", "c", "0", "1-1", "FORCE", "IDLE", "99"),
        ("XAUTOCLAIM", "s", "g", "c", "0", "0"),
    ):
        world.advance(700)
        client(*command)
        assert idle() == 0, command
        client("XADD", "s", "*", "f", "v")
    client("XREADGROUP", "GROUP", "g", "c", "STREAMS", "s", ">")
    world.advance(700)
    client("XREADGROUP", "GROUP", "g", "c", "STREAMS", "s", ">")
    assert idle() == 700, "there was nothing"

"""XINFO's replies about a stream, its consumer groups and their consumers, with Redis's fields.

Threading: pure functions.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from marram.commands.stream_ids import lag_of
from marram.foundation.coding.streams import LAST_ID, NO_ID, Delivery, Group, Ids, Stream
from marram.foundation.native.digits import id_text
from marram.foundation.protocol.replies import Reply

Fields = dict[bytes, Reply]


def summary(stream: Stream) -> Fields:
    """XINFO STREAM: a summary, with the first and the last entry."""
    first, last = stream.end(), stream.end(reverse=True)
    return _common(stream) | {
        b"groups": len(stream.groups),
        b"first-entry": first and [id_text(first), stream.get(first)],
        b"last-entry": last and [id_text(last), stream.get(last)],
    }


def details(stream: Stream, count: int) -> Fields:
    """XINFO STREAM FULL: with all groups, and up to `count` entries in each list; 0 for all."""
    groups = sorted(stream.groups.items())
    return _common(stream) | {
        b"entries": stream.bulks(NO_ID, LAST_ID, count or -1),
        b"groups": [_group(stream, name, group, count or None) for name, group in groups],
    }


def of_groups(stream: Stream) -> list[Fields]:
    """XINFO GROUPS: the groups, sorted by name."""
    return [
        {
            b"name": name,
            b"consumers": len(group.consumers),
            b"pending": len(group.pending),
            b"last-delivered-id": id_text(group.last),
            b"entries-read": None if group.read < 0 else group.read,
            b"lag": lag_of(stream, group),
        }
        for name, group in sorted(stream.groups.items())
    ]


def of_consumers(group: Group, now_ms: int) -> list[Fields]:
    """XINFO CONSUMERS: a group's consumers, sorted by name."""
    return [
        {
            b"name": name,
            b"pending": consumer.count,
            b"idle": max(0, now_ms - consumer.seen_ms),
            b"inactive": max(0, now_ms - consumer.seen_ms),
        }
        for name, consumer in sorted(group.consumers.items())
    ]


def _common(stream: Stream) -> Fields:
    nodes = -(-stream.count() // 100)  # Redis keeps about 100 entries in a node
    return {
        b"length": stream.count(),
        b"radix-tree-keys": nodes,
        b"radix-tree-nodes": nodes + 1,
        b"last-generated-id": id_text(stream.last),
        b"max-deleted-entry-id": id_text(stream.most_deleted),
        b"entries-added": stream.added,
        b"recorded-first-entry-id": id_text(stream.end() or NO_ID),
    }


def _group(stream: Stream, name: bytes, group: Group, count: int | None) -> Fields:
    def pending(ids: Ids) -> Iterator[tuple[bytes, Delivery]]:
        return ((id_text(id_), group.pending[id_]) for id_ in islice(ids.after(NO_ID), count))

    return {
        b"name": name,
        b"last-delivered-id": id_text(group.last),
        b"entries-read": None if group.read < 0 else group.read,
        b"lag": lag_of(stream, group),
        b"pel-count": len(group.pending),
        b"pending": [[id_, it.consumer, it.time_ms, it.count] for id_, it in pending(group.ids)],
        b"consumers": [
            {
                b"name": own,
                b"seen-time": consumer.seen_ms,
                b"active-time": consumer.seen_ms,
                b"pel-count": consumer.count,
                b"pending": [[id_, it.time_ms, it.count] for id_, it in pending(consumer)],
            }
            for own, consumer in sorted(group.consumers.items())
        ],
    }

r"""The driver for etcd, through its v3 API: Range, Txn, Watch and leases.

* A position is (cluster id, revision), so a position from another cluster is recognised as such.
* A commit is one Txn, and its conditions compare revisions. A key must have exactly the revision
  that was read, so that a deletion counts as a change. In a range, no key may be newer.
* To etcd, a range that ends at b"\0" means all keys from its start on. In marram's API such a range
  is empty, and it never gets here (rule driver-ranges-not-empty).
* etcd may apply the write that fills its quota, and still answer with an error. So that error is
  StoreFull only if the revision has not moved, and otherwise OutcomeUnknown.
* A lease lasts until its time is over, even without keys. So keys share a lease if their deadlines
  differ by less than a thousandth of their time to live.

Not here: connections and errors (etcd_channels.py).
Threading: any thread, any event loop.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from threading import Event, Lock, Semaphore
from typing import Any, Final

import grpc

from marram.api.client.run_sync import Timeouts, until
from marram.api.handles.loading import Portion
from marram.errors import Conflict, Error, LogGone, OutcomeUnknown, ServerError, StoreFull
from marram.foreign import etcd_pb2 as messages
from marram.foreign.driver import (
    At,
    Change,
    Commit,
    Count,
    Driver,
    Feed,
    Found,
    Limits,
    Page,
    Pairs,
    Range,
    Row,
)
from marram.foreign.etcd_channels import EtcdChannels, Failure
from marram.foreign.url import ForeignTarget
from marram.foundation.coding.position import Position
from marram.foundation.env import posix_env
from marram.foundation.knobs import knob

LACKS: Final = {
    "acks": "every write is on the disks of a majority before it returns",
    "backup": "`etcdctl snapshot save` makes one",
    "call": "it is for marram's own servers",
    "checkpoint": "etcd makes its own",
    "collections": "its values are plain bytes; so no hash(), list(), set(), sorted_set()",
    "compact": "it would end other programs' snapshots; see etcd's --auto-compaction-retention",
    "follow": "etcd's members follow their leader by themselves",
    "keyspace": "connect with another prefix instead",
    "promote": "etcd elects its leader",
    "verify": "`etcdctl endpoint hashkv` compares the members",
}
"""What etcd cannot do, or does by itself. docs/etcd.md shows this list."""

# The default of etcd's --max-txn-ops.
_READS_AT_ONCE: Final = knob("foreign.etcd.reads_at_once", 128)
# A watch stops reading from etcd while this many responses are queued.
_ANSWERS_WAITING: Final = knob("foreign.etcd.answers_waiting", 16)

_EPOCHS: Final = 2**31
# A key with a shared lease may outlive its time to live by 1/_LATE_PART of that time.
_LATE_PART: Final = 1000
_SHARED_LEASES_MAX: Final = 4096

_Received = list[Change] | Position | Error
"""An item in a watch's queue. A Position is a progress report: nothing has changed up to there."""

_KV: Final = "/etcdserverpb.KV"
_LEASE: Final = "/etcdserverpb.Lease"


class EtcdDriver(Driver):
    """etcd. See driver.py for what each method promises."""

    name = "etcd"
    lacks: Mapping[str, str] = LACKS
    # etcd takes 128 operations and 1.5 MiB in one commit.
    limits = Limits(
        Portion(128, 512 << 10),
        checked_keys=100,
        scans_backwards=False,
        commit_bytes=1500 << 10,
        first_rows=16,
    )

    def __init__(self, target: ForeignTarget, timeout_s: float | None) -> None:
        self._target, self._timeout_s = target, timeout_s
        self._channels = EtcdChannels(target, timeout_s)
        self._seen: Position | None = None  # the position of a recent response
        # The shared leases, by the time at which they end (seconds of the monotonic clock).
        self._leases: dict[int, int] = {}

    async def read(self, keys: Sequence[bytes], at: At = None) -> Found:
        revision = 0 if at is None else at.sequence
        if len(keys) == 1:
            page = await self._range(messages.RangeRequest(key=keys[0], revision=revision))
            return Found(page.at, [page.rows[0] if page.rows else None])
        rows: list[Row | None] = []
        position = None
        for begin in range(0, len(keys), _READS_AT_ONCE):
            asked = [
                messages.Operation(range=messages.RangeRequest(key=key, revision=revision))
                for key in keys[begin : begin + _READS_AT_ONCE]
            ]
            answer = await self._txn(messages.TxnRequest(success=asked), writes=False)
            position = position or _position(answer)
            # Read the remaining keys at the same revision.
            revision = revision or position.sequence
            for each in answer.responses:
                rows.append(_row(each.range.kvs[0]) if each.range.kvs else None)
        return Found(position or (await self.read([b"\0"])).at, rows)

    async def scan(
        self, within: Range, limit: int, *, reverse: bool = False, at: At = None
    ) -> Page:
        return await self._range(_scan_request(within, limit, reverse, at, keys_only=False))

    async def keys(
        self, within: Range, limit: int, *, reverse: bool = False, at: At = None
    ) -> Pairs:
        page = await self._range(_scan_request(within, limit, reverse, at, keys_only=True))
        return Pairs(page.at, [row[:2] for row in page.rows], page.more)

    async def count(self, within: Range, at: At = None) -> Count:
        request = _range_request(within, count_only=True, revision=0 if at is None else at.sequence)
        answer = await self._ask_range(request)
        return Count(at or _position(answer), answer.count)

    async def commit(self, commit: Commit) -> int:
        compare = messages.Compare
        unchanged = [
            compare(key=key, target=compare.MOD, result=compare.EQUAL, mod_revision=revision)
            for key, revision in commit.unchanged.items()
        ]
        quiet = [
            compare(
                key=first,
                range_end=end,
                target=compare.MOD,
                result=compare.LESS,
                mod_revision=commit.since + 1,
            )
            for first, end in map(_bounds, commit.quiet)
        ]
        deletes = [
            messages.Operation(delete_range=messages.DeleteRangeRequest(key=first, range_end=end))
            for first, end in map(_bounds, commit.deletes)
        ]
        puts = [
            messages.Operation(put=messages.PutRequest(key=key, value=value, lease=lease))
            for key, value, lease in commit.puts
        ]
        request = messages.TxnRequest(compare=unchanged + quiet, success=deletes + puts)
        answer = await self._write(request)
        if not answer.succeeded:
            raise Conflict("something that was read has changed or expired since")
        return sum(each.delete_range.deleted for each in answer.responses)

    async def grant(self, ttl_ms: int) -> int:
        ttl_s = -(-ttl_ms // 1000)
        if ttl_s < 2 * _LATE_PART:
            return await self._new_lease(ttl_s)
        # The step is a power of two, so that similar ttls round to the same `end_s`.
        step_s = 1 << (ttl_s // _LATE_PART).bit_length() - 1
        now_s = posix_env().monotonic_ns() // 10**9
        end_s = ((now_s + ttl_s) // step_s + 1) * step_s
        if (lease := self._leases.get(end_s)) is None:
            if len(self._leases) >= _SHARED_LEASES_MAX:
                self._leases.clear()
            lease = self._leases[end_s] = await self._new_lease(end_s - now_s)
        return lease

    async def left_s(self, lease: int) -> float | None:
        request, answer = (
            messages.LeaseTimeToLiveRequest(id=lease),
            messages.LeaseTimeToLiveResponse,
        )
        left_s: int = (await self._channels.call(f"{_LEASE}/LeaseTimeToLive", request, answer)).ttl
        return None if left_s < 0 else float(left_s)

    async def watch(self, within: Range, after: int, seen: Position) -> EtcdFeed:
        await self.check_has(seen)
        first, end = _bounds(within)
        # Start the watch one revision early. etcd accepts a watch from the very revision at which
        # it was compacted, and older releases then leave out the deletions of that revision.
        asked = messages.WatchRequest(
            create_request=messages.WatchCreate(
                key=first, range_end=end, start_revision=max(after, 1), progress_notify=True
            )
        )
        over = Event()

        def asking() -> Iterator[Any]:
            yield asked
            over.wait()  # the watch lasts as long as the request stream is open

        path = "/etcdserverpb.Watch/Watch"
        answers, failure = await self._channels.stream(path, asking(), messages.WatchResponse)
        return EtcdFeed(answers, failure, over, after, partial(self._unchanged, within))

    async def stats(self) -> dict[str, Any]:
        path = "/etcdserverpb.Maintenance/Status"
        answer = await self._channels.call(path, messages.StatusRequest(), messages.StatusResponse)
        return {
            "durability": "sync",
            "version": answer.version,
            "size_bytes": answer.db_size,
            "raft": {"term": answer.raft_term, "index": answer.raft_index, "leader": answer.leader},
        }

    def another(self) -> EtcdDriver:
        return EtcdDriver(self._target, self._timeout_s)

    def check_open(self) -> None:
        self._channels.check_open()

    def close(self) -> None:
        self._channels.close()

    async def _unchanged(self, within: Range, since: int) -> Position | None:
        """Return the newest position if the range is as it was at `since`, or else None."""
        # Try a cheap read of one key first, because the request below reads the whole range.
        position = (await self.read([_bounds(within)[0]])).at
        if position.sequence == since:
            return position
        # If no key is newer than `since`, only deletions are possible, and they change the count.
        newer = _range_request(within, min_mod_revision=since + 1, keys_only=True, limit=1)
        answer = await self._ask_range(newer)
        if answer.kvs:
            return None
        position = _position(answer)
        counts = [
            (await self._ask_range(_range_request(within, count_only=True, revision=at))).count
            for at in (since, position.sequence)
        ]
        return position if counts[0] == counts[1] else None

    async def _new_lease(self, ttl_s: int) -> int:
        # This is safe to retry: a lease whose reply was lost just expires.
        request, answer = messages.LeaseGrantRequest(ttl=ttl_s), messages.LeaseGrantResponse
        lease: int = (await self._channels.call(f"{_LEASE}/LeaseGrant", request, answer)).id
        return lease

    async def _write(self, request: Any) -> Any:
        before = self._seen
        try:
            return await self._txn(request, writes=True)
        except Conflict:  # a lease has expired, was revoked, or was lost in a restore
            self._leases.clear()
            raise
        except StoreFull as full:
            is_unwritten = False
            with suppress(Error):
                is_unwritten = await self.position() == before
            if is_unwritten:
                raise
            raise OutcomeUnknown(f"{full}; the write may or may not have happened") from None

    async def _range(self, request: Any) -> Page:
        answer = await self._ask_range(request)
        return Page(_position(answer), [_row(pair) for pair in answer.kvs], answer.more)

    async def _ask_range(self, request: Any) -> Any:
        answer = await self._channels.call(f"{_KV}/Range", request, messages.RangeResponse)
        self._seen = _position(answer)
        return answer

    async def _txn(self, request: Any, *, writes: bool) -> Any:
        path = f"{_KV}/Txn"
        answer = await self._channels.call(path, request, messages.TxnResponse, writes=writes)
        self._seen = _position(answer)
        return answer


class EtcdFeed(Feed):
    """The changes from an etcd watch, which a thread of its own reads."""

    def __init__(
        self,
        answers: Any,
        failure: Failure,
        over: Event,
        after: int,
        unchanged: Callable[[int], Awaitable[Position | None]],
    ) -> None:
        """answers: the gRPC stream. over: set when the watch ends, which ends the request side."""
        self.examined: Position | None = None
        self._unchanged = unchanged
        self._after = after
        # A sequence at which the range is known to match the changes that more() has returned.
        self._equal_at = after
        self._answers = answers
        self._failure = failure
        self._over = over
        self._lock = Lock()
        self._received: deque[_Received] = deque()  # guarded by _lock
        self._arrival: Future[None] = Future()  # guarded by _lock
        self._room = Semaphore(_ANSWERS_WAITING)
        posix_env().start("marram-watch", self._read)

    async def more(self, wait_s: float | None) -> list[Change]:
        changes = await self._next(wait_s)
        if not changes and not self._over.is_set() and await self._is_behind():
            changes = await self._next(None)
        if changes:
            self._equal_at = max(self._equal_at, changes[-1].at.sequence)
        return changes

    def close(self) -> None:
        self._over.set()
        self._answers.cancel()
        self._room.release()
        self._wake()

    async def _is_behind(self) -> bool:
        """Return whether the store has changes that the watch, which may lag, has not delivered."""
        # LogGone means that the range has been quiet for so long that `_equal_at` is compacted. The
        # watch then counts as up to date.
        with suppress(LogGone):
            newest = await self._unchanged(self._equal_at)
            if newest is None:
                return True
            self._equal_at = newest.sequence
        return False

    async def _next(self, wait_s: float | None) -> list[Change]:
        timeouts = Timeouts(None)
        until_ns = timeouts.end_of(wait_s)
        while True:
            with self._lock:
                while self._received:
                    item = self._received[0]
                    if isinstance(item, Error):
                        raise item  # it stays queued, so later calls raise it too
                    self._received.popleft()
                    self._room.release()
                    if not isinstance(item, Position):
                        return item
                    self.examined = item
                if self._over.is_set():
                    return []
                arrival = self._arrival = Future()
            try:
                await until(arrival, timeouts.left_s(until_ns))
            except TimeoutError:
                return []

    def _read(self) -> None:
        try:
            for answer in self._answers:
                changes = [each for each in _changes(answer) if each.at.sequence > self._after]
                if changes or not (answer.created or answer.events):
                    self._room.acquire()
                    self._enqueue(changes or _position(answer))
            self._enqueue(ServerError("etcd ended the watch"))
        except Error as error:
            self._enqueue(error)
        except grpc.RpcError as error:
            self._enqueue(self._failure(error))
        finally:
            self._over.set()

    def _enqueue(self, item: _Received) -> None:
        with self._lock:
            if not self._over.is_set():
                self._received.append(item)
        self._wake()

    def _wake(self) -> None:
        with self._lock:
            if not self._arrival.done():
                self._arrival.set_result(None)


def _changes(answer: Any) -> list[Change]:
    """Return the changes in a watch response. Raises LogGone or ServerError if the watch ended."""
    if answer.compact_revision:
        raise LogGone(f"etcd has compacted its changes up to revision {answer.compact_revision}")
    if answer.canceled:
        raise ServerError(answer.cancel_reason or "etcd ended the watch")
    deleted, epoch = messages.Event.DELETE, _position(answer).epoch
    return [
        Change(
            event.kv.key,
            None if event.type == deleted else event.kv.value,
            Position(epoch, event.kv.mod_revision),
        )
        for event in answer.events
    ]


def _bounds(within: Range) -> tuple[bytes, bytes]:
    """Convert a range to etcd's `key` and `range_end`."""
    start, stop = within
    assert stop is None or stop > b"\0", "a range without room for a key"
    return start or b"\0", b"\0" if stop is None else stop


def _range_request(within: Range, **more: Any) -> Any:
    first, end = _bounds(within)
    return messages.RangeRequest(key=first, range_end=end, **more)


def _scan_request(within: Range, limit: int, reverse: bool, at: At, *, keys_only: bool) -> Any:
    revision = 0 if at is None else at.sequence
    request = _range_request(within, limit=limit, revision=revision, keys_only=keys_only)
    if reverse:
        request.sort_order = messages.RangeRequest.DESCEND
    return request


def _position(answer: Any) -> Position:
    """Return the position of a response."""
    return Position(answer.header.cluster_id % _EPOCHS, answer.header.revision)


def _row(pair: Any) -> Row:
    return Row(pair.key, pair.value, pair.mod_revision, pair.lease)

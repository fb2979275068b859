"""The routes that show job queues: /v1/queues, and their gauges for Prometheus.

A request reads one snapshot, with the commands that a client would use. So the user's permissions
apply, the queues are those of this node's shard, and other clients run between two commands, each
of which reads a bounded number of keys.

The gauges are not part of /metrics: their labels are names from the store, and their cost grows
with the number of jobs.

Not here: what the figures mean (commands/queue_figures.py). Jobs are changed with the command STEP.
Threading: the event loop's thread.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Hashable
from contextlib import asynccontextmanager
from dataclasses import asdict
from functools import partial
from typing import Any, Final, TypeVar

from starlette.responses import Response

from marram.commands import queue_figures
from marram.commands.fetching import fetched, run_fetching
from marram.commands.queue_figures import STATES, Figures, Ranges
from marram.commands.steps import Row, end_of
from marram.foundation.coding.entry import WrongType
from marram.foundation.coding.queue_keys import QUEUES, name_of, root_of
from marram.foundation.coding.slots import slot_of
from marram.server.listeners.calls import Call, Calls
from marram.server.listeners.http.api import Api, Request
from marram.server.listeners.http.query import read_query
from marram.server.listeners.http.replies import PROMETHEUS, SAFE_HEADERS, JsonResponse
from marram.server.listeners.http.route import NamedSchema, Routes, closed_object, query_parameter
from marram.server.listeners.refused import Refused, bad_request

T = TypeVar("T")

routes: Final = Routes()

_QUEUES_MAX: Final = 200  # in one response
_JOBS_MAX: Final = 100
_PAGE_ROWS: Final = 500


def _record(**members: dict[str, Any]) -> dict[str, Any]:
    return closed_object(members, *members)


def _or_null(kind: str) -> dict[str, Any]:
    return {"type": [kind, "null"]}


_TEXT: Final = {"type": "string"}
_INTEGER: Final = {"type": "integer"}
_FIRING: Final = _record(name=_TEXT, last_ms=_INTEGER, job=_or_null("string"))
_FIGURES: Final = _record(
    name=_TEXT,
    jobs=_record(**dict.fromkeys(STATES, _INTEGER)),
    oldest_ready_s=_or_null("number"),
    longest_running_s=_or_null("number"),
    longest_worker=_or_null("string"),
    schedules={"type": "array", "items": _FIRING},
)
_JOB: Final = _record(
    id=_TEXT,
    state={"enum": list(STATES)},
    attempts=_INTEGER,
    reason=_TEXT,
    due_ms=_or_null("integer"),
    worker=_or_null("string"),
    running_s=_or_null("number"),
    traceback=_TEXT,
)
_ANSWER: Final = _record(
    queues={"type": "array", "items": _FIGURES, "maxItems": _QUEUES_MAX},
    is_complete={"type": "boolean", "description": "There are no further queues."},
    jobs={"type": "array", "items": _JOB, "maxItems": _JOBS_MAX},
)
_DATABASE: Final = query_parameter("database", "Its number.", type="integer", default=0)

PARAMETERS: Final = (
    query_parameter("name", "Only this queue."),
    query_parameter("state", "With name: also its first jobs in this state.", enum=list(STATES)),
    query_parameter("after", "With the state dead: only the jobs after this id."),
    _DATABASE,
)
RESPONSES: Final = {200: ("The queues.", NamedSchema("Queues", _ANSWER))}


@routes.add(
    "GET",
    "/v1/queues",
    name="queues",
    summary="Returns the figures of the job queues, or the jobs of one.",
    parameters=PARAMETERS,
    responses=RESPONSES,
)
async def _get_queues(api: Api, request: Request) -> Response:
    name, state, after = _read_choice(request)
    if name is not None and api.lacks_keys(request, slot_of(root_of(name))):
        message = "another shard has this queue: ask GET /v1/shards/{shard}/queues for each shard"
        raise Refused(421, "not_leader", message)
    async with _snapshot(api, request) as snapshot:
        names = await snapshot.names(_QUEUES_MAX + 1) if name is None else [name]
        queues = await snapshot.figures(names[:_QUEUES_MAX])
        jobs = []
        if name is not None and state is not None:
            jobs = await snapshot.read(
                lambda t: queue_figures.jobs(t, name, state, _JOBS_MAX, after)
            )
    return JsonResponse(
        {
            "queues": [asdict(each) for each in queues],
            "is_complete": len(names) <= _QUEUES_MAX,
            "jobs": [asdict(each) for each in jobs],
        }
    )


@routes.add(
    "GET",
    "/metrics/queues",
    name="queue_metrics",
    summary="Returns gauges of the job queues in Prometheus's text format.",
    parameters=[_DATABASE],
    lists_ack_headers=False,
    responses={200: ("Gauges.", "text/plain")},
)
async def _get_gauges(api: Api, request: Request) -> Response:
    # Let followers answer too, because Prometheus scrapes every node and follows no redirect.
    request.ack_headers = request.ack_headers._replace(is_local=True)
    async with _snapshot(api, request) as snapshot:
        queues = await snapshot.figures(await snapshot.names(None))
    return Response(queue_figures.gauges(queues), headers=SAFE_HEADERS, media_type=PROMETHEUS)


def _read_choice(request: Request) -> tuple[str | None, str | None, str]:
    """Return the parameters `name`, `state` and `after`. Raises Refused."""
    try:
        given = {name: text.decode() for name, text in read_query(request).items()}
    except UnicodeDecodeError:
        raise bad_request("a parameter is not UTF-8") from None
    name, state = given.get("name"), given.get("state")
    if name == "":
        raise bad_request("'name' must not be empty")
    if state is not None and (name is None or state not in STATES):
        raise bad_request(f"'state' needs 'name', and must be one of {', '.join(STATES)}")
    if "after" in given and state != "dead":
        raise bad_request("'after' needs the state dead")
    return name, state, given.get("after", "")


@asynccontextmanager
async def _snapshot(api: Api, request: Request) -> AsyncIterator[_Snapshot]:
    """Open a snapshot of the request's database. At the end, wait until it is committed."""
    database = read_query(request).get("database")
    with api.open(request) as call:
        snapshot = _Snapshot(api.calls, call, api.store.env.wall_ms())
        await snapshot.open(database)
        yield snapshot
    await api.calls.wait_committed(call, None)


class _Snapshot(Ranges):
    """A snapshot that lasts as long as the request's session. Its methods raise Refused."""

    def __init__(self, calls: Calls, call: Call, now_ms: int) -> None:
        self.now_ms = now_ms
        self._calls = calls
        self._call = call
        self._id = b""
        self._rows: dict[Hashable, list[Row]] = {}
        self._counts: dict[Hashable, int] = {}

    async def open(self, database: bytes | None) -> None:
        if database not in (None, b"0"):
            await self._ask(b"SELECT", database)
        self._id = b"%d" % (await self._ask(b"SNAPSHOT", b"OPEN"))[0]

    async def names(self, limit: int | None) -> list[str]:
        """Return the names of the first `limit` queues; of all queues for None."""
        names: list[str] = []
        start = QUEUES
        while len(names) != limit and (found := await self._scan(start, end_of(QUEUES), 1)):
            name = name_of(found[0][0])
            names += [] if name is None else [name]
            start = found[0][0] + b"\0" if name is None else end_of(root_of(name))
        return names

    async def figures(self, names: list[str]) -> list[Figures]:
        """Return the statistics of the named queues, skipping those without jobs or schedules."""
        found = [await self.read(partial(queue_figures.figures, name=n)) for n in sorted(names)]
        return [each for each in found if each.schedules or any(each.jobs.values())]

    async def read(self, look: Callable[[Ranges], T]) -> T:
        """Return look(self), fetching the ranges that it reads from the snapshot on demand."""
        self._rows, self._counts = {}, {}
        try:
            return await run_fetching(lambda: look(self))
        except WrongType as error:
            raise Refused(409, "wrong_type", str(error)) from None

    def rows(self, prefix: bytes, limit: int, start: bytes = b"") -> list[Row]:
        where = prefix + start, end_of(prefix), limit
        return fetched(self._rows, where, partial(self._scan, *where))

    def count(self, prefix: bytes, stop: bytes = b"") -> int:
        where = prefix, prefix + stop if stop else end_of(prefix)
        return fetched(self._counts, where, partial(self._count, *where))

    async def _scan(self, start: bytes | None, stop: bytes, limit: int) -> list[Row]:
        found: list[Row] = []
        while start is not None and len(found) < limit:
            page = b"LIMIT", b"%d" % min(limit - len(found), _PAGE_ROWS)
            start, flat = await self._ask(b"SNAPSHOT", b"SCAN", self._id, start, stop, *page)
            found += zip(flat[::2], flat[1::2], strict=True)
        return found

    async def _count(self, start: bytes | None, stop: bytes) -> int:
        total = 0
        while start is not None:
            start, count = await self._ask(b"SNAPSHOT", b"COUNT", self._id, start, stop)
            total += count
        return total

    async def _ask(self, *args: bytes) -> Any:
        await asyncio.sleep(0)
        (reply,) = await self._call.execute(list(args))
        self._calls.raise_for(reply)
        return reply

"""The routes for operators: health checks, statistics and maintenance.

Not here: collecting the statistics (server/app.py, metrics.py, server/listeners/recent.py).
Threading: the event loop's thread.
"""

from __future__ import annotations

from typing import Final

from starlette.responses import Response

from marram.server.listeners.http.api import Api, Request
from marram.server.listeners.http.query import read_after, read_readiness
from marram.server.listeners.http.replies import PROMETHEUS, SAFE_HEADERS, JsonResponse
from marram.server.listeners.http.route import (
    DONE,
    ERROR,
    OK,
    Body,
    NamedSchema,
    Routes,
    closed_object,
    query_parameter,
)
from marram.server.listeners.recent import COLUMNS, EVERY_S
from marram.server.listeners.refused import Refused

routes: Final = Routes()


# -- health checks ---------------------------------------------------------------------------------


@routes.add(
    "GET",
    "/livez",
    name="livez",
    summary="Checks that the process is alive.",
    is_public=True,
    responses={200: ("It is.", OK)},
)
@routes.add(
    "GET",
    "/v1/health",
    name="health",
    summary="Checks that the server is alive.",
    is_public=True,
    responses={200: ("It is.", OK)},
)
async def _get_health(api: Api, request: Request) -> Response:
    return JsonResponse({"ok": True})


@routes.add(
    "GET",
    "/readyz",
    name="readyz",
    summary="Checks that the server accepts requests.",
    is_public=True,
    parameters=[
        query_parameter("reads", "Ignore problems that only stop writes.", type="boolean"),
        query_parameter("leader", "Require a leader, a primary or a lone server.", type="boolean"),
    ],
    responses={200: ("It does.", OK), 503: ("It does not; the message says what to do.", ERROR)},
)
async def _get_ready(api: Api, request: Request) -> Response:
    for_reads, must_lead = read_readiness(request)
    why_not = api.ready(for_reads, must_lead)
    leads = api.replication.is_leading and not api.replication.replaced
    if why_not is None and must_lead and not leads:
        why_not = "this server is not the leader or primary: ask another"
    if why_not is not None:
        raise Refused(503, "not_ready", why_not)
    return JsonResponse({"ok": True})


# -- statistics ------------------------------------------------------------------------------------


@routes.add(
    "GET",
    "/v1/stats",
    name="stats",
    summary="Returns statistics of the store and the server.",
    permission=b"info",
    lists_ack_headers=False,
    responses={200: ("Statistics.", {"type": "object"})},
)
async def _get_stats(api: Api, request: Request) -> Response:
    return JsonResponse(api.figures())


_SAMPLES: Final = {
    name: {"type": "array", "items": {"type": ["number", "null"]}, "description": meaning}
    for name, meaning in COLUMNS.items()
}
_RECENT: Final = closed_object(
    {"every_s": {"const": EVERY_S}, "samples": closed_object(_SAMPLES, *COLUMNS)},
    "every_s",
    "samples",
)


@routes.add(
    "GET",
    "/v1/recent",
    name="recent",
    summary="Returns rates, latencies and sizes of the last half hour.",
    permission=b"info",
    lists_ack_headers=False,
    parameters=[
        query_parameter("after", "Only samples after this time, ms since 1970.", type="integer"),
    ],
    responses={200: ("Samples, the oldest first.", NamedSchema("Recent", _RECENT))},
)
async def _get_recent(api: Api, request: Request) -> Response:
    return JsonResponse({"every_s": EVERY_S, "samples": api.recent.since(read_after(request))})


@routes.add(
    "GET",
    "/metrics",
    name="metrics",
    summary="Returns metrics in Prometheus's text format.",
    permission=b"info",
    lists_ack_headers=False,
    responses={200: ("Metrics.", "text/plain")},
)
async def _get_metrics(api: Api, request: Request) -> Response:
    return Response(api.metrics(), headers=SAFE_HEADERS, media_type=PROMETHEUS)


# -- maintenance -----------------------------------------------------------------------------------

_NO_ARGUMENTS: Final = Body({"type": "object", "maxProperties": 0}, is_required=False)


@routes.add(
    "POST",
    "/v1/checkpoint",
    name="checkpoint",
    summary="Writes a checkpoint and drops the log before it.",
    writes=True,
    body=_NO_ARGUMENTS,
    responses={200: DONE},
)
async def _post_checkpoint(api: Api, request: Request) -> Response:
    await api.read_no_body(request)
    await api.run(request, b"CHECKPOINT")
    return JsonResponse({"ok": True})


_COMPACTED: Final = closed_object(
    {
        "ok": {"const": True},
        "engine": {"type": "string"},
        "message": {"type": "string", "description": "What was done, for people."},
    },
    "ok",
    "engine",
)


@routes.add(
    "POST",
    "/v1/compact",
    name="compact",
    summary="Compacts the store: drops deleted and overwritten data from its tables. A store "
    "without tables writes a checkpoint.",
    writes=True,
    body=_NO_ARGUMENTS,
    responses={200: ("Done.", NamedSchema("Compacted", _COMPACTED))},
)
async def _post_compact(api: Api, request: Request) -> Response:
    await api.read_no_body(request)
    reply, _ = await api.run(request, b"COMPACT")
    return JsonResponse({"ok": True, "engine": api.store.engine.name, "message": reply.text})

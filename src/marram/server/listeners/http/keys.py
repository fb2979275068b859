"""The routes that read and write keys: /v1/kv and /v1/batch.

Each one becomes a command that the node runs: GET, SET, DEL, SCANRANGE or COMMITIF. In a cluster, a
node forwards the commands that it cannot run, so each route covers all shards.

Not here: parsing the path and the query (query.py), or the bodies (bodies.py).
Threading: the event loop's thread.
"""

from __future__ import annotations

from typing import Final

from starlette.responses import Response

from marram.foundation.protocol.replies import ErrorReply
from marram.server.listeners.calls import Call, Calls
from marram.server.listeners.http.api import Api, Request
from marram.server.listeners.http.bodies import (
    ENCODINGS,
    item_of,
    items_of,
    read_batch,
    read_put,
)
from marram.server.listeners.http.json_pieces import JsonText
from marram.server.listeners.http.json_slices import in_turns
from marram.server.listeners.http.query import (
    DEFAULT_LIMIT,
    ENCODING_PARAMETER,
    KEY_PARAMETER,
    MAX_LIMIT,
    Range,
    read_encoding,
    read_key,
    read_range,
)
from marram.server.listeners.http.replies import JsonResponse
from marram.server.listeners.http.route import (
    CHECK_FAILED,
    DONE,
    ERROR,
    PRECONDITIONS,
    Body,
    NamedSchema,
    Routes,
    closed_object,
    query_parameter,
)
from marram.server.listeners.operations import OPS_MAX, Check, Rows, Span, commitif
from marram.server.listeners.refused import Refused

routes: Final = Routes()

_OK: Final = JsonText([b'{"ok": true}'])

# Parts of the schemas below.
_KEY: Final = {
    "key": {"type": "string", "description": "The key, if it is UTF-8."},
    "key_base64": {"type": "string", "contentEncoding": "base64"},
}
_EITHER_KEY: Final = {"oneOf": [{"required": ["key"]}, {"required": ["key_base64"]}]}
_VALUE: Final = {
    "value": {"type": "string", "description": "In the encoding that `encoding` names."},
    "encoding": {"type": "string", "enum": list(ENCODINGS), "default": "base64"},
}
_TTL: Final = {"type": ["number", "null"], "exclusiveMinimum": 0, "description": "Seconds to live."}
_ITEM: Final = NamedSchema("Item", closed_object(_KEY | _VALUE, "value", "encoding") | _EITHER_KEY)


# -- one key ---------------------------------------------------------------------------------------


@routes.add(
    "GET",
    "/v1/kv/{key:path}",
    name="get",
    forwards=True,
    summary="Returns the value of a key.",
    parameters=[KEY_PARAMETER, ENCODING_PARAMETER],
    responses={200: ("The value.", _ITEM), 404: ("The key does not exist.", ERROR)},
)
async def _get_key(api: Api, request: Request) -> Response:
    key = read_key(request, api.limits)
    encoding = read_encoding(request)
    value, _ = await api.run(request, b"GET", key, key=key)
    if value is None:
        raise Refused(404, "not_found", "the key is not in the store")
    return JsonResponse(await in_turns(item_of(key, value, encoding)))


@routes.add(
    "PUT",
    "/v1/kv/{key:path}",
    name="put",
    forwards=True,
    summary="Stores a value.",
    writes=True,
    parameters=[KEY_PARAMETER, *PRECONDITIONS],
    body=Body(NamedSchema("Put", closed_object({**_VALUE, "ttl": _TTL}, "value"))),
    responses={200: DONE, 412: CHECK_FAILED},
)
async def _put_key(api: Api, request: Request) -> Response:
    key = read_key(request, api.limits)
    put = await api.read_body(request, lambda body: read_put(body, key, api.limits))
    ttl = () if put.ttl_ms is None else (b"PX", b"%d" % put.ttl_ms)
    must_exist = request.preconditions()
    if len(must_exist) > 1:
        raise _precondition_failed()
    only_if = (b"XX" if must_exist[0] else b"NX",) if must_exist else ()
    reply, call = await api.run(request, b"SET", key, put.value, *ttl, *only_if, key=key)
    if reply is None:
        raise _precondition_failed()
    return JsonResponse(_OK, headers=api.position_header(call))


@routes.add(
    "DELETE",
    "/v1/kv/{key:path}",
    name="delete",
    forwards=True,
    summary="Deletes a key, if it exists.",
    writes=True,
    parameters=[KEY_PARAMETER, *PRECONDITIONS],
    responses={200: DONE, 412: CHECK_FAILED},
)
async def _delete_key(api: Api, request: Request) -> Response:
    key = read_key(request, api.limits)
    await api.read_no_body(request)
    must_exist = request.preconditions()
    # With If-None-Match, only check for the key: a missing key needs no deletion, and an existing
    # key fails the precondition.
    found, call = await api.run(request, b"DEL" if all(must_exist) else b"EXISTS", key, key=key)
    if any(each != bool(found) for each in must_exist):
        raise _precondition_failed()
    return JsonResponse(_OK, headers=api.position_header(call))


def _precondition_failed() -> Refused:
    message = "If-Match needs the key to exist, and If-None-Match needs it to be missing"
    return Refused(412, "check_failed", f"{message}; nothing was changed")


# -- a range of keys -------------------------------------------------------------------------------

_PAGE: Final = closed_object(
    {
        "items": {"type": "array", "items": _ITEM, "maxItems": MAX_LIMIT},
        "cursor": {"type": ["string", "null"], "description": "null on the last page."},
    },
    "items",
    "cursor",
)


@routes.add(
    "GET",
    "/v1/kv",
    name="scan",
    forwards=True,
    summary="Returns the keys and values of a range, page by page.",
    parameters=[
        query_parameter("prefix", "Only keys that begin with this."),
        query_parameter("start", "Only keys from this one on."),
        query_parameter("end", "Only keys before this one."),
        query_parameter("prefix_base64", "Like prefix, for any bytes.", contentEncoding="base64"),
        query_parameter("start_base64", "Like start, for any bytes.", contentEncoding="base64"),
        query_parameter("end_base64", "Like end, for any bytes.", contentEncoding="base64"),
        query_parameter(
            "limit",
            "The most keys in a page.",
            type="integer",
            minimum=1,
            maximum=MAX_LIMIT,
            default=DEFAULT_LIMIT,
        ),
        query_parameter("reverse", "The last key first.", type="boolean", default=False),
        query_parameter("cursor", "From the previous page; the other parameters must not change."),
        ENCODING_PARAMETER,
    ],
    responses={200: ("One page.", NamedSchema("Page", _PAGE))},
)
async def _get_range(api: Api, request: Request) -> Response:
    page = read_range(request)
    if page.empty:
        return JsonResponse({"items": [], "cursor": None})
    with api.open(request) as call:
        if (found := await _read_here(api.calls, call, page)) is None:
            span = _span(page, page.limit)
            found = await call.at_leaders(call.forwarding().read_page(page.slot, span))
    await api.calls.wait_committed(call, None)
    rows, last = found
    items = await in_turns(items_of(rows, page.encoding))
    return JsonResponse({"items": items, "cursor": last and page.after(last).cursor()})


async def _read_here(calls: Calls, call: Call, page: Range) -> Rows | None:
    """Return a page, which may be uncommitted; None if only the leaders can serve its range."""
    command = [b"SCANRANGE", *_span(page, page.limit).words]
    if not calls.has_range(page.slot) or call.redirection(command):
        return None
    (flat,) = await call.execute(command)
    more = None
    # A short page need not be the last one, so look for one more key right away.
    if isinstance(flat, list) and flat and not (rest := page.after(flat[-2])).empty:
        (more,) = await call.execute([b"SCANRANGE", *_span(rest, 1).words])
    if call.is_redirection(flat) or not calls.has_range(page.slot):
        return None
    if isinstance(flat, ErrorReply):
        await calls.wait_committed(call, flat)
    return Rows(list(zip(flat[::2], flat[1::2], strict=True)), flat[-2] if more else None)


def _span(page: Range, count: int) -> Span:
    return Span(page.start, page.stop, count, page.reverse)


# -- a batch ---------------------------------------------------------------------------------------

_PUT: Final = closed_object({"op": {"const": "put"}, **_KEY, **_VALUE, "ttl": _TTL}, "op", "value")
_DELETE: Final = closed_object({"op": {"const": "delete"}, **_KEY}, "op")
_CHECK: Final = closed_object(
    {"op": {"const": "check"}, **_KEY, **_VALUE, "exists": {"type": "boolean"}}, "op"
)
_OPERATION: Final = NamedSchema(
    "Operation", {"oneOf": [each | _EITHER_KEY for each in (_PUT, _DELETE, _CHECK)]}
)
_OPS: Final = {"type": "array", "maxItems": OPS_MAX, "items": _OPERATION}


@routes.add(
    "POST",
    "/v1/batch",
    name="batch",
    forwards=True,
    summary="Checks and changes several keys atomically.",
    writes=True,
    body=Body(NamedSchema("Batch", closed_object({"ops": _OPS}, "ops"))),
    responses={200: DONE, 409: CHECK_FAILED},
)
async def _post_batch(api: Api, request: Request) -> Response:
    ops = await api.read_body(request, lambda body: read_batch(body, api.limits))
    failed: int | None = None
    with api.open(request) as call:
        if not ops:
            return JsonResponse(_OK, headers=api.position_header(call))
        commit, key = commitif(ops), ops[0].key
        (reply,) = await call.execute(commit, key=key)
        checks = [(at, op) for at, op in enumerate(ops) if isinstance(op, Check)]
        while reply == 0 and failed is None:
            # Run the checks one by one, to say which one failed. If they had to wait, other
            # clients ran in between, and all checks may pass by now: then retry the batch.
            verdicts = await call.execute(*[commitif([op]) for _, op in checks], key=key)
            if 0 in verdicts:
                failed = checks[verdicts.index(0)][0]
            else:
                (reply,) = await call.execute(commit, key=key)
    await api.calls.wait_committed(call, reply)
    if failed is not None:
        message = f"ops[{failed}] does not hold; nothing was changed"
        raise Refused(409, "check_failed", message, fields={"op": failed})
    return JsonResponse(_OK, headers=api.position_header(call))

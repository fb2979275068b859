"""POST /v1/command: runs any Redis command, or several in a row.

With "checks", the commands are an optimistic transaction: they run only if some read-only commands
still reply what the client saw before. WATCH guards the keys that the checks name. A check that
may read other keys, such as SCANRANGE or a script, runs again right before EXEC, with no other
client in between.

Not here: parsing the body (bodies.py), and replies as JSON (replies.py).
Threading: the event loop's thread.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Final, TypeVar

from starlette.responses import Response

from marram.foundation.coding.slots import slot_of_range
from marram.foundation.protocol.replies import NULL_ARRAY, ErrorReply, Reply
from marram.server.listeners.calls import Call, Calls
from marram.server.listeners.http.api import Api, Request
from marram.server.listeners.http.bodies import Commands, read_commands
from marram.server.listeners.http.json_slices import in_turns
from marram.server.listeners.http.listener import CLIENT_EOF
from marram.server.listeners.http.replies import JsonResponse, json_of
from marram.server.listeners.http.route import CHECK_FAILED, Body, NamedSchema, Routes
from marram.server.listeners.refused import Refused, bad_request

T = TypeVar("T")

routes: Final = Routes()

_STREAMING: Final = {b"subscribe", b"psubscribe", b"ssubscribe", b"monitor", b"sync", b"psync"}
_OF_ALL_KEYS: Final = frozenset(b"scan scanrange keys randomkey dbsize flushdb flushall".split())
_ENDS_TRANSACTION: Final = {b"exec", b"discard", b"reset", b"quit"}
# SORT_RO's BY and GET, and any script, can read more keys than the command names.
_READS_UNNAMED_KEYS: Final = {b"sort_ro", b"eval_ro", b"evalsha_ro", b"fcall_ro"}

_COMMAND: Final = {
    "type": "array",
    "minItems": 1,
    "items": {
        "oneOf": [
            {"type": "string"},
            {"type": "integer"},
            {"type": "object", "properties": {"base64": {"type": "string"}}},
        ]
    },
    "description": "A command's name and its arguments.",
}
_REPLY: Final = {
    "description": "A command's reply: text, a number, null, true, false or an array; or an "
    "object whose only member names the type: base64, map, set, double or error."
}
_COMMANDS: Final = {
    "type": "object",
    "properties": {
        "command": _COMMAND,
        "commands": {"type": "array", "items": _COMMAND},
        "checks": {
            "type": "array",
            "description": "Read-only commands, with the replies they must give for any to run.",
            "items": {
                "type": "object",
                "required": ["command", "reply"],
                "properties": {"command": _COMMAND, "reply": _REPLY},
            },
        },
        "database": {"type": "integer", "minimum": 0, "default": 0},
    },
    "oneOf": [{"required": ["command"]}, {"required": ["commands"]}],
}
_REPLIES: Final = {
    "type": "object",
    "properties": {"reply": _REPLY, "replies": {"type": "array", "items": _REPLY}},
}
BODY: Final = Body(NamedSchema("Commands", _COMMANDS))
RESPONSES: Final = {200: ("The replies.", NamedSchema("Replies", _REPLIES)), 409: CHECK_FAILED}


@routes.add(
    "POST",
    "/v1/command",
    name="command",
    summary="Runs any Redis command, or several in a row.",
    writes=True,
    body=BODY,
    responses=RESPONSES,
)
async def _post_command(api: Api, request: Request) -> Response:
    calls = api.calls
    body = await api.read_body(request, lambda given: read_commands(given, api.limits))
    for args in [*body.commands, *[check.command for check in body.checks]]:
        if args[0].lower() in _STREAMING:
            name = args[0].decode().upper()
            raise bad_request(f"{name} streams its replies: use GET /v1/watch, or Redis's protocol")
        if args[0].lower() in _OF_ALL_KEYS and api.lacks_keys(request, _slot_of_scan(args)):
            raise bad_request(
                f"{args[0].decode().upper()} would miss the keys of other shards: use GET /v1/kv, "
                "or send it to POST /v1/shards/{shard}/command for each shard of GET /v1/shards"
            )
    call = api.open(request)
    try:
        with call:
            if body.database:
                (selected,) = await call.execute([b"SELECT", b"%d" % body.database])
                calls.raise_for(selected)
            if body.checks:
                work = _run_checked(calls, call, body)
            else:
                work = call.execute(*body.commands, may_yield=True)
            replies = await until_disconnect(request, work, call.is_blocked)
    except Refused:
        # Even a check that fails, or gives an error, reveals data. So wait until that is committed.
        if body.checks:
            await calls.wait_committed(call, None)
        raise
    await calls.wait_committed(call, replies[0] if body.is_one else _redirect(body, replies))
    name, reply = ("reply", replies[0]) if body.is_one else ("replies", replies)
    members = {name: await in_turns(json_of(reply, calls.refusal_of))}
    return JsonResponse(members, headers=api.position_header(call))


def _slot_of_scan(args: list[bytes]) -> int | None:
    """Return the slot of a SCANRANGE whose keys share a {tag}; otherwise None."""
    is_range = args[0].lower() == b"scanrange" and len(args) > 2
    return slot_of_range(b"", args[1], args[2] or None) if is_range else None


async def _run_checked(calls: Calls, call: Call, body: Commands) -> list[Reply]:
    """Run the commands as one transaction if all checks pass; return their replies.

    Raises Refused.
    """
    reads = [check.command for check in body.checks]
    for at, args in enumerate(reads):
        if not calls.is_read_only(args):
            raise bad_request(f"checks[{at}]: a check must be a read-only command")
    for at, args in enumerate(body.commands):
        if args[0].lower() in _ENDS_TRANSACTION:
            raise bad_request(
                f"commands[{at}]: with 'checks', a command must not end the transaction"
            )
    keys = list(dict.fromkeys(key for args in reads for key in calls.keys_of(args)))
    watch = [b"WATCH", *keys] if keys else [b"PING"]
    watched, *found = await call.execute(watch, *reads, may_yield=True)
    calls.raise_for(watched)
    for at, (check, reply) in enumerate(zip(body.checks, found, strict=True)):
        calls.raise_for(reply)
        if await in_turns(json_of(reply, calls.refusal_of)) != check.reply:
            raise _check_failed(at)
    for at, args in enumerate(reads):
        # Repeat the checks that WATCH cannot guard.
        if not calls.keys_of(args) or args[0].lower() in _READS_UNNAMED_KEYS:
            call.is_spoiled_by_wait = True
            (reply,) = await call.execute(args, at_once=True)
            if reply != found[at]:
                calls.raise_for(reply)
                raise _check_failed(at)
    (begun,) = await call.execute([b"MULTI"])
    # Stop if MULTI was refused, or the commands would run outside a transaction.
    calls.raise_for(begun)
    # Send EXEC only if all commands are queued: a refused WATCH or MULTI would not stop it.
    for reply in await call.execute(*body.commands):
        calls.raise_for(reply)
    (replies,) = await call.execute([b"EXEC"])
    calls.raise_for(replies)
    if replies is NULL_ARRAY:
        was = "may have been" if call.is_spoiled_by_wait else "was"
        raise Refused(409, "check_failed", f"a key {was} changed meanwhile; nothing was changed")
    return list(replies)


def _redirect(body: Commands, replies: list[Reply]) -> Reply:
    """Return the first redirect of a pipeline if all its commands got one; otherwise None.

    A follower forwards the other routes, so only this status sends a client on to the leader.
    """
    first: Reply = None
    for args, reply in zip(body.commands, replies, strict=False):
        if isinstance(reply, ErrorReply) and reply.code == "MOVED":
            first = first or reply
        elif args[0].lower() not in (b"multi", b"exec"):
            return None
    return first


def _check_failed(at: int) -> Refused:
    message = f"checks[{at}] does not hold; nothing was changed"
    return Refused(409, "check_failed", message, fields={"op": at})


async def until_disconnect(
    request: Request, work: Coroutine[Any, Any, T], is_blocked: Callable[[], bool] = lambda: True
) -> T:
    """Return the result of `work`, or cancel it if the client closes its end while it blocks.

    Otherwise BLPOP would pop an element for a client that has left. Raises Refused.
    is_blocked: if it is false, `work` must go on in the next turn, because this function polls.
    """
    working = asyncio.ensure_future(work)
    tasks = [working, asyncio.ensure_future(request.scope[CLIENT_EOF].wait())]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        while not working.done():
            if is_blocked():
                message = "the client closed its end before the response"
                raise Refused(500, "outcome_unknown", message)
            # The work has only yielded to other clients, and goes on in the next turn.
            await asyncio.sleep(0)
        return await working
    finally:
        for task in tasks:
            task.cancel()

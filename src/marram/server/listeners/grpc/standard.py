"""gRPC's standard services: health checks, and reflection for tools such as grpcurl.

Both answer without a login. A stop ends their streams (listener.py).

Threading: the event loop's thread.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Collection
from typing import Final

from grpc_health.v1 import health_pb2
from grpc_reflection.v1alpha import reflection, reflection_pb2

from marram.server.listeners.grpc.rpc import Access, Message, Method, Rpc
from marram.server.listeners.grpc.wire import Failure, Status

HEALTH: Final[str] = health_pb2.DESCRIPTOR.services_by_name["Health"].full_name
_Reply: Final = health_pb2.HealthCheckResponse


class Health:
    """The service grpc.health.v1.Health. services: the names that it knows besides ""."""

    def __init__(self, services: Collection[str]) -> None:
        self.methods = [
            Method(f"{HEALTH}/Check", self._check, Access.HEALTH),
            Method(f"{HEALTH}/Watch", self._watch, Access.HEALTH),
        ]
        self._services = {"", *services}
        self._status: int = _Reply.NOT_SERVING
        self._changed = asyncio.Event()

    def set(self, *, is_serving: bool) -> None:
        """Set the status of the server and its services, and notify the watches of a change."""
        status = _Reply.SERVING if is_serving else _Reply.NOT_SERVING
        if status != self._status:
            self._status = status
            self._changed.set()
            self._changed = asyncio.Event()

    async def _check(self, rpc: Rpc) -> Message:
        if not await self._is_known(rpc):
            raise Failure(Status.NOT_FOUND, "this server has no such service")
        reply: Message = _Reply(status=self._status)
        return reply

    async def _watch(self, rpc: Rpc) -> None:
        is_known, sent = await self._is_known(rpc), None
        while True:
            status = self._status if is_known else _Reply.SERVICE_UNKNOWN
            if status == sent:
                await self._changed.wait()
            else:
                sent = status
                rpc.send(_Reply(status=status))
                await rpc.drain()

    async def _is_known(self, rpc: Rpc) -> bool:
        """Whether the request names a service of this server. Without a login it is not read."""
        if rpc.user is None:
            return True
        request = await rpc.receive(health_pb2.HealthCheckRequest.FromString)
        return request.service in self._services


class Reflection:
    """The service ServerReflection. services: the names that it lists besides its own."""

    def __init__(self, services: Collection[str]) -> None:
        name = reflection.SERVICE_NAME
        self.methods = [Method(f"{name}/ServerReflectionInfo", self._answer, Access.REFLECTION)]
        self._servicer = reflection.aio.ReflectionServicer([*services, name])
        self._turn = asyncio.Lock()

    async def _answer(self, rpc: Rpc) -> None:
        async for reply in self._servicer.ServerReflectionInfo(self._requests(rpc), None):
            rpc.send(reply)
            await rpc.drain()

    async def _requests(self, rpc: Rpc) -> AsyncIterator[object]:
        parse = reflection_pb2.ServerReflectionRequest.FromString
        while (request := await rpc.receive_next(parse)) is not None:
            # A request of a few bytes can cost a millisecond, and needs no login. So only one
            # request is answered in each turn of the loop, over all streams.
            async with self._turn:
                await asyncio.sleep(0)
            yield request

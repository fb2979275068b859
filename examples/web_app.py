"""A shop on Starlette: sessions, counters, a rate limit, and a queue of mails; and its test.

Needs `pip install starlette`. To serve it from several processes, open the store with shared=True.
"""

import asyncio
import json
import tempfile
from dataclasses import dataclass, field
from datetime import date, timedelta
from typing import Any
from uuid import UUID, uuid4

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import JSONResponse
from starlette.routing import Route

import marram


@dataclass
class Session:
    user: str
    basket: list[str] = field(default_factory=list)


class Shop:
    def __init__(self, db: marram.AsyncDB) -> None:
        self.db = db
        self.sessions = db.typed(UUID, Session, prefix="sessions/")
        self.orders = db.typed(UUID, Session, prefix="orders/")
        self.logins = db.typed(str, int, prefix="logins/")
        self.wanted = db.typed(tuple[date, str], int, prefix="wanted/")
        self.mails = db.queue("mails", str, attempts=3)
        self.app = Starlette(
            routes=[
                Route("/login/{user}", self.login, methods=["POST"]),
                Route("/{session:uuid}/add/{item}", self.add, methods=["POST"]),
                Route("/{session:uuid}/order", self.order, methods=["POST"]),
            ],
            exception_handlers={marram.NotFound: lambda *_: JSONResponse("log in first", 401)},
        )

    async def login(self, request: Request) -> JSONResponse:
        user, key = request.path_params["user"], uuid4()
        if await self.logins.increment(user, ttl=timedelta(minutes=1)) > 3:
            raise HTTPException(429, '"try again in a minute"')
        await self.sessions.put(key, Session(user), ttl=timedelta(hours=1))
        return JSONResponse(str(key))

    async def add(self, request: Request) -> JSONResponse:
        key, item = request.path_params["session"], request.path_params["item"]
        session = await self.sessions.edit(key, lambda session: session.basket.append(item))
        await self.wanted.increment((date.today(), item))
        return JSONResponse(session.basket)

    async def order(self, request: Request) -> JSONResponse:
        key = request.path_params["session"]

        async def check_out(t: marram.AsyncTransaction) -> list[str]:
            """The order, its mail and the empty basket are committed together, or not at all."""
            session = await self.sessions.on(t).get(key)  # reads are awaited
            if session is None:
                raise marram.NotFound(str(key))
            self.orders.on(t).put(uuid4(), session)  # writes wait for the commit
            self.sessions.on(t).put(key, Session(session.user), keep_ttl=True)
            await self.mails.put(f"{session.user} ordered {', '.join(session.basket)}", on=t)
            return session.basket

        return JSONResponse(await self.db.run(check_out))

    async def send_mails(self) -> list[str]:
        sent: list[str] = []
        while job := await self.mails.take(timeout=0):
            async with job:
                sent.append(job.value)
        return sent


async def post(shop: Shop, path: str) -> tuple[int, Any]:
    """Send a request without a socket; return the status and the body."""
    sent: asyncio.Queue[Any] = asyncio.Queue()
    scope: dict[str, Any] = {"type": "http", "method": "POST", "path": path, "headers": []}
    await shop.app(scope, sent.get, sent.put)
    return sent.get_nowait()["status"], json.loads(sent.get_nowait()["body"])


async def test_shop(directory: str) -> None:
    async with marram.open_async(directory) as db:
        shop = Shop(db)
        _, key = await post(shop, "/login/ada")
        await asyncio.gather(*(post(shop, f"/{key}/add/tea") for _ in range(2)))
        assert await post(shop, f"/{key}/order") == (200, ["tea", "tea"])
        assert await shop.sessions.ttl(UUID(key)) is not None
        assert [(await post(shop, "/login/ada"))[0] for _ in range(3)] == [200, 200, 429]
        await shop.sessions.expire(UUID(key), 0)
        assert await post(shop, f"/{key}/add/tea") == (401, "log in first")
        print("sessions:", await shop.sessions.count(), "orders:", await shop.orders.count())
        print("wanted:", sum([number async for number in shop.wanted.values()]))
        print("mails:", await shop.send_mails())


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        asyncio.run(test_shop(directory))

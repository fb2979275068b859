"""A background owner whose store takes OPENING_S to open."""

from __future__ import annotations

import asyncio

from marram.server.app import Server
from marram.shared import owner

OPENING_S = 3


class SlowServer(Server):
    async def start(self) -> None:
        await asyncio.sleep(OPENING_S)
        await super().start()


def main(text: str) -> None:
    owner.Server = SlowServer
    owner.main(text)

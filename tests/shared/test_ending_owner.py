"""A request that an ending owner has not read whole has not run, so it can be sent again."""

from __future__ import annotations

import asyncio
import socket

import pytest

from marram.api.client.connection import Connection, Unsent
from marram.foundation.env.current import system
from marram.foundation.env.polling import wait_readable
from marram.foundation.protocol.resp_client import encode_command
from tests.foundation.env.test_macos import owner


@pytest.mark.skipif(not system.DRAINS_AFTER_SHUTDOWN, reason="there the owner says that it closes")
def test_a_long_write_that_the_owner_cuts_off_is_not_in_doubt(tmp_path):
    async def cut_off():
        async with owner(tmp_path) as (server, target):
            client = await asyncio.to_thread(Connection, target, None)
            (served,) = server.clients.connections
            request = encode_command([b"SET", b"k", bytes(8 << 20)])
            reply = asyncio.get_running_loop().run_in_executor(None, client.exchange, request, 1)
            # This blocks the owner's loop, so the request's rest stays with the client.
            assert wait_readable([served._socket.fileno()], 10)
            served._socket.shutdown(socket.SHUT_WR)
            served.finish()
            with pytest.raises(Unsent):
                await reply
            assert server.store.last == 0
            await server.stop()

    asyncio.run(cut_off())

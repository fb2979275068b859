"""One of several processes that share a load: `python -m marram.lab.bench.worker`.

It talks to generator.py in JSON lines on stdin and stdout. It reads the load, writes "ready", and
waits for "go". Then it writes its progress, and finally its results or an error.

Threading: one event loop.
"""

from __future__ import annotations

import asyncio
import json
import signal
import sys
from typing import Any

import uvloop

from marram.errors import Error
from marram.lab.bench.generator import Load, connect_to, drive, stream_of


def _send(**what: Any) -> None:
    sys.stdout.write(json.dumps(what) + "\n")
    sys.stdout.flush()


async def _wait_for_go() -> None:
    _send(ready=True)
    loop = asyncio.get_running_loop()
    # Read in an executor thread, so that the loop keeps serving the open connections.
    if not await loop.run_in_executor(None, sys.stdin.readline):
        raise asyncio.CancelledError  # the parent process has exited


async def _work(plan: dict[str, Any]) -> None:
    load = Load.from_json(plan["load"])
    stream = stream_of(load, plan["share"], plan["shares"])
    measured = await drive(
        load,
        connect_to(load.endpoint),
        stream,
        progress=lambda title, done, seconds: _send(done=done),
        ready=_wait_for_go,
    )
    _send(measured=measured.as_json())


def main() -> int:
    """Run the load that is given on standard input; return the exit status."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the parent process handles Ctrl-C
    try:
        with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            runner.run(_work(json.loads(sys.stdin.readline())))
    except (Error, OSError) as error:
        _send(error=str(error))
        return 1
    except asyncio.CancelledError:
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())

"""serve(): a Server as a process, with logging, signals, the ready line and the exit code.

* The ready line is printed once, when every listener accepts connections.
* A failure to start is reported as one line on stderr.

Not here: the server's life cycle (app.py).
Threading: the main thread, because serve() installs signal handlers.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import logging
import os
import signal
import sys
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

from marram.errors import Error, InvalidArgument
from marram.foundation.env import posix_env
from marram.foundation.env.control_group import ControlGroups
from marram.foundation.env.current import system
from marram.foundation.env.heap import tune_heap
from marram.foundation.env.installation import pip_command
from marram.foundation.env.layout import MEMBER, TABLES
from marram.foundation.env.limits import max_descriptors
from marram.foundation.native.freeing import BACKLOG
from marram.foundation.options import AUTO
from marram.server import banner, logs, systemd
from marram.server.app import Server, StartFailed
from marram.server.config import OFF, ServerConfig
from marram.server.logs import event
from marram.server.node.settings import UNAUTHENTICATED_MAX
from marram.server.reload import Reloader, warn_of_padded_passwords
from marram.server.sockets.budget import BUDGET, forwarded_max
from marram.storage.engines.choice import LSM

_logger = logging.getLogger("marram.server")

_GC_THRESHOLDS: Final = (10_000, 50, 20)
# This many descriptors are left for the store, the loop and the standard streams.
_SPARE_FILES: Final = 64
_ACCEPTS_A_TURN: Final = 4

LOOP_HANDLES_SIGNALS: Final = hasattr(signal, "SIGHUP")
"""Whether add_signal_handler() works, which needs the signals of POSIX."""

EXIT_FAILED: Final = 1
EXIT_USAGE: Final = 2
EXIT_INTERRUPTED: Final = 130


Life = Callable[[ServerConfig], Coroutine[Any, Any, int]]
"""Starts a server, stops it, and returns the exit code for the process."""


def serve(config: ServerConfig, live: Life | None = None) -> int:
    """Run a server until it is asked to stop, and return the exit code for the process.

    The code is 0 after a requested stop, 1 if the server could not start, the store failed or the
    bucket lacks writes, 2 if the configuration is wrong, and 130 if the start was interrupted.
    live: runs the server in place of _main(), for example as the owner of a shared store.
    """
    with logs.installed(config.log_format, config.log_level):
        try:
            config.check_exposure()
            warn_of_padded_passwords(config)
            config = _raise_file_limit(config)
            BUDGET.kept = _descriptors_for_store(config)
            tune_heap()
            with asyncio.Runner(loop_factory=_loop_factory(config.loop)) as runner:
                return runner.run((live or _main)(config))
        except InvalidArgument as error:
            return _complain(error, EXIT_USAGE)
        except (Error, OSError) as error:
            return _complain(error, EXIT_FAILED)
        except KeyboardInterrupt:
            # Ctrl-C arrived while the store was being opened, before the signal handlers were set.
            return EXIT_INTERRUPTED


async def _main(config: ServerConfig) -> int:
    server = Server(config, given=systemd.listeners(posix_env(), os.environ))
    await server.start()
    return await run_started(server, server.stop)


async def run_started(
    server: Server, stop: Callable[[], Awaitable[None]], options: Reloader | None = None
) -> int:
    """Announce a started server, and call stop() when a stop is requested; return the exit code."""
    install_signals(server, options)
    server.node.replication.room.memory.read = ControlGroups().memory
    with memory_tuned():
        print(ready_line(server), flush=True)
        systemd.notify(os.environ, "READY=1")
        if sys.stdout.isatty():
            text = banner.lines(server.config, server.addresses, server.directory, server.figures())
            print(text, flush=True)
        await server.wait_stopped()
        systemd.notify(os.environ, "STOPPING=1")
        await stop()
    return EXIT_FAILED if server.has_failed else 0


@contextlib.contextmanager
def memory_tuned() -> Iterator[None]:
    """Tune how memory is freed, while the context lasts. Only for a server's own process."""
    # Most objects that exist now are there to stay, so full collections can skip them. With a
    # million keys, a collection then takes 20 ms instead of 150 ms (CPython 3.11).
    gc.collect()
    gc.freeze()
    # The collector ignores plain strings, but tracks keys that have an expiry time. With the
    # default thresholds it takes 12 % of the time while 100,000 such keys are stored, in pauses of
    # up to 65 ms. With _GC_THRESHOLDS it takes 4 %, in pauses of 25 ms.
    before = gc.get_threshold()
    gc.set_threshold(*_GC_THRESHOLDS)
    # Let the node's ticks free large objects in the background.
    BACKLOG.defer(True)
    try:
        yield
    finally:
        BACKLOG.defer(False)
        gc.set_threshold(*before)
        gc.unfreeze()


def ready_line(server: Server) -> str:
    """Return the line that is printed once every listener accepts connections."""
    listeners = "".join(f" {name}={at}" for name, at in server.addresses.items())
    upstream = server.node.replication.upstream
    role = f" replica-of={upstream}" if upstream else ""
    return f"marram ready dir={server.directory} engine={server.store.engine.name}{listeners}{role}"


def install_signals(server: Server, options: Reloader | None = None) -> None:
    """Make SIGTERM and SIGINT stop the server, and SIGHUP reload. A second stop exits at once."""
    loop = asyncio.get_running_loop()
    asked = False

    def stop() -> None:
        nonlocal asked
        if asked:
            # Exit at once on the second signal. Every acknowledged write is already in the log.
            os._exit(EXIT_FAILED)
        asked = True
        server.request_stop()

    def stop_soon(*_: object) -> None:
        server.node.scripts.stop()
        loop.call_soon_threadsafe(stop)

    if not LOOP_HANDLES_SIGNALS:
        for number in system.STOP_SIGNALS:
            signal.signal(number, stop_soon)
        return
    for number in system.STOP_SIGNALS:
        loop.add_signal_handler(number, stop)
        # The loop gets the signal through its wakeup socket, but only when it runs again. A busy
        # script blocks the loop, so this handler stops the script.
        signal.signal(number, lambda *_: server.node.scripts.stop())
    loop.add_signal_handler(signal.SIGHUP, server.reload, options)


def _complain(error: Exception, code: int) -> int:
    text = str(error) or type(error).__name__
    if isinstance(error, OSError) and error.filename and error.strerror:
        text = f"{error.filename}: {error.strerror}"
    text = logs.one_line(text)
    print(f"marram: {text}", file=sys.stderr, flush=True)
    return code


class _SelectorLoop(asyncio.SelectorEventLoop):
    """asyncio's loop, but it accepts only a few connections in a turn, as uvloop does.

    asyncio accepts a whole backlog before a listener can refuse any of it, so a crowd would take
    all descriptors for a few turns.
    """

    async def create_server(self, *args: Any, backlog: int = 100, **options: Any) -> asyncio.Server:
        """See asyncio's. It needs `sock`. asyncio takes `backlog` for both numbers."""
        server = await super().create_server(*args, backlog=_ACCEPTS_A_TURN, **options)
        options["sock"].listen(backlog)
        return server


def _loop_factory(name: str) -> Callable[[], asyncio.AbstractEventLoop]:
    # Avoid Windows' default proactor loop, which would race with while_busy.py for the sockets.
    if name == "asyncio":
        return _SelectorLoop
    try:
        import uvloop
    except ImportError:
        if name == "uvloop":
            raise StartFailed(f"uvloop is not installed: {pip_command('uvloop')}") from None
        return _SelectorLoop
    return uvloop.new_event_loop


def _raise_file_limit(config: ServerConfig) -> ServerConfig:
    """Raise the process's limit on open files to what the configured clients and tables need.

    If the system does not allow that many, return a configuration with lower limits, and log them.
    """
    if (most := system.SOCKETS_MAX) is not None:
        # The system has a fixed limit of sockets. Leave an eighth of it for listeners and links.
        return replace(
            config,
            maxclients=min(config.maxclients, most * 3 // 4),
            http_max_connections=min(config.http_max_connections, most // 8),
        )
    import resource

    tables = config.max_open_tables if _may_have_tables(config) else 0
    spare = _SPARE_FILES + config.max_replicas + UNAUTHENTICATED_MAX
    forwarded = _forwarded_max(config)
    wanted = config.maxclients + config.http_max_connections + forwarded + spare + tables
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY or soft >= wanted:
        return config
    limit = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
    with suppress(ValueError, OSError):
        resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, limit), hard))
        soft = max(soft, limit)
    if soft >= wanted:
        return config
    room = max(2, soft - min(spare, soft // 2))
    tables = min(tables, room // 4)
    room -= tables
    http = max(1, min(config.http_max_connections, room // 4))
    room -= http
    # The limit on forwarded connections follows maxclients, of which it is a quarter.
    maxclients = min(config.maxclients, room * 4 // 5) if forwarded else room
    lowered = replace(config, maxclients=max(1, maxclients), http_max_connections=http)
    if tables:
        lowered = replace(lowered, max_open_tables=tables)
    event(
        _logger,
        logging.WARNING,
        "too few file descriptors",
        limit=soft,
        maxclients=lowered.maxclients,
        http_max_connections=http,
        max_open_tables=lowered.max_open_tables,
    )
    return lowered


def _descriptors_for_store(config: ServerConfig) -> int:
    """Return how many open files no client may take (rule one-descriptor-budget)."""
    tables = config.max_open_tables if _may_have_tables(config) else 0
    return min(_SPARE_FILES, max_descriptors() // 4) + tables + _forwarded_max(config)


def _forwarded_max(config: ServerConfig) -> int:
    """Return how many connections the server may open to forward requests; 0 outside a cluster."""
    is_node = config.cluster or os.path.exists(os.path.join(config.dir, MEMBER))
    has_requests = config.http_port != OFF or config.grpc_port != OFF
    return forwarded_max(config.maxclients) if is_node and has_requests else 0


def _may_have_tables(config: ServerConfig) -> bool:
    """Whether the store has, or will have, the lsm engine, which keeps table files open."""
    if config.engine == AUTO:
        return os.path.isdir(os.path.join(config.dir, TABLES))
    return config.engine == LSM

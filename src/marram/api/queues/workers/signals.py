"""The handlers for SIGTERM and Ctrl-C, which all workers of a process share.

The first worker that runs on the main thread installs them, and the last one restores the former
handlers. Meanwhile a signal reaches every worker that has asked for signals, on whichever thread.

An AsyncWorker may run inside a web server, whose handlers it has replaced. So once the workers have
ended, that server gets the signal too.

Not here: what a worker does at a signal (plan.py).
Threading: any thread. Each use of the listeners is one operation of a dict.
"""

from __future__ import annotations

import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Final

from marram.foundation.env.current import system
from marram.foundation.env.forks import handle_signal, in_child

# For each listener, this says whether its worker runs on the main thread.
_listeners: Final[dict[Callable[[bool], None], bool]] = {}
# For each signal that is handled here, this restores its former handler.
_restores: Final[dict[int, Callable[[], object]]] = {}
_received: Final[dict[int, None]] = {}


@contextmanager
def listening(on_signal: Callable[[bool], None], *, tells_host: bool) -> Iterator[None]:
    """Call on_signal(is_main) at each signal during the block.

    is_main: whether the block runs on the main thread, so that on_signal() may raise into it.
    tells_host: at the end of the last block, pass the signals on to the program's own handlers.
    """
    is_main = threading.current_thread() is threading.main_thread()
    try:
        _listeners[on_signal] = is_main
        if is_main and not _restores:
            _install()
        yield
    finally:
        _listeners.pop(on_signal, None)
        if is_main and not any(_listeners.copy().values()):
            while _restores:
                _restores.popitem()[1]()
            if tells_host:
                _tell_host()


def _install() -> None:
    _received.clear()
    for number in system.STOP_SIGNALS:
        # None means a handler installed by C code, which could not be restored.
        if signal.getsignal(number) is not None:
            _restores[number] = handle_signal(number, partial(_notify, number))


def _notify(number: int) -> None:
    _received[number] = None
    # The main thread's listeners come last, because one of them may raise.
    for on_signal, is_main in sorted(_listeners.copy().items(), key=lambda each: each[1]):
        on_signal(is_main)


def _tell_host() -> None:
    while _received:
        handler = signal.getsignal(number := _received.popitem()[0])
        # Python's own handlers would only turn an orderly stop into a KeyboardInterrupt.
        module = getattr(getattr(handler, "func", handler), "__module__", None)
        if callable(handler) and module not in ("_signal", "asyncio.runners"):
            handler(number, None)


in_child(_listeners.clear)
in_child(_restores.clear)

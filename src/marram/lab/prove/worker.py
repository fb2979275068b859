"""A program that uses marram as a library: it opens a directory, and does what WorkerClients ask.

Its arguments are a port, the directory, and the options of marram.open() as JSON.
Threading: a thread for each connection; all share one handle.
"""

from __future__ import annotations

import json
import socket
import sys
import threading
import time
import traceback
from contextlib import suppress

import marram
from marram.lab.prove.clients import HandleClient
from marram.lab.prove.history import Step
from marram.lab.prove.relay import HOST


def _serve(connection: socket.socket, db: marram.Handle) -> None:
    client = HandleClient(lambda: db)
    with suppress(OSError), connection, connection.makefile("rb") as lines:
        for line in lines:
            steps = [Step(*step) for step in json.loads(line)]
            try:
                result = client.run(steps)
            except Exception:  # a result without steps makes the WorkerClient raise
                result = "unknown", [], traceback.format_exc()
            connection.sendall(json.dumps(result).encode() + b"\n")


def _main(port: str, directory: str, options: str) -> None:
    while True:
        # Retry while the process that owns the store is paused, or very slow.
        with suppress(marram.Locked):
            db = marram.open(directory, **json.loads(options))
            break
        time.sleep(1)
    listener = socket.create_server((HOST, int(port)))
    while True:
        threading.Thread(target=_serve, args=(listener.accept()[0], db), daemon=True).start()


if __name__ == "__main__":
    _main(*sys.argv[1:])

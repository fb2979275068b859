"""A program that uses marram while servers are upgraded, run by either release: public names alone.

    python worker.py TARGET NAME PEERS DIRECTORY

TARGET: a URL to connect to, or a directory to share. It puts `NAME:1`, `NAME:2`, ... until SIGTERM,
says in DIRECTORY/NAME after each how far it is, and reads how far the PEERS (commas between) are:
never less than they had said before. It also puts keys that would expire within a second, and
renews each a round later. In the end it prints what came of it, as JSON.
"""

from __future__ import annotations

import json
import signal
import sys
import time
from pathlib import Path
from typing import Any

import marram

PAUSE_S = 0.002
TRIES_S = 30.0


def main(target: str, name: str, peers: str, directory: str) -> None:
    db: Any = marram.connect(target) if "://" in target else marram.open(target, shared=True)
    stopping: list[int] = []
    signal.signal(signal.SIGTERM, lambda number, _: stopping.append(number))
    files = {peer: Path(directory, peer) for peer in peers.split(",")}
    own = Path(directory, name)
    found: dict[str, Any] = {"in_doubt": [], "errors": [], "stale": [], "longest_s": 0.0}
    renewed: list[str] = []
    number, answered_s = 0, time.monotonic()
    while not stopping:
        number += 1
        try:
            db.put(f"{name}:{number}".encode(), b"%d" % number)
            db.put(f"{name}:last".encode(), b"%d" % number)
            own.write_text(f"{number:09}")
            db.put(f"{name}:brief:{number}".encode(), b"renewed", ttl=1)
            if db.expire((key := f"{name}:brief:{number - 1}").encode(), 3600):
                renewed.append(key)
            for peer, file in files.items():
                said = int(file.read_text() or 0) if file.exists() else 0
                read = int(db.get(f"{peer}:last".encode()) or 0)
                if read < said:
                    found["stale"].append(f"{peer} had put {said}, {name} read {read}")
        except marram.OutcomeUnknown as error:
            found["in_doubt"].append([number, str(error)])
        except Exception as error:
            found["errors"].append([number, f"{type(error).__name__}: {error}"])
            if time.monotonic() - answered_s > TRIES_S:
                break
            time.sleep(0.05)
        else:
            found["longest_s"] = max(found["longest_s"], time.monotonic() - answered_s)
            answered_s = time.monotonic()
            time.sleep(PAUSE_S)
    db.close()
    print(json.dumps({"written": number, "renewed": renewed, **found}))


main(*sys.argv[1:])

"""redis-py on a directory beside redis-server on a Unix socket, with equal durability.

    python -m benchmarks.redis_directory

One client, 100-byte values, short rounds in turns. Each figure is the median of the rounds' ratios
of marram's rate to redis-server's, with the quartiles. Both sides spend most of a call in redis-py.
"""

from __future__ import annotations

import argparse
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import median, quantiles

from redis import Redis

import marram

VALUE = b"v" * 100
DURABILITIES = {"sync": "always", "interval": "everysec"}


def pipeline(client: Redis, n: int) -> object:
    """Send 100 SETs at once."""
    commands = client.pipeline(transaction=False)
    for each in range(100):
        commands.set(f"key:{n}:{each}", VALUE)
    return commands.execute()


CASES: dict[str, tuple[Callable[[Redis, int], object], int]] = {  # the call, and how many a round
    "SET": (lambda client, n: client.set(f"key:{n}", VALUE), 50),
    "GET": (lambda client, n: client.get(f"key:{n % 50}"), 100),
    "100 SETs in a pipeline": (pipeline, 4),
}


@contextmanager
def redis_server(folder: str, appendfsync: str) -> Iterator[Redis]:
    """Run redis-server in a folder, and yield a client."""
    path = f"{folder}/redis.sock"
    command = ["redis-server", "--port", "0", "--unixsocket", path, "--save", ""]
    command += ["--appendonly", "yes", "--appendfsync", appendfsync]
    with subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL) as server:
        try:
            while not Path(path).exists() and server.poll() is None:
                time.sleep(0.01)
            with Redis(unix_socket_path=path) as client:
                yield client
        finally:
            server.kill()


def rate(client: Redis, call: Callable[[Redis, int], object], calls: int) -> float:
    """Return the calls a second."""
    began = time.perf_counter()
    for n in range(calls):
        call(client, n)
    return calls / (time.perf_counter() - began)


def main() -> None:
    """Print a line for each durability and case."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=101)
    rounds = parser.parse_args().rounds
    for durability, appendfsync in DURABILITIES.items():
        with (
            tempfile.TemporaryDirectory() as folder,
            redis_server(folder, appendfsync) as theirs,
            marram.redis(f"{folder}/data", store={"durability": durability}) as ours,
        ):
            ours.ping()
            for name, case in CASES.items():
                pairs = [(rate(ours, *case), rate(theirs, *case)) for _ in range(rounds)]
                own, other = (median(side) for side in zip(*pairs, strict=True))
                low, middle, high = quantiles(a / b for a, b in pairs)
                rates = f"{own:7.0f}/s, redis-server {other:7.0f}/s"
                print(f"{durability:9}{name:23}{rates}: {middle:.2f} ({low:.2f}-{high:.2f})")


if __name__ == "__main__":
    main()

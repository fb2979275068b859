"""What backups to a bucket cost, and how long a restore takes; against SeaweedFS on loopback.

    python -m benchmarks.bucket set [--turns 9] [--pipeline 1]
    python -m benchmarks.bucket large [--megabytes 1000] [--engine lsm]
    python -m benchmarks.bucket day [--segments 86400]

set: a server's processor time for a SET of 100 bytes by redis-benchmark, with an upload each second
and without. The two servers take turns, and each turn includes its last upload.
large: `marram restore` of a store with random values of 1,000 bytes.
day: `marram restore` of a day of one-second segments with ten writes each, as a server leaves them:
joined, except for the last few minutes. They are made on a simulated clock, and then uploaded.

Times are processor times; SeaweedFS's own is not counted. Linux only.
"""

from __future__ import annotations

import argparse
import os
import resource
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, closing
from pathlib import Path
from statistics import median

import marram
from benchmarks.kit.seaweed import HOST, seaweed
from marram.foundation.coding.batch import Batch, put
from marram.foundation.env import posix_env
from marram.foundation.options import Options
from marram.lab.bench.machine import hardware, marram_version
from marram.lab.bench.programs import Marram, Running
from marram.storage.bucket.archive import BLOCK, Archive, Copy, block_name, segment_name
from marram.storage.bucket.copies import Contents, write_contents
from marram.storage.bucket.segment import End, Segment, pack
from marram.storage.store.history import Mark
from marram.storage.store.opening import open_store

URL = "s3://bucket/measured"


def processor_s(pid: int) -> tuple[float, float]:
    """The processor time of a process's main thread, and of all its other threads."""
    main_s = int(Path(f"/proc/{pid}/schedstat").read_text().split()[0]) / 1e9
    return main_s, time.clock_gettime(~pid << 3 | 2) - main_s  # as by clock_getcpuclockid()


def set_us(server: Running, requests: int, pipeline: int) -> tuple[float, float]:
    """One turn: processor_s() for a SET, in microseconds."""
    before = processor_s(server.pid)
    load = ["-t", "set", "-d", "100", "-r", "100000", "-n", str(requests), "-P", str(pipeline)]
    command = ["redis-benchmark", "-h", HOST, "-p", str(server.port), "-q", *load]
    subprocess.run(command, check=True, capture_output=True)
    time.sleep(1.2)
    main_s, others_s = processor_s(server.pid)
    return (main_s - before[0]) / requests * 1e6, (others_s - before[1]) / requests * 1e6


def measure_set(scratch: Path, turns: int, pipeline: int) -> None:
    requests = 100_000 if pipeline == 1 else 500_000
    with ExitStack() as stack:
        servers = []
        for name, options in ("without", ()), ("with", ("--backup-to", URL)):
            (scratch / name).mkdir()
            running = Marram(options=options).running(str(scratch / name), "sync")
            servers.append(stack.enter_context(running))
        pairs = [[set_us(each, requests, pipeline) for each in servers] for _ in range(turns + 1)]
    del pairs[0]  # it fills the map
    for at, name in enumerate(("without", "with")):
        main_us, others_us = (median(pair[at][part] for pair in pairs) for part in (0, 1))
        print(f"{name}: {main_us:.2f} us in the main thread, {others_us:.2f} us in the others")
    ratios = sorted(sum(pair[1]) / sum(pair[0]) - 1 for pair in pairs)
    print(f"more, turn by turn: {median(ratios):+.1%} ({ratios[0]:+.1%} to {ratios[-1]:+.1%})")


def measure_restore(scratch: Path) -> None:
    def children_s() -> float:
        return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])

    target = str(scratch / "restored")
    for name, words in ("restore", ["restore", URL]), ("first open", ["get", "0" * 16]):
        before_s, began_s = children_s(), time.monotonic()
        command = [sys.executable, "-m", "marram", *words, "--dir", target]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
        took_s = time.monotonic() - began_s
        print(f"{name}: {children_s() - before_s:.1f} s of processor time, {took_s:.1f} s in all")


def upload_large(scratch: Path, megabytes: int, engine: str) -> None:
    with marram.open(scratch / "data", engine=engine, durability="none") as db:
        for first in range(0, megabytes * 1000, 1000):
            db.put_many({b"%016d" % n: os.urandom(1000) for n in range(first, first + 1000)})
        db.checkpoint()
        before_s = time.process_time()
        db.backup(URL)
        print(f"backup: {time.process_time() - before_s:.1f} s of processor time")


def upload_day(scratch: Path, count: int) -> None:
    env = posix_env()
    archive, block, start = Archive.open(env, URL), list[memoryview](), Mark(0, 0, 0)
    options = Options(durability="none", checkpoint_log_bytes=0)
    with closing(open_store(str(scratch / "data"), env, options)) as store:
        began_ms = env.wall_ms() - count * 1000
        write_contents(archive.bucket, Copy(1, 0, began_ms), Contents.empty(store))
        tail = store.history.tail(0)
        for number in range(1, count + 1):
            for _ in range(10):
                change = put(0, b"%016d" % (store.last % 100_000), os.urandom(50).hex().encode())
                store.wait(store.write(Batch(None, [change])))
            time_ms, mark = began_ms + number * 1000, store.history.newest()
            read = enumerate(tail.read(1 << 20), -10)
            frames = [frame._replace(time_ms=time_ms + 100 * at) for at, frame in read]
            end = End(store.store_id, number, 1, mark, 1, time_ms, time_ms, 0, bytes(8))
            body, start = pack(Segment(start, frames, end)), mark
            if number > (count - 1) // BLOCK * BLOCK:
                archive.bucket.create(segment_name(number), body)
                continue
            block.append(body)
            if number % BLOCK == 0:
                archive.bucket.create(block_name(number), b"".join(block), compress=True)
                block = []
        tail.close()


def main() -> None:
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("what", choices=("set", "large", "day"))
    parser.add_argument("--turns", type=int, default=9)
    parser.add_argument("--pipeline", type=int, default=1)
    parser.add_argument("--megabytes", type=int, default=1000)
    parser.add_argument("--engine", default="lsm")
    parser.add_argument("--segments", type=int, default=86_400)
    given = parser.parse_args()
    print(f"{marram_version()}; {hardware(tempfile.gettempdir())}")
    with tempfile.TemporaryDirectory() as folder, seaweed(scratch := Path(folder)):
        if given.what == "set":
            measure_set(scratch, given.turns, given.pipeline)
            return
        if given.what == "large":
            upload_large(scratch, given.megabytes, given.engine)
        else:
            upload_day(scratch, given.segments)
        measure_restore(scratch)


if __name__ == "__main__":
    main()

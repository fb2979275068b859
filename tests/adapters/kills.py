"""Programs that use Redis, with a worker and later the server killed: what is lost?

    python tests/adapters/kills.py rq celery docket

runs each on a directory, and on redis-server with `appendfsync always`. test_redis_programs.py runs
these three on a directory. The others in PROGRAMS need their libraries installed.

Job KILLS_WORKER kills its worker's process group when it first runs, and job KILLS_SERVER the
server. A worker that has ended is started again, as by a supervisor, and so is redis-server.
A counter has no jobs: its worker asks for numbers until there are JOBS of them. If a count is lost,
it gets too many.
"""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from datetime import timedelta
from pathlib import Path
from typing import Any

import redis

import marram

JOBS, KILLS_WORKER, KILLS_SERVER = 40, 10, 25
BEAT = -1  # the job that Celery's beat sends
PATIENCE_S = 100  # without progress; a job that is not done by then counts as lost
LIMIT = f"{JOBS}/day"


def job(number: int) -> None:
    if number == KILLS_WORKER and is_first_time("worker.killed"):
        os.killpg(0, signal.SIGKILL)
    if number == KILLS_SERVER and is_first_time("server.killed"):
        os.kill(int(Path("server.pid").read_text()), signal.SIGKILL)
    with open("done", "a") as done:
        print(number, file=done)


def is_first_time(name: str) -> bool:
    with suppress(FileExistsError):
        Path(name).touch(exist_ok=False)
        return True
    return False


async def async_job(*args: Any, number: int) -> None:
    job(number)


# -- job queues: each enqueues the jobs, or is the worker ------------------------------------------


def rq(enqueues: bool) -> None:
    from rq import Queue, cli

    if enqueues:
        queue = Queue(connection=redis.from_url(os.environ["REDIS_URL"]))
        for number in range(JOBS):
            queue.enqueue(job, number)
    else:
        cli.main(["worker", "--with-scheduler"])  # it reads RQ_REDIS_URL


def celery(enqueues: bool) -> None:
    from celery import Celery

    app = Celery()  # it reads CELERY_BROKER_URL and CELERY_RESULT_BACKEND
    app.conf.update(
        task_acks_late=True,
        worker_prefetch_multiplier=1,  # a worker that is killed while it prefetches loses that job
        broker_transport_options={
            "visibility_timeout": 1,
            "unacked_mutex_expire": 1,
            # By default a worker looks for abandoned jobs when it connects, and then every 100 s.
            "unacked_restore_interval": 1,
            "unacked_restore_throttle": 1,
        },
        beat_schedule={"beat": {"task": "job", "schedule": 1, "args": [BEAT]}},
    )
    task = app.task(name="job")(job)
    if enqueues:
        for number in range(JOBS):
            task.delay(number)
    else:
        app.worker_main(["worker", "--beat", "--concurrency=1", "--without-mingle"])


def docket(enqueues: bool) -> None:
    from docket import Docket, Worker

    async def run() -> None:
        async with Docket(url=os.environ["DOCKET_URL"]) as queue:
            queue.register(async_job)
            if enqueues:
                for number in range(JOBS):
                    await queue.add(async_job)(number=number)
            else:
                async with Worker(queue, redelivery_timeout=timedelta(seconds=2)) as worker:
                    await worker.run_forever()

    asyncio.run(run())


def arq(enqueues: bool) -> None:
    from arq import Worker, create_pool
    from arq.connections import RedisSettings

    settings = RedisSettings.from_dsn(os.environ["REDIS_URL"])

    async def enqueue() -> None:
        pool = await create_pool(settings)
        for number in range(JOBS):
            await pool.enqueue_job("async_job", number=number)

    if enqueues:
        asyncio.run(enqueue())
    else:
        Worker([async_job], redis_settings=settings, job_timeout=2).run()


def huey(enqueues: bool) -> None:
    from huey import RedisHuey

    app = RedisHuey(url=os.environ["REDIS_URL"])
    task = app.task()(job)
    if enqueues:
        for number in range(JOBS):
            task(number)
    else:
        app.create_consumer().run()


def dramatiq(enqueues: bool) -> None:
    from dramatiq import Worker, actor
    from dramatiq.brokers.redis import RedisBroker

    url = os.environ["REDIS_URL"]
    broker = RedisBroker(url=url, heartbeat_timeout=2000, maintenance_chance=1_000_000)
    task = actor(job, broker=broker)
    if enqueues:
        for number in range(JOBS):
            task.send(number)
    else:
        Worker(broker, worker_threads=2).start()
        signal.pause()


# -- counters: each returns a function that says whether there is a number left --------------------


def django_redis() -> Callable[[], bool]:
    from django.conf import settings
    from django.core.cache import cache

    backend = {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": os.environ["REDIS_URL"]}
    settings.configure(CACHES={"default": backend})
    cache.add("count", 0, timeout=None)
    return lambda: cache.incr("count") <= JOBS


def flask_limiter() -> Callable[[], bool]:
    from flask import Flask
    from flask_limiter import Limiter

    app, url = Flask("app"), os.environ["RATELIMIT_STORAGE_URL"]
    limiter = Limiter(lambda: "all", app=app, storage_uri=url)
    app.get("/")(limiter.limit(LIMIT)(lambda: "ok"))
    return lambda: is_admitted(app.test_client().get("/"))


def slowapi() -> Callable[[], bool]:
    from fastapi import FastAPI
    from fastapi.testclient import TestClient
    from slowapi import Limiter
    from slowapi.middleware import SlowAPIMiddleware

    app = FastAPI()
    app.state.limiter = Limiter(lambda: "all", [LIMIT])  # it reads RATELIMIT_STORAGE_URL
    app.add_middleware(SlowAPIMiddleware)
    app.get("/")(lambda: "ok")
    return lambda: is_admitted(TestClient(app).get("/"))


def fastapi_limiter() -> Callable[[], bool]:
    from fastapi import Depends, FastAPI
    from fastapi.testclient import TestClient
    from fastapi_limiter.depends import RateLimiter
    from pyrate_limiter import Duration, Limiter, Rate, RedisBucket

    client = redis.from_url(os.environ["REDIS_URL"])
    limiter = Limiter(RedisBucket.init([Rate(JOBS, Duration.DAY)], client, "bucket"))
    app = FastAPI()
    app.get("/", dependencies=[Depends(RateLimiter(limiter=limiter))])(lambda: "ok")
    return lambda: is_admitted(TestClient(app).get("/"))


def is_admitted(response: Any) -> bool:
    assert response.status_code in (200, 429)
    return response.status_code == 200


def count(take: Callable[[], bool]) -> None:
    while take():
        job(len(Path("done").read_text().split()))
    Path("finished").touch()


QUEUES = {each.__name__: each for each in (rq, celery, docket, arq, huey, dramatiq)}
COUNTERS = {each.__name__: each for each in (django_redis, flask_limiter, slowapi, fastapi_limiter)}
PROGRAMS = [*QUEUES, *COUNTERS]
AT_MOST_ONCE = ("rq", "huey")  # they don't repeat a job whose worker was killed


# -- the trial -------------------------------------------------------------------------------------


class Supervised:
    """A process group that is started again when its leader has ended."""

    def __init__(self, command: list[str], folder: Path) -> None:
        self._command, self._folder = command, folder
        self._process: subprocess.Popen[bytes] | None = None

    def check(self) -> None:
        if self._process is None or self._process.poll() is not None:
            self.close()
            with (self._folder / "log").open("a") as log:
                self._process = subprocess.Popen(
                    self._command, cwd=self._folder, stdout=log, stderr=log, process_group=0
                )

    def close(self) -> None:
        if self._process is not None:
            with suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()


@contextmanager
def on_directory(folder: Path) -> Iterator[tuple[list[str], Callable[[], None]]]:
    """Yield the words that give a command its Redis, and what to call while waiting."""
    data = folder / "data"
    with redis.from_url(marram.redis_url(data), socket_timeout=None) as client:
        (folder / "server.pid").write_text(str(client.info("server")["process_id"]))
    run = [sys.executable, "-m", "marram", "run", str(data), "--"]
    yield [*run, "env", f"DOCKET_URL=marram://{data}"], lambda: None


@contextmanager
def on_redis_server(folder: Path) -> Iterator[tuple[list[str], Callable[[], None]]]:
    path = folder / "redis.sock"
    options = f"--port 0 --unixsocket {path} --pidfile server.pid --appendonly yes"
    command = ["redis-server", *options.split(), "--appendfsync", "always"]
    urls = [f"{name}_URL=unix://{path}" for name in ("REDIS", "RQ_REDIS", "DOCKET")]
    urls += [f"CELERY_{name}=redis+socket://{path}" for name in ("BROKER_URL", "RESULT_BACKEND")]
    with closing(Supervised(command, folder)) as server:
        while not path.exists():
            server.check()
            time.sleep(0.01)
        yield ["env", *urls, f"RATELIMIT_STORAGE_URL=redis+unix://{path}"], server.check


def trial(name: str, folder: Path, server: Any = on_directory) -> set[int]:
    """Run a program in an empty folder; return the jobs, or counts, that were lost."""
    done_file = folder / "done"
    done_file.touch()
    jobs = {*range(JOBS), *([BEAT] if name == "celery" else [])}
    awaited = jobs - {KILLS_WORKER} if name in AT_MOST_ONCE else jobs
    with server(folder) as (prefix, check_server):
        command = [*prefix, sys.executable, str(Path(__file__).resolve())]
        if name in QUEUES:
            subprocess.run([*command, "--enqueue", name], cwd=folder, check=True)
        with closing(Supervised([*command, "--work", name], folder)) as worker:
            done: set[int] = set()
            progressed = time.monotonic()
            while not (done >= awaited or (folder / "finished").exists()):
                check_server()
                worker.check()
                time.sleep(0.02)
                before, done = done, set(map(int, done_file.read_text().split()))
                if done != before:
                    progressed = time.monotonic()
                elif time.monotonic() - progressed > PATIENCE_S:
                    break
    assert (folder / "worker.killed").exists(), (folder / "log").read_text()
    assert (folder / "server.killed").exists(), (folder / "log").read_text()
    done = set(map(int, done_file.read_text().split()))
    if name in COUNTERS:  # the killed worker has used one number up
        assert (folder / "finished").exists(), (folder / "log").read_text()
        return done - set(range(JOBS - 1))
    return jobs - done


def main(arguments: list[str]) -> None:
    match arguments:
        case ["--work", name] if name in COUNTERS:
            count(COUNTERS[name]())
        case ["--work" | "--enqueue" as role, name]:
            QUEUES[name](role == "--enqueue")
        case _:
            for name in arguments or PROGRAMS:
                for server in (on_directory, on_redis_server):
                    with tempfile.TemporaryDirectory() as folder:
                        lost = sorted(trial(name, Path(folder), server))
                    print(f"{name:16} {server.__name__:16} lost: {lost}", flush=True)


if __name__ == "__main__":
    import kills  # rq cannot run a function of __main__

    kills.main(sys.argv[1:])

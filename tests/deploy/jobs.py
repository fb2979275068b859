"""An application of Celery and of rq, with the settings that docs/cluster-clients.md names.

    python -m tests.deploy.jobs celery|rq work|send

SERVERS has one address, or those of all nodes for Sentinel. Each job's number is appended to a file
in FOLDER: to `accepted-QUEUE` once the library has taken the job, and to `done` by the worker. The
queue `stored` has no worker.
"""

import logging
import os
import sys
import time
from pathlib import Path

import rq
from celery import Celery
from redis import Redis, Sentinel
from redis.backoff import ConstantBackoff
from redis.exceptions import ClusterDownError, MovedError, ReadOnlyError
from redis.retry import Retry
from redis.sentinel import SentinelManagedConnection

from tests.network.servers import PASSWORD, RESP_PORT

FOLDER, SERVERS = Path(os.environ["FOLDER"]), os.environ["SERVERS"].split()


class AsksAgain(SentinelManagedConnection):
    def send_packed_command(self, *args, **kwargs):
        self.connect()
        super().send_packed_command(*args, **kwargs)


app = Celery("jobs")
app.conf.broker_channel_error_retry = True
retries = {
    "retry": Retry(ConstantBackoff(0.2), 50),
    "retry_on_error": [MovedError, ClusterDownError, ReadOnlyError],
}
login = {"password": PASSWORD}
if len(SERVERS) == 1:
    app.conf.broker_url = f"redis://:{PASSWORD}@{SERVERS[0]}:{RESP_PORT}/1"
    connection = Redis(SERVERS[0], RESP_PORT, db=1, **login, **retries)
else:
    app.conf.broker_url = [f"sentinel://:{PASSWORD}@{each}:{RESP_PORT}/1" for each in SERVERS]
    app.conf.broker_transport_options = {"master_name": "mymaster", "sentinel_kwargs": login}
    sentinel = Sentinel([(each, RESP_PORT) for each in SERVERS], sentinel_kwargs=login)
    connection = sentinel.master_for(
        "mymaster", connection_class=AsksAgain, db=1, **login, **retries
    )


def record(name: str, number: int) -> None:
    with (FOLDER / name).open("a") as file:
        print(number, file=file)


task = app.task(record, name="record")


def enqueue(library: str, queue: str, number: int) -> None:
    if library == "celery":
        task.apply_async(("done", number), queue=queue, task_id=f"{queue}-{number}")
    else:
        jobs = rq.Queue(queue, connection)
        jobs.enqueue("tests.deploy.jobs.record", "done", number, job_id=f"{queue}-{number}")


def send(library: str) -> None:
    for number in range(20_000):
        for queue in "stored", "worked":
            try:
                enqueue(library, queue, number)
            except Exception as error:
                logging.warning("job %d was not accepted: %r", number, error)
            else:
                record(f"accepted-{queue}", number)
        time.sleep(0.1 if library == "celery" else 0.5)  # rq forks for each job


def work(library: str) -> None:
    if library == "celery":
        app.worker_main(["worker", "--queues", "worked", "--concurrency", "1"])
    else:
        rq.utils.import_attribute("tests.deploy.jobs.record")  # once, and not in each job's fork
        rq.Worker(["worked"], connection=connection).work(logging_level="WARNING")


if __name__ == "__main__":
    {"send": send, "work": work}[sys.argv[2]](sys.argv[1])

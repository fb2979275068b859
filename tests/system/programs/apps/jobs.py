"""An application of Celery and of rq.

    python -m tests.system.programs.apps.jobs celery|rq work|send

With SETTINGS=advised it has the settings that docs/cluster-clients.md names.
"""

import os
import sys

import rq
from celery import Celery
from redis import Redis, Sentinel
from redis.backoff import ConstantBackoff
from redis.exceptions import ClusterDownError, MovedError, ReadOnlyError
from redis.retry import Retry
from redis.sentinel import SentinelManagedConnection

from tests.system.programs.apps.calls import DB, PASSWORD, SERVERS, answer

RECORD = "tests.system.programs.apps.jobs.record"


class AsksAgain(SentinelManagedConnection):
    def send_packed_command(self, *args, **kwargs):
        self.connect()
        super().send_packed_command(*args, **kwargs)


app = Celery("jobs")
retries, by_sentinel = {}, {}
if os.environ["SETTINGS"] == "advised":
    app.conf.broker_channel_error_retry = True
    retries = {
        "retry": Retry(ConstantBackoff(0.2), 50),
        "retry_on_error": [MovedError, ClusterDownError, ReadOnlyError],
    }
    by_sentinel = {"connection_class": AsksAgain}

login = {"password": PASSWORD}
addresses = [(host, int(port)) for host, port in (each.split(":") for each in SERVERS)]
if len(SERVERS) == 1:
    app.conf.broker_url = f"redis://:{PASSWORD}@{SERVERS[0]}/{DB}"
    connection = Redis(*addresses[0], db=DB, **login, **retries)
else:
    app.conf.broker_url = [f"sentinel://:{PASSWORD}@{each}/{DB}" for each in SERVERS]
    app.conf.broker_transport_options = {"master_name": "mymaster", "sentinel_kwargs": login}
    sentinel = Sentinel(addresses, sentinel_kwargs=login)
    connection = sentinel.master_for("mymaster", db=DB, **login, **retries, **by_sentinel)


def record(number):
    # Celery sends sys.stdout to its log.
    os.write(1, b"done %d\n" % number)


task = app.task(record, name="record")


def send_to_celery(queue, number):
    task.apply_async((number,), queue=queue, task_id=str(number))


def send_to_rq(queue, number):
    rq.Queue(queue, connection).enqueue(RECORD, number, job_id=f"{queue}-{number}")


def main(library, role):
    if role == "send":
        answer(send_to_celery if library == "celery" else send_to_rq)
    elif library == "celery":
        app.worker_main(["worker", "--queues", "worked", "--concurrency", "1"])
    else:
        # Import the job's module once, and not in each job's fork.
        rq.utils.import_attribute(RECORD)
        rq.Worker(["worked"], connection=connection).work(logging_level="WARNING")


if __name__ == "__main__":
    main(*sys.argv[1:])

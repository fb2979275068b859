"""The programs that are run: how each is started, and where it keeps its numbers in the store.

Each program has only the settings that it needs to connect, unless its name says otherwise. Its
source is in apps/, and `make test-programs` installs its libraries.

Not here: what a sender and a worker must do (running.py).
"""

from __future__ import annotations

import json
import sys
from collections.abc import Callable
from contextlib import closing
from http.client import HTTPConnection
from typing import NamedTuple

from tests.ports import free_ports
from tests.system.programs.running import ROOT

APPS = "tests/system/programs/apps"
INSTALLED = ROOT / ".venv"


class Program(NamedTuple):
    """stored: returns the `stored` numbers, given a client of the leader and the Running.

    is_open_only: the program sends no password to sentinels, so it needs a cluster without one.
    """

    name: str
    stored: Callable
    sender: tuple[str, ...]
    worker: tuple[str, ...] = ()
    has_jobs: bool = False
    is_open_only: bool = False
    interval_s: float = 0.1
    variables: Callable[[], dict[str, str]] = dict


def _in_celery(client, running):
    return [json.loads(each)["headers"]["id"] for each in client.lrange("stored", 0, -1)]


def _in_rq(client, running):
    ids = client.lrange("rq:queue:stored", 0, -1)
    return [each.removeprefix("stored-") for each in ids if client.exists(f"rq:job:{each}")]


def _in_bullmq(client, running):
    ids = client.lrange("bull:stored:wait", 0, -1)
    return [client.hget(f"bull:stored:{each}", "data") for each in ids]


def _in_sidekiq(client, running):
    return [json.loads(each)["args"][0] for each in client.lrange("queue:stored", 0, -1)]


def _in_sessions(client, running):
    sessions = client.mget(client.keys("*visitor*"))
    return [each.removeprefix("number|i:").removesuffix(";") for each in sessions]


def _in_seaweedfs(client, running):
    """The filer lists the files, and reads each entry from the store."""
    filer = HTTPConnection(running.host.address, int(running.variables["FILER_PORT"]), timeout=120)
    with closing(filer):
        filer.request("GET", "/files/?limit=100000", headers={"Accept": "application/json"})
        entries = json.load(filer.getresponse())["Entries"]
    return [each["FullPath"].removeprefix("/files/") for each in entries if each["FileSize"]]


def _in_list(client, running):
    return client.lrange("numbers", 0, -1)


def _seaweedfs_variables():
    # SeaweedFS names its sockets in /tmp after its ports, so these must differ on each host.
    ports = zip(("MASTER_PORT", "VOLUME_PORT", "FILER_PORT"), map(str, free_ports(3)), strict=True)
    return {"WEED": str(INSTALLED / "seaweedfs/bin/weed"), **dict(ports)}


def _python(module, *arguments):
    return sys.executable, "-m", f"tests.system.programs.apps.{module}", *arguments


def _jobs(name, library, settings):
    return Program(
        name,
        {"celery": _in_celery, "rq": _in_rq}[library],
        _python("jobs", library, "send"),
        _python("jobs", library, "work"),
        has_jobs=True,
        # rq forks for each job.
        interval_s=0.2 if library == "celery" else 0.5,
        variables=lambda: {"SETTINGS": settings},
    )


CELERY = _jobs("Celery", "celery", "default")
RQ = _jobs("rq", "rq", "default")
CELERY_AS_ADVISED = _jobs("Celery with the manual's setting", "celery", "advised")
RQ_AS_ADVISED = _jobs("rq with the manual's settings", "rq", "advised")
BULLMQ = Program(
    "BullMQ",
    _in_bullmq,
    ("node", f"{APPS}/bullmq.js", "send"),
    ("node", f"{APPS}/bullmq.js", "work"),
    has_jobs=True,
    interval_s=0.2,
    variables=lambda: {"NODE_PATH": str(INSTALLED / "bullmq/node_modules")},
)
SIDEKIQ = Program(
    "Sidekiq",
    _in_sidekiq,
    ("ruby", f"{APPS}/sidekiq_jobs.rb"),
    ("sidekiq", "--queue", "worked", "--require", f"./{APPS}/sidekiq_jobs.rb"),
    has_jobs=True,
    interval_s=0.2,
)
PHPREDIS = Program("PHP's sessions, phpredis", _in_sessions, ("php", f"{APPS}/sessions.php"))
PREDIS = Program("PHP's sessions, Predis", _in_sessions, (*PHPREDIS.sender, "predis"))
SEAWEEDFS = Program(
    "SeaweedFS",
    _in_seaweedfs,
    _python("seaweedfs", "send"),
    _python("seaweedfs", "work"),
    is_open_only=True,
    interval_s=0.2,
    variables=_seaweedfs_variables,
)
_GO = str(INSTALLED / "bin/go-clients")
GO_REDIS = Program("go-redis", _in_list, (_GO, "go-redis"), is_open_only=True)
REDIGO = Program("redigo", _in_list, (_GO, "redigo"))

_ALL = (
    *(CELERY, CELERY_AS_ADVISED, RQ, RQ_AS_ADVISED, BULLMQ, SIDEKIQ),
    *(PHPREDIS, PREDIS, SEAWEEDFS, GO_REDIS, REDIGO),
)


def ways(*, has_password):
    """Pairs of a program and its way. Each pair runs once: with a password, wherever that works."""
    if not has_password:
        return [(program, "sentinel") for program in _ALL if program.is_open_only]
    # The session handler of phpredis has no support for Sentinel. Predis reads from a replica, and
    # refuses the leader's address, at which the sentinels list the followers.
    by_sentinel = [
        each for each in _ALL if not each.is_open_only and each not in (PHPREDIS, PREDIS)
    ]
    return [(each, "proxy") for each in _ALL] + [(each, "sentinel") for each in by_sentinel]

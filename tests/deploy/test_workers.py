"""Celery and rq carry on through handovers and kills, and the store keeps each accepted job."""

import json
import os
import sys

import pytest
from redis import Redis

from tests.deploy.containers import ROOT
from tests.depth import deep
from tests.network.hosts import within
from tests.network.proxy import WITH_HTTP, Proxy, needs_haproxy
from tests.network.servers import PASSWORD, RESP_PORT, Shard

# Celery 5.7 ends with this if a worker holds a job and cannot reconnect at once, also on Redis.
CELERYS_FAULT = "Unrecoverable error: AttributeError(\"'NoneType' object has no attribute 'hostname"


class Application:
    """A worker and a sender of jobs.py."""

    def __init__(self, net, library, hosts):
        self.folder, self.host, self.library = net.folder, net.boot(), library
        self.servers = " ".join(host.address for host in hosts)
        self.worker, self.restarts = self.start("work"), 0
        self.start("send")

    def start(self, role):
        with (self.folder / f"{role}.txt").open("w") as log:
            return self.host.spawn(
                *("unshare", "--pid", "--kill-child"),  # its children end with it
                *(sys.executable, "-m", "tests.deploy.jobs", self.library, role),
                cwd=ROOT,
                env=os.environ | {"FOLDER": str(self.folder), "SERVERS": self.servers},
                stdout=log,
                stderr=log,
            )

    def newest_done(self):
        if self.worker.poll() is not None:
            log = (self.folder / "work.txt").read_text()
            assert CELERYS_FAULT in log, f"the worker has ended: {log[-3000:]}"
            self.worker, self.restarts = self.start("work"), self.restarts + 1
        return max(self.numbers("done"), default=0)

    def numbers(self, name):
        path = self.folder / name
        return set(map(int, path.read_text().split())) if path.exists() else set()

    def next_job_s(self):
        """Wait until a job that is sent from now on has run; return how long that took."""
        in_flight = max(self.numbers("accepted-worked"), default=0) + 1
        what = f"a job that runs; see {self.folder}/work.txt"
        return within(90, lambda: self.newest_done() > in_flight, what)


def unacknowledged_jobs(leader):
    """Celery delivers these again after its visibility timeout."""
    with Redis(leader.host.address, RESP_PORT, 1, PASSWORD) as client:
        ids = [json.loads(each)[0]["headers"]["id"] for each in client.hvals("unacked")]
    return {int(each.removeprefix("worked-")) for each in ids}


def stored_jobs(leader, library):
    with Redis(leader.host.address, RESP_PORT, 1, PASSWORD, decode_responses=True) as client:
        if library == "celery":
            ids = [json.loads(each)["headers"]["id"] for each in client.lrange("stored", 0, -1)]
        else:
            queued = client.lrange("rq:queue:stored", 0, -1)
            ids = [each for each in queued if client.exists(f"rq:job:{each}")]
    return {int(each.removeprefix("stored-")) for each in ids}


@pytest.mark.parametrize("way", ["sentinel", pytest.param("proxy", marks=needs_haproxy)])
@pytest.mark.parametrize("library", ["celery", "rq"])
def test_workers_carry_on_and_no_accepted_job_is_missing(net, library, way, capsys):
    shard = Shard(net, *WITH_HTTP)
    hosts = [Proxy(net, shard.nodes).host] if way == "proxy" else shard.hosts
    application = Application(net, library, hosts)
    application.next_job_s()

    after_handovers, after_kills = [], []
    for _ in range(deep(10)):
        assert shard.by_role()[0].ask("CLUSTER", "HANDOVER", timeout=20) == b"OK"
        after_handovers.append(application.next_job_s())
        leader = shard.by_role()[0]
        leader.kill()
        after_kills.append(application.next_job_s())
        leader.start()

    accepted, sent = application.numbers("accepted-stored"), application.numbers("accepted-worked")
    assert accepted <= stored_jobs(shard.by_role()[0], library)
    application.next_job_s()
    # A worker removes a job from its list first, so the reply with that job may be lost in a kill.
    taken = sent - application.numbers("done")
    waiting = taken & unacknowledged_jobs(shard.by_role()[0])
    figures = (
        f"\n{library} by {way}: all {len(accepted)} accepted jobs are stored; {len(taken)} of "
        f"{len(sent)} others were taken and have not run, of which {len(waiting)} await their "
        "visibility timeout; the longest wait for a job was "
        f"{max(after_handovers):.1f} s after a handover, and {max(after_kills):.1f} s after a kill"
        f"; the worker was restarted {application.restarts} times"
    )
    with capsys.disabled():
        print(figures)


def test_the_application_has_the_settings_of_the_manual():
    page = (ROOT / "docs/cluster-clients.md").read_text()
    section = page.split("# Celery and rq\n")[1].split("\n#")[0]
    settings = {line[4:] for line in section.splitlines() if line.startswith("    ")}
    assert settings and settings <= {*(ROOT / "tests/deploy/jobs.py").read_text().splitlines()}

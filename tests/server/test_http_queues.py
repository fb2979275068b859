"""GET /v1/queues and /metrics/queues: figures, permissions, shards and shared directories."""

from __future__ import annotations

import base64

import pytest
from prometheus_client.parser import text_string_to_metric_families

import marram
from tests.cli.test_queues import fill
from tests.server.serving import serving
from tests.server.test_http import Web
from tests.server.two_shards import name_on, two_shards
from tests.system.e2e.cluster import until

COUNTS = {"ready": 2, "delayed": 1, "taken": 1, "lost": 1, "dead": 1}
ODD = 'a/"b"\\ {é}\n'


def handle(running, database=0):
    return marram.connect("marram://{}:{}/{}".format(*running.address(), database))


def names(answer):
    return [queue["name"] for queue in answer.body["queues"]]


@pytest.fixture(params=["memory", "lsm"])
def web(request, tmp_path):
    options = {"http_port": 0, "durability": "none", "engine": request.param}
    with serving(tmp_path, **options) as running, Web(running) as web:
        yield web


def test_the_figures_and_the_jobs_of_each_state(web):
    with handle(web.running) as db:
        ids = fill(db)
        db.put(b"marram-queues/stray", b"")
        db.put(b"marram-queues/{left}/unique/00", b"by a worker of 0.4")
    (queue,) = web.ask("GET", "/v1/queues").body["queues"]
    assert (queue["jobs"], queue["longest_worker"]) == (COUNTS, "web1:77")
    assert 300 <= queue["oldest_ready_s"] < 400
    assert 200 <= queue["longest_running_s"] < 300
    assert [each["name"] for each in queue["schedules"]] == ["every night"]
    for state in COUNTS:
        jobs = web.ask("GET", f"/v1/queues?name=mails&state={state}").body["jobs"]
        assert [job["id"] for job in jobs] == [ids[state], ids["due"]][: COUNTS[state]]
    schema = web.ask("GET", "/openapi.json").body["components"]["schemas"]["Queues"]["properties"]
    assert list(queue) == schema["queues"]["items"]["required"]
    assert list(jobs[0]) == schema["jobs"]["items"]["required"]
    for query in ("state=dead", "name=mails&state=x", "name=", "name=%FF", "database=x"):
        assert web.ask("GET", f"/v1/queues?{query}").code == "bad_request", query


def test_prometheus_reads_the_gauges_whatever_a_queue_is_called(web):
    with handle(web.running, 3) as db:
        fill(db, ODD)
    assert names(web.ask("GET", "/v1/queues")) == []
    text = web.ask("GET", "/metrics/queues?database=3").raw.decode()
    jobs, wait, run, firing = (each.samples for each in text_string_to_metric_families(text))
    assert {each.labels["state"]: each.value for each in jobs} == COUNTS
    assert (wait[0].labels, wait[0].value >= 300, run[0].value >= 200) == ({"queue": ODD}, 1, 1)
    assert firing[0].labels == {"queue": ODD, "schedule": "every night"}


@pytest.mark.slow
def test_long_queues_are_counted_and_long_lists_are_cut(web):
    with handle(web.running) as db:
        db.queue("a").put_many(range(20_000))
        for number in range(200):
            db.queue(f"q{number}").put(number)
    answer = web.ask("GET", "/v1/queues").body
    assert (len(answer["queues"]), answer["is_complete"]) == (200, False)
    assert answer["queues"][0]["jobs"]["ready"] == 20_000
    assert len(web.ask("GET", "/v1/queues?name=a&state=ready").body["jobs"]) == 100
    assert web.ask("GET", "/metrics/queues").raw.count(b'state="ready"') == 201


def test_a_user_sees_only_the_queues_that_it_may_read(web):
    with handle(web.running) as db, web.running.connect() as client:
        fill(db, "mails")
        fill(db, "salaries")
        client.ask(*b"ACL SETUSER support on >pw %R~marram-queues/{mails}/* +@read".split())
    login = {"Authorization": "Basic " + base64.b64encode(b"support:pw").decode()}
    assert names(web.ask("GET", "/v1/queues?name=mails&state=dead", None, login)) == ["mails"]
    for path in ("/v1/queues", "/v1/queues?name=salaries", "/metrics/queues"):
        assert web.ask("GET", path, None, login).code == "forbidden"


@pytest.mark.slow
def test_each_shard_has_its_own_queues_and_is_reached_by_any_node(tmp_path):
    with two_shards(tmp_path) as (first, second), Web(first) as web, handle(first) as db:
        own, far = name_on(first), name_on(second)
        for name in (own, far):
            fill(db, name)
        paths = [
            f"/v1/shards/{each['id']}/queues"
            for each in web.ask("GET", "/v1/shards").body["shards"]
        ]
        found = [names(web.ask("GET", path)) for path in ("/v1/queues", *paths)]
        assert found == [[own], [own], [far]]
        jobs = web.ask("GET", f"{paths[1]}?name={far}&state=dead").body["jobs"]
        assert [job["state"] for job in jobs] == ["dead"]
        assert web.ask("HEAD", paths[1]).status == 200


@pytest.mark.slow
def test_a_replica_has_the_gauges(tmp_path):
    with serving(tmp_path / "p", frame_port=0) as primary, handle(primary) as db:
        db.queue("mails").put(1)
        upstream = primary.server.addresses["frame"]
        with serving(tmp_path / "r", http_port=0, replica_of=upstream) as other, Web(other) as web:
            line = b'marram_queue_jobs{queue="mails",state="ready"} 1\n'
            until(lambda: line in web.ask("GET", "/metrics/queues").raw, "the job's gauge")

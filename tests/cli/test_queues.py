"""`marram queue`: looking at jobs and changing them, on a directory and on servers."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from contextlib import contextmanager

import pytest

import marram
from marram.cli.queues import command
from marram.foundation.coding.queue_keys import QueueKeys, root_of
from marram.foundation.env import posix_env
from tests.cli.running import Cli
from tests.server.serving import serving
from tests.server.two_shards import name_on, two_shards

ESCAPE = "\x1b[2J\n"


@pytest.fixture
def cli(monkeypatch, capfdbinary):
    return Cli(monkeypatch, capfdbinary)


def fill(db, name="mails"):
    """A job in each state, and one that is stored as delayed but was due 5 minutes ago."""
    queue, keys, ids = db.queue(name, attempts=1, lease=600), QueueKeys(root_of(name)), {}
    now_ms = posix_env().wall_ms()
    for state in ("dead", "lost", "taken"):
        ids[state] = queue.put({"is": state})
        job = queue.take(0)
        lease = keys.lease(job.id.encode(), 1)
        if state == "dead":
            job.retry(reason=f"no route {ESCAPE}")
        elif state == "lost":
            db.delete(lease)
        else:
            db.put(lease, b"0123456789abcdef web1:77 %d" % (now_ms - 200_000), 600)
        if state == "lost":  # so that the next take() does not requeue it
            queue._waited._claims._requeue_at_ns = 2**62
    ids["ready"] = queue.put(ESCAPE)
    ids["delayed"] = queue.put({"is": "delayed"}, delay=3 * 3600)
    ids["due"] = queue.put({"is": "due"})
    db.delete(keys.ready + ids["due"].encode())
    db.put(keys.waiting(ids["due"].encode(), now_ms - 300_000), b"0")
    db.put(keys.schedule + b"every%20night", b"%d %s" % (now_ms - 600_000, b"gone"))
    return ids


@contextmanager
def filled(kind, path):
    """Yield the options that name a store with the jobs of fill(), and their ids."""
    if kind in ("memory", "lsm"):
        with marram.open(path / "data", engine=kind, durability="none") as db:
            ids = fill(db)
        yield ("--dir", path / "data"), ids
    else:
        with serving(path, durability="none") as running:
            address = "{}:{}".format(*running.address())
            with marram.connect(f"marram://{address}") as db:
                ids = fill(db)
            yield ("--connect", address), ids


@pytest.fixture(params=["memory", "lsm", "server"])
def store(request, tmp_path):
    with filled(request.param, tmp_path) as found:
        yield found


def counts(cli, where):
    (queue,) = json.loads(cli.ok("queue", "list", "--json", *where))["queues"]
    return list(queue["jobs"].values())


def listed(cli, where, *options):
    lines = cli.ok("queue", "jobs", "mails", "--json", *options, *where).splitlines()
    return [json.loads(line) for line in lines]


def test_list_counts_due_jobs_as_ready_and_expired_leases_as_lost(cli, store):
    where, _ = store
    assert re.fullmatch(
        r"QUEUE  READY  DELAYED  TAKEN  LOST  DEAD  OLDEST WAIT  LONGEST RUN\n"
        r"mails  2      1        1      1     1     5 min        [34] min on web1:77\n\n"
        r"QUEUE  SCHEDULE     LAST FIRED\nmails  every night  10 min ago\n",
        cli.ok("queue", "list", *where),
    )
    gauges = cli.ok("queue", "list", "--prometheus", *where)
    assert 'marram_queue_jobs{queue="mails",state="lost"} 1\n' in gauges
    assert re.search(r'^marram_queue_oldest_ready_seconds{queue="mails"} 3[0-2]\d\.', gauges, re.M)


def test_jobs_and_show_have_each_state_and_print_no_control_characters(cli, store):
    where, ids = store
    jobs = listed(cli, where)
    order = ["ready", "due", "delayed", "taken", "lost", "dead"]
    assert [job["id"] for job in jobs] == [ids[each] for each in order]
    assert [job["state"] for job in jobs] == ["ready", "ready", *order[2:]]
    assert (jobs[5]["reason"], jobs[5]["value"]) == (f"no route {ESCAPE}", '{"is":"dead"}')
    assert [job["worker"] for job in listed(cli, where, "--longer-than", 100)] == ["web1:77"]
    assert listed(cli, where, "--longer-than", 1000) == []
    for job in jobs:
        shown = json.loads(cli.ok("queue", "show", "mails", job["id"], "--json", *where))
        assert shown | {"running_s": 0} == job | {"running_s": 0}
    table = cli.ok("queue", "jobs", "mails", *where)
    assert (len(table.splitlines()), "\x1b" in table) == (7, False)
    assert r'"no route \x1b[2J\n"' in cli.ok("queue", "show", "mails", ids["dead"], *where)
    assert "more jobs" in cli("queue", "jobs", "mails", "--limit", 1, *where).error
    assert "has no job" in cli("queue", "show", "mails", ids["dead"][:-1], *where).error


def test_put_revive_and_drop(cli, store):
    where, ids = store
    put = ("queue", "put", "mails", '{"n": 1.10}', "--unique", "n", "--delay", 60, *where)
    id_ = cli.ok(*put).strip()
    assert json.loads(cli.ok(*put, "--json")) == {"id": id_}
    assert '{"n": 1.10}' in cli.ok("queue", "show", "mails", id_, *where)
    partly = cli("queue", "revive", "mails", ids["ready"], ids["dead"], *where)
    assert (partly.code, partly.text) == (1, "Revived 1 job.\n")
    assert f"no dead job '{ids['ready']}'" in partly.error
    assert counts(cli, where) == [3, 2, 1, 1, 0]
    assert cli.ok("queue", "drop", "mails", ids["taken"], id_, *where) == "Dropped 2 jobs.\n"
    assert "no worker is running one" in cli.ok("queue", "list", *where)
    for state, count in (("ready", 3), ("lost", 1), ("delayed", 1)):
        dropped = cli.ok("queue", "drop", "mails", "--state", state, "--yes", "--json", *where)
        assert json.loads(dropped) == {"dropped": count}
    assert counts(cli, where) == [0] * 5


def test_drop_by_state_spares_a_job_that_has_changed_since_it_was_listed(
    cli, tmp_path, monkeypatch
):
    list_jobs = command._all_jobs

    def list_and_revive(db, name, state):
        found = list_jobs(db, name, state)
        db.queue(name).revive(found[0].id)
        return found

    monkeypatch.setattr(command, "_all_jobs", list_and_revive)
    with filled("memory", tmp_path) as (where, ids):
        said = cli.ok("queue", "drop", "mails", "--state", "dead", "--yes", *where)
        assert said == "Dropped 0 jobs.\n"
        assert "ready" in cli.ok("queue", "show", "mails", ids["dead"], *where)


@pytest.mark.slow
@pytest.mark.parametrize(
    "arguments",
    [("put", "x", "1"), ("revive", "x", "--all"), ("drop", "x", "--state", "dead", "--yes")],
)
def test_a_command_that_changes_jobs_does_not_lock_programs_out(
    cli, tmp_path, monkeypatch, arguments
):
    program = "import sys, marram; marram.open(sys.argv[1], shared=True)[b'came'] = b'in'"
    make_queue = marram.Queue.__init__

    def meanwhile(*given, **options):
        line = [sys.executable, "-c", program, tmp_path]
        done = subprocess.run(line, capture_output=True, check=False, timeout=60)
        assert done.returncode == 0, done.stderr
        make_queue(*given, **options)

    marram.open(tmp_path).close()
    monkeypatch.setattr(marram.Queue, "__init__", meanwhile)
    cli.ok("queue", *arguments, "--dir", tmp_path)
    assert cli.ok("get", "came", "--dir", tmp_path).strip() == "in"


def test_only_put_creates_a_store_and_it_uses_the_keyspace(cli, tmp_path):
    where = "--dir", tmp_path / "data", "--keyspace", 1
    assert "does not exist" in cli("queue", "revive", "x", "--all", *where).error
    cli.ok("queue", "put", "x", "1", *where)
    with marram.open(tmp_path / "data") as db:
        assert (db.queues(), db.keyspace(1).queues()) == ([], ["x"])


def test_the_table_says_why_a_job_cannot_be_decoded(cli, tmp_path):
    with marram.open(tmp_path) as db:
        db.queue("x").put("no number")
        marram.Worker({db.queue("x", int): print}).run(until_empty=True)
    assert re.search(
        r"cannot be decoded: .*\bint\b", cli.ok("queue", "jobs", "x", "--dir", tmp_path)
    )


def test_mistakes_are_refused_and_change_nothing(cli, tmp_path):
    with filled("memory", tmp_path) as (where, _):
        for arguments, code, message in [
            (("put", "mails", "ada"), 2, "not JSON"),
            (("put", "mails", "NaN"), 2, "not JSON"),
            (("put", "mails", "1", "--delay", "-1"), 1, "delay must be"),
            (("jobs", ""), 2, "not empty"),
            (("jobs", "\udcff"), 2, "UTF-8"),
            (("jobs", "mails", "--state", "dead", "--longer-than", 1), 2, "are taken"),
            (("revive", "mails"), 2, "--all"),
            (("jobs", "mails", "--longer-than", "nan"), 2, "number"),
            (("drop", "mails"), 2, "--state"),
            (("drop", "mails", "--state", "dead"), 2, "--yes"),
        ]:
            done = cli("queue", *arguments, *where)
            assert (done.code, message in done.error) == (code, True), done
        assert counts(cli, where) == [2, 1, 1, 1, 1]
        assert cli.ok("queue", "revive", "mails", "--all", *where) == "Revived 1 job.\n"
        cli.ok("put", "marram-queues/{mails}/dead/x", "y", *where)
        assert "no queue has written" in cli("queue", "jobs", "mails", *where).error


@pytest.mark.slow
def test_list_has_the_queues_of_all_shards(cli, tmp_path):
    with two_shards(tmp_path) as (first, second):
        address = "{}:{}".format(*first.address())
        with marram.connect(f"marram://{address}") as db:
            for node in (first, second):
                fill(db, name_on(node))
        queues = json.loads(cli.ok("queue", "list", "--json", "--connect", address))["queues"]
    assert [list(queue["jobs"].values()) for queue in queues] == [[2, 1, 1, 1, 1]] * 2


def test_show_takes_the_consoles_short_id_and_prints_a_dead_jobs_traceback(cli, tmp_path):
    def handle(job):
        raise LookupError(ESCAPE)

    with marram.open(tmp_path, durability="none") as db:
        jobs = db.queue("mails", attempts=1)
        id_ = jobs.put_many(range(3))[1]
        marram.Worker({jobs: handle}).run(until_empty=True)
    shown = cli.ok("queue", "show", "mails", id_.split("-")[2], "--dir", tmp_path)
    assert (id_ in shown, "\x1b" in shown) == (True, False)
    assert ", in handle\n    raise LookupError(ESCAPE)\n" in shown
    assert "has no job" in cli("queue", "show", "mails", "0" * 12, "--dir", tmp_path).error


def test_a_tasks_job_is_shown_as_a_call_and_its_result_is_no_job(cli, tmp_path):
    with marram.open(tmp_path, durability="none") as db:
        done, jobs = db.queue("done"), db.queue("jobs")
        done.task(lambda: 1, name="one").enqueue()
        marram.Worker(done).run(until_empty=True)
        id_ = jobs.task(lambda *args, width: 0, name="resize").enqueue("é\x1b", width=[1]).id
    for words in (("jobs", "jobs"), ("show", "jobs", id_)):
        assert r'resize("é\u001b", width=[1])' in cli.ok("queue", *words, "--dir", tmp_path)
    assert "done" not in cli.ok("queue", "list", "--dir", tmp_path)

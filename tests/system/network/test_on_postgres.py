"""Programs on PostgreSQL, while hosts vanish and links are slow."""

import os
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import pytest

import marram
from marram.foreign.postgres_connection import Connection
from tests.system.network.foreign import postgres  # noqa: F401
from tests.system.network.hosts import within
from tests.system.network.test_program import SECONDS, run_program
from tests.system.upgrade.releases import NEW, released

# ruff: noqa: F811 - the fixture is imported


def test_a_host_that_vanishes_between_two_packets_of_a_commit_blocks_no_writer(net, postgres):
    host = net.boot()
    host.ip("link set eth0 mtu 576 gso_max_segs 1")
    with marram.connect(postgres.url, timeout=5) as other:
        for url in postgres.url, postgres.pooler():
            for passed_bytes in 700, 1900, 3100:
                with host.entered(), marram.connect(url, timeout=2) as db:
                    db.put(b"k", b"before")
                    net.drop([host], [postgres.primary], f"quota over {passed_bytes} bytes")
                    with pytest.raises(marram.Error):
                        db.put(b"k", bytes(3500))
                assert other.compare_and_set(b"k", b"before", b"after")
                net.heal()


def test_a_host_that_vanishes_after_a_commits_parameters_blocks_no_writer(
    net, postgres, monkeypatch
):
    def send_partly(*arguments):
        net.drop([host], [postgres.primary], f"quota over {passed_bytes} bytes")
        return send_script(*arguments)

    host, send_script, pooled = net.boot(), Connection._send_script, postgres.pooler()
    host.ip("link set eth0 mtu 576 gso_max_segs 1")
    with marram.connect(postgres.url, timeout=5) as other:
        # Only behind a pooler is the script longer than one packet.
        for url, passed_bytes in (postgres.url, 0), (pooled, 700), (pooled, 1900):  # noqa: B007
            with host.entered(), marram.connect(url, timeout=2) as db:
                db.put(b"k", b"before")
                with monkeypatch.context() as patch, pytest.raises(marram.OutcomeUnknown):
                    patch.setattr(Connection, "_send_script", send_partly)
                    db.put(b"k", b"lost")
            assert other.compare_and_set(b"k", b"before", b"after")
            net.heal()


def test_a_write_that_has_timed_out_does_not_arrive_after_a_later_one(net, postgres, monkeypatch):
    monkeypatch.setattr("marram.foreign.postgres._UPKEEP_NS", 2**62)  # so no read comes first
    for url in postgres.url, postgres.pooler():
        with marram.connect(url, timeout=3) as db:
            db.put(b"order", b"new")
            net.cut([net.client])
            with pytest.raises(marram.OutcomeUnknown):
                db.put(b"order", b"paid")
            net.heal()
            db.put(b"order", b"shipped")
            within(30, lambda: not net.client.run("ss", "-Htn", "state", "fin-wait-1"))
            assert db.get(b"order") == b"shipped"


def test_a_long_value_may_take_longer_than_the_timeout_while_it_flows(net, postgres):
    value = os.urandom(3 << 20)
    for host in net.client, postgres.primary:
        net.limit(host, 4)
    with marram.connect(postgres.url, timeout=2) as db:
        db.put(b"k", value)
        assert db.get(b"k") == value


def test_idle_connections_are_probed_unless_the_url_says_otherwise(net, postgres):
    def timer(options):
        with marram.connect(postgres.url + options):
            return net.client.run("ss", "-Htno", "state", "established").partition("timer:")[2]

    assert "keepalive" in (default := timer(""))
    assert "min" not in default
    assert "keepalive,19min" in timer("?keepalives_idle=1190")
    assert "keepalive" not in timer("?keepalives=0")


def test_a_quick_failover_costs_no_lock_and_no_job(postgres):
    postgres.add_standby()
    with marram.connect(postgres.url) as db:
        db.queue("jobs").put("long")
        with db.lock("nightly"), db.queue("jobs").take():
            postgres.fail_over()
            began = time.monotonic()
            with marram.connect(postgres.url) as other:
                assert time.monotonic() - began < 9  # the vanished host has had only its share
                began = time.monotonic()
                other._db._keys.driver._pool.connect().close()
                assert time.monotonic() - began < 4  # and is no longer the first
                assert not other.lock("nightly").acquire(timeout=30)
                assert other.queue("jobs").take(timeout=0) is None


def test_a_holder_keeps_its_lock_while_its_connections_are_silent(net, postgres):
    with marram.connect(postgres.url, timeout=20) as db, db.lock("nightly", ttl=9):
        net.forget([net.client])
        with marram.connect(postgres.url) as other:
            assert not other.lock("nightly").acquire(timeout=11)


def test_a_worker_outlives_a_table_lock_and_a_server_that_is_read_only(postgres, caplog):
    def check_outlives(state):
        go_on.release()
        within(30, lambda: state in caplog.text or running.done())
        assert not running.done()

    def handle(job):
        started.append(job.value)
        go_on.acquire(timeout=60)

    started, go_on = [], threading.Semaphore(0)
    with marram.connect(postgres.url, timeout=2) as db, ThreadPoolExecutor() as threads:
        queue = db.queue("jobs")
        for number in range(2):
            queue.put(number)
        worker = marram.Worker({queue: handle})
        running = threads.submit(worker.run)
        try:
            within(30, lambda: started == [0])
            with postgres.session() as sql, sql.transaction():
                sql.execute("REINDEX TABLE marram.marram_keys")
                check_outlives("waits for its store: PostgreSQL: canceling")
            within(30, lambda: started == [0, 1])
            postgres.configure("default_transaction_read_only = on")
            with suppress(marram.ReadOnly):
                within(30, lambda: db.put(b"k", b""))
            check_outlives("waits for its store: PostgreSQL: cannot execute")
            postgres.configure("default_transaction_read_only = off")
            within(30, lambda: not any(queue.counts()))
        finally:
            worker.stop()
        running.result()


def test_the_readmes_program_runs_through_failovers(net, postgres):
    """TEST_DEPTH=90 makes it half an hour, as in test_program.py."""

    @contextmanager
    def failover():
        lost = postgres.fail_over()
        yield
        net.power_on(lost)
        postgres.add_standby(lost)

    postgres.add_standby()
    assert not run_program(net, postgres.url, {"the primary fails over": failover}, SECONDS)


COUNTING = """
import marram, sys
with marram.connect(sys.argv[1]) as db:
    print(flush=True), input()
    for _ in range(30):
        with db.lock("count"):
            db[b"locked"] = db.get(b"locked", b"") + b"x"
        db.dict("counts").update("updated", lambda count: count + 1, default=0)
        db.queue("jobs").put(1)
        db.queue("jobs").take().done()
"""


def test_the_last_release_shares_its_schema_with_a_program_with_a_writers_grants(net, postgres):
    def start(release, url):
        pipes = dict.fromkeys(("stdin", "stdout"), subprocess.PIPE)
        program = net.client.spawn(
            release.python, "-c", COUNTING, url, env=release.environment(), bufsize=0, **pipes
        )
        assert program.stdout.readline()
        return program

    old = start(released(), postgres.url)
    postgres.sql("""CREATE ROLE writer LOGIN; GRANT USAGE ON SCHEMA marram TO writer;
        GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA marram TO writer""")
    new = start(NEW, postgres.url.replace("marram@", "writer@"))
    for program in old, new:
        program.stdin.write(b"\n")
    assert (old.wait(90), new.wait(90)) == (0, 0)
    with marram.connect(postgres.url) as db:
        assert (len(db[b"locked"]), db.dict("counts")["updated"]) == (60, 60)
        assert not any(db.queue("jobs").counts())

"""In every state, each public method works or raises what docs/errors.md says."""

from __future__ import annotations

import os
import resource
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

import marram
from marram import Closed, Conflict, ConnectionLost, OutcomeUnknown, StoreFailed, StoreFull
from marram.foundation.env import posix_env
from tests.api.client import faces
from tests.depth import drawn
from tests.server.serving import DEADLINE_S, GatedEnv, Running, serving
from tests.server.test_while_busy import make_busy
from tests.shared.test_processes import owner_of, until
from tests.simulated.faulty import Fault, FaultyEnv
from tests.system.states.calls import ADDS, CALLS, FREES, NONE, READS, SCANS, TENDS
from tests.system.states.trial import WORKS, Reference, Trial

pytestmark = pytest.mark.slow

EMBEDDED, ALONE, OWNED, SERVER = "embedded", "shared alone", "shared with an owner", "server"
on_all_handles = pytest.mark.parametrize("kind", [EMBEDDED, ALONE, OWNED, SERVER])
on_a_disk_of_the_test = pytest.mark.parametrize("kind", [EMBEDDED, SERVER])

WRITES = ADDS, FREES, TENDS
ALL = READS, SCANS, *WRITES
SOME = 20
"""So many calls have ended when a state begins in the middle of the others."""


def each(effects: tuple[object, ...], *outcomes: object) -> dict[Any, tuple[object, ...]]:
    return dict.fromkeys(effects, outcomes)


@pytest.fixture(scope="module", params=drawn(["memory", "lsm"], "states"))
def reference(request: Any, tmp_path_factory: pytest.TempPathFactory) -> Reference:
    folder = tmp_path_factory.mktemp("reference")
    made = Reference(folder / "filled")
    made.make(request.param, folder)
    return made


@pytest.fixture
def data(reference: Reference, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)  # a backup's target is a path in this process, a name on a server
    return reference.copy_to(tmp_path / "data")


@contextmanager
def served(data: Path, env: Any = None, **options: Any) -> Iterator[tuple[Running, Any]]:
    """A server, and the handle of a user who has only the ACL rules that the manual lists."""
    with serving(data.parent, env, backup_dir=str(data.parent / "backups"), **options) as running:
        url = faces.url_of_user(running, *faces.documented_rules().values())
        with marram.connect(url, timeout=DEADLINE_S, max_connections=len(CALLS)) as db:
            yield running, db


@contextmanager
def opened(kind: str, data: Path, **options: Any) -> Iterator[Any]:
    with ExitStack() as stack:
        if kind == SERVER:
            yield stack.enter_context(served(data, **options))[1]
            return
        if kind != EMBEDDED:
            stack.callback(faces.wait_ended, data)
            options |= {"shared": True, "linger": faces.LINGER_S}
        db = stack.enter_context(marram.open(data, **options))
        if kind == OWNED:
            stack.enter_context(faces.visit(data))
        yield db


@on_all_handles
def test_all_calls_work_at_the_same_time(reference: Reference, data: Path, kind: str) -> None:
    with opened(kind, data) as db:
        trial = Trial(db)
        trial.ready()
        trial.go()
        trial.join()
    reference.check(trial, data, {})


@on_all_handles
def test_a_full_store_refuses_only_writes_that_add_data(
    reference: Reference, data: Path, kind: str
) -> None:
    with opened(kind, data, max_bytes=100_000) as db:
        trial = Trial(db)
        trial.one_by_one()
    # As in Redis, a server refuses HPEXPIRE. A result that finds no room is returned all the same.
    others = {"Hash.expire": [WORKS, StoreFull], "Handle.memoize": [WORKS]}
    reference.check(trial, data, {ADDS: [StoreFull], **others})


def test_a_read_only_handle_refuses_every_write(reference: Reference, data: Path) -> None:
    with marram.open(data, read_only=True) as db:
        trial = Trial(db)
        trial.one_by_one()
    no_writes = each(("Handle.sync", "Handle.backup"), WORKS)
    reference.check(trial, data, each(WRITES, marram.ReadOnly) | no_writes)


def test_a_replica_refuses_every_write(reference: Reference, data: Path) -> None:
    with served(data, frame_port=0) as (primary, first):
        address = "{}:{}".format(*primary.address("frame"))
        backups = str(data.parent / "backups")
        with (
            serving(data.parent / "replica", replica_of=address, backup_dir=backups) as replica,
            marram.connect(faces.url_of(replica), timeout=DEADLINE_S) as db,
        ):
            db.get(b"ballast", at_least=first.position)
            trial = Trial(db)
            trial.one_by_one()
    reference.check(trial, data, each((ADDS, FREES), marram.ReadOnly))


def test_a_primary_whose_replica_is_silent_acknowledges_no_write(
    reference: Reference, data: Path
) -> None:
    env, backups = GatedEnv(), str(data.parent / "backups")
    writes = [call for call in CALLS if call.effect in (ADDS, FREES)]
    options = {"frame_port": 0, "min_acks": 1, "ack_timeout_s": DEADLINE_S, "backup_dir": backups}
    with (
        serving(data.parent, **options) as primary,
        serving(data.parent / "replica", env, replica_of=primary.server.addresses["frame"]),
        marram.connect(faces.url_of(primary), max_connections=len(CALLS)) as db,
    ):
        until(lambda: primary.call(lambda server: server.why_not_ready()) is None)
        trial, settings = Trial(db), primary.server.node.settings
        trial.ready(call for call in CALLS if call not in writes)
        trial.go()
        trial.join()
        settings.replication = replace(settings.replication, ack_timeout_ms=100)
        env.close_gate()
        try:
            trial.ready(writes)
            trial.go()
            trial.join()
        finally:
            env.open_gate()
    # The other errors are those of a read that comes before the write.
    reference.check(trial, data, each((ADDS, FREES), OutcomeUnknown, ConnectionLost, Conflict))


@on_a_disk_of_the_test
def test_a_failed_store_reads_keys_and_refuses_the_rest(
    reference: Reference, data: Path, kind: str
) -> None:
    env = FaultyEnv(posix_env())
    with opened(kind, data, env=env) as db:
        trial = Trial(db)
        env.add(Fault("sync_data"))
        with pytest.raises(OutcomeUnknown):
            db.put(b"lost", b"v")
        trial.one_by_one()
    in_doubt = [ConnectionLost] if kind == SERVER else []  # of a read that the lost write may alter
    allowed = each(WRITES, StoreFailed) | {"Handle.position": [WORKS, StoreFailed]}
    allowed |= each((SCANS, "Handle.popitem", "Handle.sync"), StoreFailed, *in_doubt)
    reference.check(trial, data, allowed)


@on_a_disk_of_the_test
def test_on_a_slow_disk_keys_are_read_and_writes_wait(
    reference: Reference, data: Path, kind: str
) -> None:
    env = GatedEnv()
    put = next(call for call in CALLS if call.name == "Handle.put")
    reads = [call for call in CALLS if call.effect in (NONE, READS)]
    with ExitStack() as stack:
        if kind == SERVER:
            running, db = stack.enter_context(served(data, env))
        else:
            db = stack.enter_context(opened(kind, data, env=env))
        trial = Trial(db)
        if kind == SERVER:  # for a client that is alone, the event loop itself syncs
            with marram.connect(db.target.url) as other:
                other.get(b"key")
            running.expect_slow_syncs()
        env.close_gate()
        try:
            trial.ready([put])
            trial.go()
            assert env.waiting.acquire(timeout=DEADLINE_S)
            trial.ready(reads)
            trial.go()
            trial.wait_for(len(reads))
            assert put not in trial.outcomes
            trial.ready(call for call in CALLS if call not in (put, *reads))
            trial.go()
            trial.wait_for_all_to_begin()
            assert not [call for call in trial.outcomes.copy() if call.effect in (ADDS, FREES)]
        finally:
            env.open_gate()
        trial.join()
    reference.check(trial, data, {})


@on_all_handles
def test_a_call_beside_close_works_or_raises_closed(
    reference: Reference, data: Path, kind: str
) -> None:
    with opened(kind, data) as db:
        trial = Trial(db)
        trial.ready()
        trial.go()
        trial.wait_for(SOME)
        db.close()
        trial.join()
    in_doubt = [OutcomeUnknown] if kind in (OWNED, SERVER) else []
    allowed = each(ALL, WORKS, Closed) | each((ADDS, FREES), WORKS, Closed, *in_doubt)
    reference.check(trial, data, allowed)


@on_all_handles
def test_a_closed_handle_raises_closed(reference: Reference, data: Path, kind: str) -> None:
    with opened(kind, data) as db:
        trial = Trial(db)
        db.close()
        trial.one_by_one()
    reference.check(trial, data, each(ALL, Closed) | {"Handle.position": [WORKS, Closed]})


def test_a_server_that_restarts_leaves_only_writes_in_doubt(
    reference: Reference, data: Path
) -> None:
    with served(data) as (running, db):
        trial, (_, port) = Trial(db), running.address()
        trial.ready()
        trial.go()
        trial.wait_for(SOME)
        running.stop()
        with serving(data.parent, resp_port=port, backup_dir=str(data.parent / "backups")):
            trial.join()
    away = WORKS, ConnectionLost, Conflict  # the last of a transaction that has lost its snapshot
    reference.check(trial, data, each(ALL, *away) | each(WRITES, *away, OutcomeUnknown))


def test_calls_go_on_while_the_store_moves(reference: Reference, data: Path) -> None:
    def go_when_it_has_left() -> None:
        until(lambda: owner_of(data) != os.getpid())
        trial.go()

    with opened(ALONE, data) as db:
        trial = Trial(db)
        trial.ready()
        threading.Thread(target=go_when_it_has_left).start()
        with faces.visit(data):
            trial.join()
    reference.check(trial, data, {"Transaction.commit": [Conflict]})


def test_an_idle_handle_finds_the_store_after_its_owner_has_left(
    reference: Reference, data: Path
) -> None:
    with opened(ALONE, data) as db:
        trial = Trial(db)
        trial.ready()
        with faces.visit(data):
            db.ping()
        faces.wait_ended(data)
        trial.go()
        trial.join()
    reference.check(trial, data, {"Transaction.commit": [Conflict]})


def test_calls_connect_again_after_a_server_has_closed_idle_connections(
    reference: Reference, data: Path
) -> None:
    def close_them() -> None:
        operator.ask(b"CLIENT", b"KILL", b"USER", b"app")
        until(lambda: running.call(lambda server: len(server.clients.connections)) == 1)

    with served(data) as (running, db), running.connect() as operator:
        trial = Trial(db)
        trial.one_by_one(close_them)
    snapshots = [f"Snapshot.{name}" for name in ("get", "get_many", "scan", "scan_chunks")]
    transactions = [f"Transaction.{name}" for name in ("get", "scan", "scan_chunks")]
    allowed = each((*snapshots, "TypedDB.on"), ConnectionLost) | each((*transactions,), Conflict)
    reference.check(trial, data, allowed | {"Transaction.commit": [Conflict, OutcomeUnknown]})


def test_a_server_that_is_busy_with_a_script_refuses_and_changes_nothing(
    reference: Reference, data: Path
) -> None:
    watches = {"Handle.watch": [WORKS], "TypedDB.watch": [WORKS]}
    with served(data) as (running, db), running.connect() as caller, running.connect() as other:
        trial = Trial(db)
        make_busy(caller, other, b"")
        # A watch waits for a busy server, so it ends only after the script.
        trial.ready(call for call in CALLS if call.name in watches)
        trial.go()
        try:
            trial.one_by_one()
        finally:
            other.ask(b"SCRIPT", b"KILL")
        trial.join()
    reference.check(trial, data, each(ALL, "BUSY") | watches)


@contextmanager
def no_threads() -> Iterator[None]:
    usual = threading.stack_size(1 << 60)  # for which no thread gets room
    try:
        yield
    finally:
        threading.stack_size(usual)


@pytest.mark.parametrize("kind", [EMBEDDED, ALONE, OWNED])
def test_no_call_needs_a_new_thread(reference: Reference, data: Path, kind: str) -> None:
    with opened(kind, data) as db:
        trial = Trial(db)
        with no_threads():
            trial.one_by_one()
    reference.check(trial, data, {})


def test_a_server_without_threads_serves_keys_and_does_the_rest_later(
    reference: Reference, data: Path, caplog: pytest.LogCaptureFixture
) -> None:
    on_keys = [call for call in CALLS if call.effect not in (SCANS, TENDS)]
    with opened(SERVER, data) as db:
        trial = Trial(db)
        trial.ready()
        with no_threads():
            trial.go()
            until(lambda: all(call in trial.outcomes for call in on_keys))
            until(lambda: "can't start new thread" in caplog.text)
        trial.join()
    reference.check(trial, data, {})


@on_all_handles
def test_without_descriptors_a_call_works_or_changes_nothing(
    reference: Reference, data: Path, kind: str
) -> None:
    with opened(kind, data) as db:
        trial, usual = Trial(db), resource.getrlimit(resource.RLIMIT_NOFILE)
        trial.ready()
        resource.setrlimit(resource.RLIMIT_NOFILE, (3, usual[1]))
        try:
            trial.go()
            trial.wait_for(SOME if kind == SERVER else len(CALLS))  # a watch waits for its server
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, usual)
        trial.join()
    refused = {SERVER: (ConnectionLost, "IOERR")}.get(kind, (OSError,))
    allowed = each(ALL if kind in (OWNED, SERVER) else (SCANS, TENDS), WORKS, *refused)
    allowed |= each(("Handle.checkpoint", "Handle.compact"), WORKS, StoreFull, *refused)
    reference.check(trial, data, allowed)

"""Tasks of Django: put, run by a worker, and looked at."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

pytest.importorskip("django")

from importlib import import_module
from importlib.util import find_spec

import django
from django.conf import settings
from django.test import override_settings

TASKS = "django.tasks" if find_spec("django.tasks") else "django_tasks"
pytest.importorskip(TASKS)

SITE = """
import os
SECRET_KEY = "of no use"
USE_TZ = True
DATABASES = {}
TASKS = {"default": {
    "BACKEND": "marram.adapters.django_tasks.MarramBackend",
    "QUEUES": ["default", "other"],
    "OPTIONS": {"location": os.environ["MARRAM_PLACE"], "lease": 1.0, "attempts": 2},
}}
"""

WORK = f"""
import multiprocessing, os, signal, sys, time
from {TASKS} import task

@task
def add(one, two=0):
    return one + two

@task
async def fail():
    raise LookupError("not here")

@task(takes_context=True)
def fall(context):
    os.kill(os.getpid(), signal.SIGKILL)

@task
def leave():
    sys.exit(3)

@task
def fork():
    if not (pid := os.fork()):
        sys.exit(3)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])

@task
def use_signals():
    signal.signal(signal.SIGALRM, signal.SIG_IGN)
    forks = multiprocessing.get_context("fork")
    child = forks.Process(target=signal.raise_signal, args=(signal.SIGTERM,))
    child.start()
    child.join()
    signal.raise_signal(signal.SIGTERM)
    return child.exitcode

@task(takes_context=True)
def outlast(context, signals):
    if context.attempt == 1:
        for _ in range(signals):
            signal.raise_signal(signal.SIGTERM)
        time.sleep(120)

@task
def stop_the_worker():
    os.kill(os.getpid(), signal.SIGTERM)
    return "finished"
"""


@pytest.fixture(scope="module")
def site(directory: Path, db: Any, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Any]:
    """A site's settings, and the module that has its tasks."""
    folder = tmp_path_factory.mktemp("site")
    (folder / "tasks_site.py").write_text(SITE)
    (folder / "tasks_work.py").write_text(WORK)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("MARRAM_PLACE", str(directory))
        patch.setenv("DJANGO_SETTINGS_MODULE", "tasks_site")
        patch.setenv("PYTHONPATH", os.pathsep.join([str(folder), *sys.path]))
        patch.syspath_prepend(folder)
        import tasks_site

        if not settings.configured:  # by Django's own tests, which this process may have read
            settings.configure(SECRET_KEY=tasks_site.SECRET_KEY)
        django.setup()
        with override_settings(TASKS=tasks_site.TASKS, USE_TZ=True):
            import tasks_work

            yield tasks_work


def test_what_came_of_a_task_is_there_for_every_process(site: Any) -> None:
    result = site.add.enqueue(1, two=2)
    backend = site.add.get_backend()
    assert site.add.get_result(result.id).status == "READY"
    assert backend.work("default", 30.0)
    result.refresh()
    assert (result.status, result.return_value, result.attempts) == ("SUCCESSFUL", 3, 1)
    assert result.enqueued_at <= result.started_at <= result.finished_at
    assert not backend.work("default", 0.0)


def test_a_task_that_raises_has_failed_and_says_why(site: Any) -> None:
    result = site.fail.enqueue()
    assert site.fail.get_backend().work("default", 30.0)
    result.refresh()
    (error,) = result.errors
    assert result.status == "FAILED"
    assert error.exception_class is LookupError
    assert "not here" in error.traceback
    assert not site.fail.get_backend().work("default", 0.0)


def test_a_task_whose_function_is_gone_fails_and_its_worker_goes_on(
    site: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    lost, backend = site.add.enqueue(1), site.add.get_backend()
    site.fail.enqueue()
    monkeypatch.delattr(site, "add")
    assert backend.work("default", 30.0)
    record = json.loads(backend._location.view[lost.id])
    assert record["status"] == "FAILED"
    assert "ImportError" in record["errors"][0][1]
    assert backend.work("default", 30.0)
    assert not backend.work("default", 0.0)


def test_a_task_waits_until_it_is_due(site: Any) -> None:
    from django.utils import timezone

    later = site.add.using(run_after=timezone.now() + timedelta(hours=1)).enqueue(1)
    assert not site.add.get_backend().work("default", 0.0)
    assert site.add.get_result(later.id).task.run_after == later.task.run_after


def test_a_task_that_kills_its_workers_fails_in_the_end(site: Any) -> None:
    result = site.fall.enqueue()
    worker = [sys.executable, "-m", "marram.adapters.django_tasks"]
    for _ in range(2):
        assert subprocess.run(worker, check=False).returncode < 0
    assert site.fall.get_backend().work("default", 60.0)
    result.refresh()
    assert (result.status, result.attempts) == ("FAILED", 2)


def test_tasks_run_in_the_order_of_their_priorities(site: Any) -> None:
    results = [site.add.using(priority=each).enqueue(each) for each in (-100, 0, 100, 1)]
    site.add.get_backend().worker().run(until_empty=True)
    for result in results:
        result.refresh()
        assert len(result.id) < 64  # Django's limit
    results.sort(key=lambda result: result.started_at)
    assert [result.return_value for result in results] == [100, 1, 0, -100]
    assert site.add.get_result(results[0].id).task.priority == 100


def test_a_task_that_was_stored_without_a_priority_runs(site: Any) -> None:
    result, backend = site.add.enqueue(4), site.add.get_backend()
    record = json.loads(backend._location.view[result.id])
    del record["priority"]
    backend._location.view[result.id] = json.dumps(record).encode()
    backend.worker().run(until_empty=True)
    assert site.add.get_result(result.id).return_value == 4


def test_receivers_see_the_exception_of_a_task_also_if_it_exits(site: Any) -> None:
    finished, seen = import_module(f"{TASKS}.signals").task_finished, []

    def receive(task_result: Any, **_: Any) -> None:
        seen.append((task_result.status, sys.exc_info()[0]))

    site.leave.enqueue()
    site.fail.enqueue()
    site.add.enqueue(1)
    finished.connect(receive)
    try:
        site.add.get_backend().worker().run(until_empty=True)
    finally:
        finished.disconnect(receive)
    assert seen == [("FAILED", SystemExit), ("FAILED", LookupError), ("SUCCESSFUL", None)]


def test_a_task_that_was_released_keeps_its_attempts(site: Any) -> None:
    result, backend = site.add.enqueue(5), site.add.get_backend()
    for _ in range(3):
        backend.queue("default").take(30).release()
    assert backend.work("default", 30.0)
    assert site.add.get_result(result.id).return_value == 5


def test_the_worker_serves_several_queues_and_finishes_its_task_on_sigterm(site: Any) -> None:
    first = site.add.enqueue(1)
    site.add.enqueue(2)
    last = site.stop_the_worker.using(queue_name="other").enqueue()
    worker = [sys.executable, "-m", "marram.adapters.django_tasks"]
    subprocess.run([*worker, "--queue", "default", "--queue", "other"], check=True, timeout=60)
    assert site.add.get_result(first.id).return_value == 1
    assert site.stop_the_worker.get_result(last.id).return_value == "finished"
    site.add.get_backend().worker().run(until_empty=True)


def test_a_child_that_a_task_has_forked_can_exit(site: Any) -> None:
    result = site.fork.enqueue()
    site.fork.get_backend().worker().run(until_empty=True)
    assert site.fork.get_result(result.id).return_value == 3


def test_the_worker_runs_tasks_on_its_main_thread(site: Any) -> None:
    result = site.use_signals.enqueue()
    subprocess.run([sys.executable, "-m", "marram.adapters.django_tasks"], check=True, timeout=30)
    assert site.use_signals.get_result(result.id).return_value == -signal.SIGTERM


@pytest.mark.parametrize(("signals", "grace_s"), [(1, 0.1), (2, 100)])
def test_a_task_is_released_after_the_grace_period_or_a_second_signal(
    site: Any, signals: int, grace_s: float
) -> None:
    site.outlast.enqueue(signals)
    program = f"import marram.adapters.django_tasks as m; m._GRACE_S = {grace_s}; m.main()"
    subprocess.run([sys.executable, "-c", program], check=True, timeout=30)
    with site.outlast.get_backend().queue("default").take(0) as job:
        assert job.releases == 1

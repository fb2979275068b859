"""Tasks of Django: put, run by a worker, and looked at."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

pytest.importorskip("django")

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
    "OPTIONS": {"location": os.environ["MARRAM_PLACE"], "lease": 1.0, "attempts": 2},
}}
"""

WORK = f"""
import os, signal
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

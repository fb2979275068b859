"""application.py under real hosts: what was acknowledged is stored, and nothing hangs."""

from __future__ import annotations

import http.client
import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import pytest
from celery import Celery

from tests.system.e2e.process import ServerProcess

HERE, BIN = Path(__file__).parent, Path(sys.executable).parent
REQUESTS, AT_ONCE, WAIT_S = 48, 8, 60

UWSGI = "uwsgi --http-socket fd://{fd} --module application:wsgi --home {home} --processes 3"
GUNICORN = "gunicorn --no-control-socket --bind fd://{fd} --workers 3 application:wsgi"
SERVERS = {
    "uwsgi": f"{UWSGI} --master",
    "uwsgi-without-master": UWSGI,
    "uwsgi-threads-and-new-workers": f"{UWSGI} --master --threads 3 --max-requests 9 "
    "--min-worker-lifetime 0",
    "uwsgi-lazy-apps": f"{UWSGI} --master --lazy-apps",
    "gunicorn-sync": GUNICORN,
    "gunicorn-sync-preload": f"{GUNICORN} --preload --max-requests 9",
    "gunicorn-threads": f"{GUNICORN} --threads 4",
    "gunicorn-threads-preload": f"{GUNICORN} --threads 4 --preload",
    "gunicorn-gevent": f"{GUNICORN} --worker-class gevent",
    "gunicorn-gevent-preload": f"{GUNICORN} --worker-class gevent --preload",
    "gunicorn-gevent-preload-patched": f"{GUNICORN} --worker-class gevent --preload "
    "--env HOSTED_PATCH=1",
    "uvicorn": "uvicorn --fd {fd} --workers 3 --lifespan off application:asgi",
}


@pytest.fixture
def variables(tmp_path: Path) -> Iterator[dict[str, str]]:
    """The environment of application.py."""
    with ServerProcess(tmp_path / "server", "--durability", "interval") as server:
        url = f"marram://127.0.0.1:{server.ports['resp']}"
        yield {**os.environ, "HOSTED_DIRECTORY": str(tmp_path), "HOSTED_URL": url}


@contextmanager
def running(command: str, variables: dict[str, str], *fds: int) -> Iterator[None]:
    """Run a host, and end it with all its workers by SIGKILL."""
    program, *arguments = command.split()
    host = subprocess.Popen(
        [BIN / program, *arguments],
        cwd=HERE,
        env=variables,
        pass_fds=fds,
        process_group=0,
        stdin=subprocess.DEVNULL,
    )
    try:
        yield
    finally:
        with suppress(ProcessLookupError):
            os.killpg(host.pid, signal.SIGKILL)
        host.wait()


def output_of(program: str, variables: dict[str, str], *arguments: str) -> object:
    command = [sys.executable, "-c", program, *arguments]
    done = subprocess.run(
        command, cwd=HERE, env=variables, stdout=subprocess.PIPE, timeout=2 * WAIT_S, check=True
    )
    return json.loads(done.stdout)


def acknowledged(request: Callable[[str], int]) -> list[str]:
    """Make requests until several workers have answered; return their names."""
    names: list[str] = []
    workers: set[int] = set()
    with ThreadPoolExecutor(AT_ONCE) as threads:
        while len(workers) < 2:
            more = [f"r{len(names) + number}" for number in range(REQUESTS)]
            workers.update(threads.map(request, more))
            names += more
    return names


def check_stored(names: list[str], variables: dict[str, str]) -> None:
    found = output_of(
        "import application, json; print(json.dumps(application.stored()))", variables
    )
    expected = [len(names), len(names), sorted(names)]
    assert found == dict.fromkeys(("shared", "remote", "cache", "redis"), expected)


@pytest.mark.parametrize("host", SERVERS)
def test_what_a_web_server_acknowledges_is_stored(host: str, variables: dict[str, str]):
    def request(name: str) -> int:
        with closing(http.client.HTTPConnection(*address, timeout=WAIT_S)) as connection:
            connection.request("GET", f"/{name}")
            response = connection.getresponse()
            assert response.status == 200
            return int(response.read())

    with socket.create_server(("127.0.0.1", 0)) as listener:
        address, fd = listener.getsockname(), listener.fileno()
        with running(SERVERS[host].format(fd=fd, home=sys.prefix), variables, fd):
            names = acknowledged(request)
    check_stored(names, variables)


@pytest.mark.filterwarnings("ignore")  # Celery's own
def test_what_celerys_prefork_workers_acknowledge_is_stored(variables: dict[str, str]):
    broker = variables["HOSTED_URL"].replace("marram://", "redis://") + "/1"
    command = "celery --app tasks worker --concurrency 3 --max-tasks-per-child 9 --without-mingle"
    with running(command, variables), Celery(broker=broker, backend=broker) as celery:
        names = [f"r{number}" for number in range(REQUESTS)]
        results = [celery.send_task("serve", (name,)) for name in names]
        assert len({result.get(WAIT_S) for result in results}) > 1
        del results  # while their server runs
    check_stored(names, variables)


# The first worker makes the stores move, and the others start meanwhile.
PROCESSES = """
import application, json, multiprocessing, sys, time
context, workers = multiprocessing.get_context(sys.argv[1]), {}
for name in sys.argv[2:]:
    workers[name] = context.Process(target=application.serve, args=(name,), daemon=True)
    workers[name].start()
    time.sleep(0.005)
application.serve("parent")
for worker in workers.values():
    worker.join()
print(json.dumps(["parent", *(name for name in workers if workers[name].exitcode == 0)]))
"""


@pytest.mark.parametrize(("method", "count"), [("fork", 24), ("forkserver", 6), ("spawn", 6)])
def test_what_multiprocessing_acknowledges_is_stored(method, count, variables: dict[str, str]):
    names = [f"r{number}" for number in range(count)]
    assert output_of(PROCESSES, variables, method, *names) == ["parent", *names]
    check_stored(["parent", *names], variables)

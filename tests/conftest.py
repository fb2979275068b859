"""For every test: how hypothesis runs, no outdated compiled module, no import on a thread.

tests/quick.py says which tests `make test` runs.
"""

from __future__ import annotations

import asyncio
import gc
import os
import re
import signal
import ssl
import sys
from collections.abc import Generator, Iterator
from contextlib import suppress
from importlib import import_module
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

from marram import compiled
from marram.foundation.native.freeing import BACKLOG
from tests import quick
from tests.audited import sitecustomize as audit
from tests.depth import DEPTH, SEED, deep

# A busy machine is no failure: neither a slow example nor slow data counts as one.
settings.register_profile(
    "marram",
    max_examples=deep(100),
    deadline=None,
    database=None,
    derandomize=False,  # which is true where CI is set, and would overrule the seed
    suppress_health_check=[HealthCheck.too_slow],
)
settings.load_profile("marram")
# Examples follow from TEST_SEED alone. Hypothesis would mix in the constants of all modules that
# earlier tests happen to have imported, and it has no setting against that.
providers._get_local_constants = lambda: providers._local_constants


def _keep_wake_ups(kind: type[asyncio.AbstractEventLoop]) -> None:
    """Make the socket through which threads wake such a loop a blocking one.

    Under Wine 8, a send() that must not block now and then fails although the socket is empty.
    asyncio concludes that a wake-up is pending, and so the loop sleeps on.
    """
    make_self_pipe = kind._make_self_pipe

    def make_blocking(loop):
        make_self_pipe(loop)
        loop._csock.setblocking(True)

    kind._make_self_pipe = make_blocking


def _close_unwrapped_sockets() -> None:
    """Make wrap_socket() close its new socket if the peer has reset the connection meanwhile.

    Python does that since 3.11.8 and 3.12.2 (gh-113280). Before, the caller cannot reach that
    socket, so its ResourceWarning would fail a test that kills a server at that instant.
    """
    create = ssl.SSLSocket._create

    def create_or_close(**arguments):
        try:
            return create(**arguments)
        except ConnectionResetError as error:
            error.__traceback__.tb_next.tb_frame.f_locals["self"].close()
            raise

    ssl.SSLSocket._create = create_or_close


@pytest.hookimpl(tryfirst=True)  # before hypothesis reads its option
def pytest_configure(config: pytest.Config) -> None:
    if config.option.hypothesis_seed is None:
        config.option.hypothesis_seed = SEED
    # A shell lets what it starts in the background ignore SIGINT, and so would what tests start.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    if sys.platform == "win32":
        _keep_wake_ups(asyncio.ProactorEventLoop)
        _keep_wake_ups(asyncio.SelectorEventLoop)
    if sys.version_info < (3, 12, 2):
        _close_unwrapped_sockets()
    # No test may reach a real cloud: without keys of its own, an s3:// URL is refused at once.
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        del os.environ[name]
    os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
    if changed := compiled.outdated():
        pytest.exit(f"changed and not compiled again: {', '.join(changed)}: make build", 3)


@pytest.fixture(scope="session", autouse=True)
def thread_imports(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The file in which this process, and those that it starts, record imports on threads."""
    records = tmp_path_factory.mktemp("audit") / "imports"
    os.environ[audit.RECORDS] = str(records)
    paths = os.environ.get("PYTHONPATH"), os.path.dirname(audit.__file__)
    os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, paths))
    return records


@pytest.fixture(autouse=True)
def _no_thread_imports(thread_imports: Path) -> Iterator[None]:
    yield
    if os.access(thread_imports, os.F_OK):
        places = dict.fromkeys(thread_imports.read_text().splitlines())
        thread_imports.unlink()
        pytest.fail("\n".join(["a thread of marram's has imported a module:", *places]))


_REQUIRED = re.compile(
    r"(?i)\b(nginx|openapi-python-client)\b|"
    r"\b(redis-(server|tools)|etcd|postgresql|chromium|playwright|test hosts)\b"
)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """With TEST_PROGRAMS=required, as in CI, a missing server or browser is a failure."""
    report = yield
    if report.skipped and os.environ.get("TEST_PROGRAMS") == "required":
        reason = report.longrepr[2] if isinstance(report.longrepr, tuple) else ""
        if _REQUIRED.search(reason):
            report.outcome, report.longrepr = "failed", reason
    return report


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Importing a file takes longer than many tests do, so `make test` leaves out what it can."""
    is_unwanted = config.option.markexpr == "not slow" and quick.is_all_slow(collection_path)
    return is_unwanted or None  # False would overrule --ignore


def _import_share(config: pytest.Config) -> None:
    """Have each worker begin with other files: what one has compiled, the others only read."""
    number = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0")[2:])
    count = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
    root, ignored = config.rootpath, {Path(name).resolve() for name in config.option.ignore or ()}
    named = [root / name.partition("::")[0] for name in config.args]
    found = sorted({path for one in named for path in one.rglob("test_*.py")})
    kept = [path for path in found if not ignored & set(path.parents)]
    wanted = [path for path in kept if not pytest_ignore_collect(path, config)]
    for path in wanted[number::count] if count > 1 else ():
        with suppress(Exception, pytest.skip.Exception):  # which collecting it tells of
            import_module(".".join(path.relative_to(root).with_suffix("").parts))


@pytest.hookimpl(wrapper=True)
def pytest_collection(session: pytest.Session) -> Iterator[None]:
    """The collector of garbage need not look at thousands of tests, now and each time later."""
    gc.disable()
    _import_share(session.config)
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


@pytest.hookimpl(tryfirst=True)  # before tests are selected by their marks
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Mark the parts that are slow as a whole, and give deeper tests more time.

    A test's own limit never shortens the run's, which CI raises for the tests at idle priority.
    """
    for item in items:
        if quick.is_of_slow_part(item):
            item.add_marker(pytest.mark.slow)
    default = config.getoption("timeout") or float(config.getini("timeout"))
    for item in items:
        own = item.get_closest_marker("timeout")
        if own or DEPTH > 1:
            seconds = own.args[0] if own else default
            seconds = seconds and max(seconds, config.getoption("timeout") or 0)  # 0: no limit
            item.add_marker(pytest.mark.timeout(seconds * max(1, DEPTH)), append=False)


@pytest.fixture
def deferred_freeing() -> Iterator[None]:
    """As in a server's own process, large objects wait for BACKLOG.free_some()."""
    gc.collect()  # or the maps of earlier tests could enter the backlog
    while BACKLOG.free_some():
        pass
    BACKLOG.defer(True)
    yield
    BACKLOG.defer(False)
    while BACKLOG.free_some():
        pass

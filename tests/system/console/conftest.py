"""A real browser, Debian's `chromium` by Playwright, and a server for it to look at.

Without them these tests are skipped: pip install "marram[page-tests]", apt install chromium.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from typing import Any

import pytest

from tests.server.serving import Client, Running, serving
from tests.system.console.browsing import opened

CHROMIUM = shutil.which("chromium")


@pytest.fixture(scope="module")
def browser() -> Iterator[Any]:
    playwright = pytest.importorskip("playwright.sync_api", reason="Playwright is not installed")
    if CHROMIUM is None:
        pytest.skip("there is no chromium on this machine")
    with playwright.sync_playwright() as tool:
        args = ["--no-sandbox", "--no-proxy-server", "--host-resolver-rules=MAP *.test 127.0.0.1"]
        chromium = tool.chromium.launch(executable_path=CHROMIUM, args=args)
        yield chromium
        chromium.close()


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Running]:
    with serving(tmp_path_factory.mktemp("page"), http_port=0, durability="none") as server:
        yield server


@pytest.fixture
def server(running: Running) -> Iterator[Client]:
    with running.connect() as client:
        client.ask(b"FLUSHALL")
        yield client


@pytest.fixture
def page(browser: Any, running: Running) -> Iterator[Any]:
    with opened(browser, running) as page:
        yield page

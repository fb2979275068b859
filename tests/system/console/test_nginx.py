"""The console and the API behind a real nginx, with the configuration that the manual prints."""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest

from benchmarks.kit.peers import wait_until_listening
from marram.lab.bench.programs import started
from tests.ports import free_port
from tests.server.serving import DEADLINE_S, Client, Running, serving
from tests.server.test_http import JSON
from tests.server.test_http_docs import PAGE
from tests.system.console.browsing import listed, opened, typed, wait_for_stats

NGINX = shutil.which("nginx", path=f"{os.environ['PATH']}:/usr/sbin")
pytestmark = pytest.mark.skipif(NGINX is None, reason="there is no nginx on this machine")

(MANUAL,) = re.findall(r"```nginx\n(.*?)```", PAGE, re.DOTALL)
HOST_LINE = "proxy_set_header Host $http_host;"
LOGIN_BY_COOKIE = 'if ($cookie_login = "") { return 403; }'
OTHER_PAGE = "location = /other { default_type text/html; return 200 other; }"

WRITE = """url => fetch(url, {method: "POST", mode: "no-cors", credentials: "include"})"""


@contextmanager
def nginx(folder: Path, running: Running, host_line: str = HOST_LINE) -> Iterator[int]:
    """Yield the port of an nginx on loopback, which serves the server below /marram/."""
    port, text = free_port(), MANUAL
    for old, new in (
        ("listen 8080;", f"listen 127.0.0.1:{port}; {OTHER_PAGE}"),
        ("127.0.0.1:7380", running.server.addresses["http"]),
        (HOST_LINE, host_line),
    ):
        assert old in text
        text = text.replace(old, new)
    for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"):
        text += f"{kind}_temp_path {kind};"
    (folder / "nginx.conf").write_text(
        f"daemon off; master_process off; pid pid; events {{}} http {{ access_log off; {text} }}"
    )
    command = [NGINX, "-p", str(folder), "-c", "nginx.conf", "-e", "stderr"]
    with started(command, str(folder), "nginx") as process:
        wait_until_listening(port, process, str(folder), "nginx")
        yield port


def test_the_console_works_below_a_path_and_other_sites_cannot_write(
    browser: Any, tmp_path: Path
) -> None:
    with serving(tmp_path, http_port=0, allowed_hosts=["db.test"]) as running:
        for host, host_line in (
            ("db.test", HOST_LINE),  # the browser sends no Sec-Fetch-Site to this name
            ("localhost", ""),
            ("localhost", "proxy_set_header Host $host;"),
        ):
            with nginx(tmp_path, running, host_line) as port, opened(browser, running) as page:
                home, statuses = f"http://{host}:{port}/marram", dict[str, int]()
                page.on("response", lambda got, to=statuses: to.update({got.url: got.status}))
                page.goto(f"{home}#/console")
                assert typed(page, "SET a/b 1") == "OK"
                wait_for_stats(page)
                page.get_by_role("link", name="Keys").click()
                assert listed(page, "1 key") == ["a/b"]
                assert not [url for url, status in statuses.items() if status >= 400]

                page.goto(f"http://other.{host}:{port}/other")
                before = refused_checkpoints(running)
                page.evaluate(WRITE, f"{home}/v1/checkpoint")
                assert refused_checkpoints(running) == before + 1


def refused_checkpoints(running: Running) -> int:
    with closing(HTTPConnection(*running.address("http"), timeout=DEADLINE_S)) as web:
        web.request("GET", "/metrics")
        lines = web.getresponse().read().decode().splitlines()
    return sum(int(float(at.split()[1])) for at in lines if '"checkpoint"' in at and '"403"' in at)


def test_the_console_asks_for_its_password_behind_a_login_by_cookie(
    browser: Any, tmp_path: Path
) -> None:
    with (
        serving(tmp_path, http_port=0, password="secret") as running,
        nginx(tmp_path, running, HOST_LINE + LOGIN_BY_COOKIE) as port,
        opened(browser, running) as page,
    ):
        home = f"http://localhost:{port}/marram/"
        page.context.add_cookies([{"name": "login", "value": "ada", "url": home}])
        with page.expect_response("**/v1/stats") as asked:
            page.goto(f"{home}#/console")
        assert asked.value.header_value("www-authenticate") == 'Bearer realm="marram"'
        page.get_by_label("Password").fill("secret")
        page.keyboard.press("Enter")
        assert typed(page, "SET k v") == "OK"


def test_keys_and_events_pass_unchanged(running: Running, server: Client, tmp_path: Path) -> None:
    with (
        nginx(tmp_path, running) as port,
        closing(HTTPConnection("127.0.0.1", port, timeout=DEADLINE_S)) as web,
        closing(HTTPConnection("127.0.0.1", port, timeout=DEADLINE_S)) as watch,
    ):
        watch.request("GET", "/marram/v1/watch?prefix=%2F")
        events = watch.getresponse()
        keys = {b"a/b", b"/a", b"a//b", b"a/../b", b"%41", b"a b+?#", b"\xff\n", b".."}
        for key in keys:
            web.request("PUT", f"/marram/v1/kv/{quote(key, '')}", b'{"value": ""}', JSON)
            assert web.getresponse().read() == b'{"ok": true}', key
        assert set(server.ask(b"KEYS", b"*")) == keys
        assert b'"key": "/a"' in next(line for line in events if line.startswith(b"data:"))

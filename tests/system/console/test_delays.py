"""The console does the same when the user is faster than the browser or the server."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.server.serving import Client, serving
from tests.system.console.browsing import button, opened, show, typed, wait_for_stats

# The reply is read first, so that the page has handled it by the task after its release.
HOLD = """word => {
  const send = window.fetch, released = Promise.withResolvers();
  window.release = released.resolve;
  window.fetch = async (path, options) => {
    if (!`${path} ${options.body}`.includes(word)) return send(path, options);
    window.fetch = send;
    const response = await send(path, options), text = await response.text();
    console.debug("held");
    await released.promise;
    return { ok: response.ok, status: response.status, text: () => text };
  };
}"""


@contextmanager
def holding(page: Any, word: str) -> Iterator[None]:
    """The block causes a request with this word. The page gets its reply only at `release`."""
    page.evaluate(HOLD, word)
    with page.expect_console_message(lambda message: message.text == "held"):
        yield


def release(page: Any) -> None:
    page.evaluate("window.release()")


def test_a_link_works_before_the_first_frame(page: Any) -> None:
    page.add_init_script("window.requestAnimationFrame = window.setTimeout = () => 0")
    page.goto("/")
    page.get_by_role("link", name="Console").click()
    page.locator("main.console").wait_for()


def test_a_line_waits_for_the_select_before_it(page: Any, server: Client) -> None:
    server.ask(b"SET", b"victim", b"of 0")
    page.goto("/#/console")
    with holding(page, "select"):
        for line in ("select 3", "DEL victim"):
            page.get_by_label("Command").fill(line)
            page.keyboard.press("Enter")
    release(page)
    second = page.locator(".turn:has(pre)").nth(1).inner_text()
    assert server.ask(b"GET", b"victim") == b"of 0"
    assert second.startswith("db 3 › DEL victim")


def test_a_form_stays_until_the_old_elements_are_replaced(page: Any, server: Client) -> None:
    server.ask(b"RPUSH", b"k", b"a", b"b")
    show(page, b"k")
    button(page, "Remove").click()
    with holding(page, "MEMORY"):
        button(page.locator("dialog"), "Remove").click()
    assert page.locator("dialog").is_visible()  # the reload would close a form opened now
    release(page)
    page.get_by_text("1 of 1", exact=True).wait_for()
    assert page.locator("dialog").count() == 0


def test_a_refusal_from_before_a_login_does_not_end_it(browser: Any, tmp_path: Path) -> None:
    with (
        serving(tmp_path, http_port=0, password="secret") as running,
        opened(browser, running) as page,
    ):
        page.add_init_script(f"({HOLD})('/v1/stats')")
        with page.expect_console_message(lambda message: message.text == "held"):
            page.goto("/#/console")
        page.get_by_label("Password").fill("secret")
        page.keyboard.press("Enter")
        assert typed(page, "PING") == "PONG"
        wait_for_stats(page)
        release(page)
        assert page.get_by_label("Password").count() == 0

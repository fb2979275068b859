"""What the tests in the browser do again and again."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from urllib.parse import quote

from tests.server.serving import DEADLINE_S, Running

MARKUP = "<script>window.ran = 1</script><img src=x onerror='window.ran = 1'>"


@contextmanager
def opened(browser: Any, running: Running) -> Iterator[Any]:
    """A new tab for a server's console. No script may have failed when it is closed."""
    base_url = "http://{}:{}".format(*running.address("http"))
    with browser.new_context(base_url=base_url, reduced_motion="reduce") as context:
        context.set_default_timeout(DEADLINE_S * 1000)
        page, errors = context.new_page(), list[Exception]()
        page.on("pageerror", lambda error: errors.append(error))  # Playwright cannot wrap a builtin
        yield page
        assert not errors


def show(page: Any, key: bytes) -> None:
    """Go to a key, and wait until its value is there."""
    page.goto("/#/keys")
    page.get_by_text("Choose a key").wait_for(state="attached")
    page.goto(f"/#/keys?key={quote(key, safe=':')}")
    page.locator(".detail :is(pre.value, tbody tr)").first.wait_for()


def button(within: Any, name: str) -> Any:
    """The first button with exactly this name."""
    return within.get_by_role("button", name=name, exact=True).first


def submit(page: Any, verb: str) -> None:
    """Press a button of the open dialog, and wait until that has closed it."""
    button(page.locator("dialog"), verb).click()
    page.locator("dialog").wait_for(state="detached")


def refusal(page: Any, verb: str) -> str:
    """Press a button of the open dialog, and return the one notice that this brings."""
    button(page.locator("dialog"), verb).click()
    return str(page.locator("dialog .notice").inner_text())


def listed(page: Any, summary: str) -> list[str]:
    """The keys in sight, once the line below the list says `summary`."""
    page.locator(".foot").get_by_text(summary, exact=True).wait_for()
    return list(page.locator("#keys .name").all_inner_texts())


def typed(page: Any, command: str) -> str:
    """Run a command in the Console view, and return what it shows as the reply."""
    count = page.locator(".turn").count()
    page.get_by_label("Command").fill(command)
    page.keyboard.press("Enter")
    return str(page.locator(".turn").nth(count).locator("pre").inner_text())

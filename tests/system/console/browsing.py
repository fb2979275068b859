"""What the tests in the browser do again and again.

The page draws a view some time after the URL has changed, and opens a dialog or moves the focus
a frame later still. Playwright's `click` and `fill` wait for a visible element; `press` and
`inner_text` take any element, also one of the old view; `count` and `all_inner_texts` never wait.
So before those, wait for something that only the new state has.
"""

from __future__ import annotations

import time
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


def visit(page: Any, place: str) -> None:
    """Go to another view, and wait until it has replaced the old one and has the statistics."""
    page.goto(f"/#/{place}")
    page.locator(f"main.{place.partition('?')[0]}").wait_for()
    wait_for_stats(page)


def wait_for_stats(page: Any) -> None:
    """The first statistics add lines to the sidebar, which moves its links and buttons."""
    page.locator("aside .state").wait_for(state="attached")


def show(page: Any, key: bytes) -> None:
    """Go to a key, and wait until its value is there."""
    visit(page, "keys")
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


def scroll_to(page: Any, target: Any) -> None:
    """Press End in the list of keys, which loads more of them, until `target` is there."""
    deadline = time.monotonic() + 3 * DEADLINE_S  # for dozens of requests
    while not target.count():
        assert time.monotonic() < deadline, f"the list has not reached {target}"
        page.locator("#keys").press("End")


def typed(page: Any, command: str) -> str:
    """Run a command in the Console view, and return what it shows as the reply."""
    page.get_by_label("Command", exact=True).fill(command)
    count = page.locator(".turn").count()  # only now is the view there, with its earlier replies
    page.keyboard.press("Enter")
    return str(page.locator(".turn").nth(count).locator("pre").inner_text())

"""The console never shows old figures as current, and no request waits for ever."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from tests.server.serving import Client, serving
from tests.system.console.browsing import button, opened, refusal, show, submit, typed, visit
from tests.system.e2e.cluster import until

# From now on the server takes requests and never answers, like a process that is stopped.
HANG = """() => {
  window.answering = window.fetch;
  window.fetch = (path, { signal }) => new Promise((_, reject) => { signal.onabort = reject; });
}"""


def test_a_hung_server_is_not_healthy_and_a_write_to_it_is_unknown(
    page: Any, server: Client
) -> None:
    page.clock.install()
    visit(page, "overview")
    page.locator(".tiles").wait_for()
    page.evaluate(HANG)
    page.clock.run_for(8000)
    page.locator("aside").get_by_text("no answer").wait_for()
    assert "does not answer. What you see is from" in page.locator(".notice").inner_text()
    page.evaluate("void (window.fetch = window.answering)")
    page.clock.fast_forward(20_000)
    page.locator(".notice.old").wait_for(state="detached")

    visit(page, "keys")
    button(page, "New").click()
    page.get_by_label("Key", exact=True).fill("k")
    page.evaluate(HANG)
    button(page, "Create").click()
    page.clock.fast_forward(16_000)
    page.locator("dialog").get_by_text("may have been saved").wait_for()


def test_the_nodes_of_a_dead_leader_are_marked_as_old(browser: Any, tmp_path: Path) -> None:
    options = {"http_port": 0, "frame_port": 0, "cluster": "new", "durability": "sync"}
    with serving(tmp_path, **options) as running, opened(browser, running) as page:
        page.clock.install()
        visit(page, "nodes")
        page.locator(".badge.leader").wait_for()
        running.stop()
        page.clock.fast_forward(2500)
        page.locator("aside").get_by_text("no answer").wait_for()
        assert "What you see is from" in page.locator(".notice.bad").inner_text()
        assert page.locator(".notice.good").count() == 0
        assert page.locator(".notice.old ~ .view .badge.leader").count() == 1


def test_a_blocking_command_is_shown_and_cancelled(page: Any, server: Client) -> None:
    def blocked() -> bool:
        return b"blocked_clients:1" in server.ask(b"INFO", b"clients")

    visit(page, "console")
    for _ in range(7):
        page.get_by_label("Command", exact=True).fill("BLPOP work 0")
        page.keyboard.press("Enter")
    page.locator(".turn").nth(6).wait_for()
    until(blocked, "the first line to block")
    assert page.evaluate("fetch('./livez').then(response => response.ok)")
    button(page, "Cancel").click()
    assert "may or may not have run" in page.locator(".turn pre").first.inner_text()
    assert page.locator(".turn pre").nth(6).inner_text() == "Cancelled before it was sent."
    until(lambda: not blocked(), "the server to end the command")
    assert typed(page, "RPUSH work job") == "1"
    assert server.ask(b"LLEN", b"work") == 1


def test_a_user_sees_own_refusals_and_nothing_of_the_user_before(
    browser: Any, tmp_path: Path
) -> None:
    def log_in(name: str) -> None:
        page.get_by_label("User").fill(name)
        page.get_by_label("Password").fill("secret")
        page.keyboard.press("Enter")

    with (
        serving(tmp_path, http_port=0, password="secret") as running,
        running.connect() as root,
        opened(browser, running) as page,
    ):
        root.ask(b"AUTH", b"secret")
        root.ask(*b"ACL SETUSER eve on >secret ~* +@read +acl|whoami +slowlog|get".split())
        root.ask(*b"CONFIG SET slowlog-log-slower-than 0".split())
        root.ask(b"SET", b"k", b"v")
        page.goto("/#/overview")
        log_in("default")
        page.locator(".tiles").wait_for()
        button(page, "Log out default").click()
        log_in("eve")
        page.get_by_text("You have no permission").wait_for()
        assert page.locator(".tiles, aside .state, aside small").count() == 0

        page.goto("/#/activity")
        button(page, "Clear").click()
        page.locator(".notice", has_text="slowlog|reset").wait_for()
        page.goto("/#/keys?key=k")
        button(page, "Delete").click()
        assert "may not change keys" in refusal(page, "Delete")


def test_a_time_to_live_is_current_in_the_list_and_at_the_key(page: Any, server: Client) -> None:
    page.clock.install()
    server.ask(b"SET", b"k", b"v", b"EX", b"7195")
    show(page, b"k")
    in_list = page.locator("#keys small")
    assert in_list.inner_text() == "1\xa0h 59\xa0min"
    button(page, "Time to live").click()
    page.get_by_label("Expires in").fill("99999999999999999999d")
    assert "at most 1,000 years" in refusal(page, "Save")
    page.get_by_label("Expires in").fill("")
    submit(page, "Save")
    in_list.wait_for(state="detached")

    button(page, "Time to live").click()
    page.get_by_label("Expires in").fill("10m")
    submit(page, "Save")
    in_list.wait_for()
    page.clock.fast_forward(270_000)
    page.get_by_text("expires in 5 min").wait_for()
    server.ask(b"PEXPIREAT", b"k", b"1")
    page.clock.fast_forward(340_000)
    page.get_by_text("There is no such key").wait_for()
    page.locator("#keys").get_by_text("gone").wait_for()


def test_an_estimated_count_says_so_and_is_near(browser: Any, tmp_path: Path) -> None:
    with (
        serving(tmp_path, http_port=0, engine="lsm", durability="none") as running,
        running.connect() as client,
        opened(browser, running) as page,
    ):
        client.ask(b"ACL", b"SETUSER", b"ada")
        for estimate in (b"db0:keys=1200", b"db0:keys=2400"):
            client.ask(b"MSET", *[word for n in range(12_000) for word in (b"k%d" % n, b"")])
            client.ask(b"SAVE")
            assert estimate in client.ask(b"INFO", b"keyspace")
        for view in ("overview", "storage", "keys"):
            visit(page, view)
            page.get_by_text("about 12,000").wait_for()

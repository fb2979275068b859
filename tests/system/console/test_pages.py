"""The console's views, its keyboard, typed commands and the login."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from tests.server.serving import Client, serving
from tests.system.console.browsing import (
    MARKUP,
    listed,
    opened,
    scroll_to,
    typed,
    visit,
    wait_for_stats,
)


def test_every_view_is_accessible_logs_no_error_and_loads_nothing_external(
    page: Any, server: Client
) -> None:
    axe = pytest.importorskip("axe_playwright_python.sync_playwright").Axe()
    server.ask(b"HSET", b"cart:1", b"apple", b"3")
    server.ask(b"SET", b"product:1", b'{"price": 3}', b"EX", b"10000")
    for command in (b"ZADD z 1 a", b"RPUSH l a", b"SADD s a", b"XADD x * a 1"):
        server.ask(*command.split())
    heard: list[str] = []
    page.on("console", lambda message: heard.append(message.text))
    page.on("pageerror", lambda error: heard.append(str(error)))
    page.on("request", lambda request: heard.append(request.url) if _is_foreign(request) else None)
    for place, scheme, there in (
        ("overview", "dark", "figure"),
        ("keys?key=cart:1", "light", "td"),
        ("keys?key=product:1", "dark", "pre"),
        ("activity", "dark", "table"),
        ("nodes", "light", "h2"),
        ("storage", "light", "table"),
        ("console", "light", "input"),
    ):
        page.emulate_media(color_scheme=scheme)
        page.set_viewport_size({"width": 1280, "height": 800})  # a narrow page hides the list
        visit(page, place)
        page.locator(f"main {there}").first.wait_for()
        if place.startswith("keys"):
            listed(page, "6 keys")
            page.get_by_label("Key prefixes").wait_for(state="attached")
        for width in (1280, 390):
            page.set_viewport_size({"width": width, "height": 800})
            found = axe.run(page).response["violations"]
            assert not found, (place, width, json.dumps(found, indent=1)[:3000])
    assert heard == []


def _is_foreign(request: Any) -> bool:
    return not request.url.startswith(("http://127.0.0.1:", "http://localhost:"))


def test_keys_are_found_read_and_edited_by_keyboard(page: Any, server: Client) -> None:
    for number in range(20):
        server.ask(b"SET", b"a:%02d" % number, b"")
    server.ask(b"SET", b"b:<b>", MARKUP.encode())
    page.goto("/")
    page.locator("main figure").first.wait_for()
    page.keyboard.press("/")
    page.locator("#search:focus").wait_for()
    page.keyboard.type("b:")
    page.get_by_text("1 key", exact=True).wait_for()
    page.keyboard.press("ArrowDown")
    page.keyboard.press("ArrowDown")
    assert page.locator("pre.value").inner_text() == MARKUP
    page.wait_for_url(lambda url: url.endswith("/#/keys?prefix=b:&key=b:%3Cb%3E"))
    page.keyboard.press("e")
    page.locator("textarea.value:focus").fill("new")
    page.keyboard.press("Control+Enter")
    page.locator("pre.value >> text=new").wait_for()
    assert server.ask(b"GET", b"b:<b>") == b"new"
    page.reload()  # the URL says where one is
    page.locator("pre.value >> text=new").wait_for()
    page.keyboard.press("Escape")
    page.locator("text=Choose a key").wait_for()
    page.keyboard.press("?")
    page.locator("dialog[open]").wait_for()
    page.keyboard.press("Escape")
    page.locator("dialog").wait_for(state="detached")
    assert page.evaluate("window.ran") is None


def test_another_database_is_chosen_where_there_is_one(page: Any, server: Client) -> None:
    server.ask(b"SET", b"k", b"of 0")
    server.ask(b"SELECT", b"3")
    server.ask(b"SET", b"k", b"of 3")
    page.goto("/#/keys?key=k")
    page.locator("pre.value >> text=of 0").wait_for()
    page.get_by_label("Database").select_option("3")
    page.get_by_text("Choose a key").wait_for()  # until then the list is that of database 0
    page.get_by_role("option").filter(has_text="k").click()
    page.locator("pre.value >> text=of 3").wait_for()
    page.wait_for_url(lambda url: url.endswith("/#/keys?database=3&key=k"))


def test_a_lost_race_is_shown_and_loses_nothing(page: Any, server: Client) -> None:
    server.ask(b"SET", b"k", b"1\r\n", b"EX", b"1000")
    page.goto("/#/keys?key=k")
    page.get_by_role("button", name="Edit").click()
    page.locator("textarea.value").fill("mine\n")
    server.ask(b"SET", b"k", b"theirs", b"KEEPTTL")
    page.get_by_role("button", name="Save").click()
    page.locator(".notice pre >> text=theirs").wait_for()
    assert server.ask(b"GET", b"k") == b"theirs"
    page.get_by_role("button", name="Save anyway").click()
    page.locator("pre.value >> text=mine").wait_for()
    assert server.ask(b"GET", b"k") == b"mine\r\n"  # with the line ends it had
    assert server.ask(b"TTL", b"k") > 0


TYPES: list[tuple[str, str, dict[str, str], list[bytes], Any]] = [
    # type, what the form is given, what is edited then, what reads it, what that replies
    ("hash", "a=1", {"Value": "2\n3"}, [b"HGETALL"], [b"a", b"2\n3"]),
    ("list", "x\ny", {"Value": "2"}, [b"LRANGE", b"0", b"-1"], [b"2", b"y"]),
    ("set", "x", {"Member": "2"}, [b"SMEMBERS"], [b"2"]),
    (
        "sorted set",
        "x=1",
        {"Score": "2.5"},
        [b"ZRANGE", b"0", b"-1", b"WITHSCORES"],
        [b"x", b"2.5"],
    ),
    ("stream", "a=1", {}, [b"XLEN"], 1),
]


def test_each_type_is_made_edited_and_emptied(page: Any, server: Client) -> None:
    dialog = page.locator("dialog")

    def press(name: str) -> None:
        dialog.get_by_role("button", name=name).click()
        dialog.wait_for(state="detached")

    page.goto("/#/keys")
    for kind, given, edited, (command, *options), there in TYPES:
        page.get_by_role("button", name="New").click()
        dialog.get_by_label("Key", exact=True).fill(kind)
        dialog.locator("select").select_option(kind)
        dialog.locator("textarea").fill(given)
        press("Create")
        page.locator(f"h2 >> text={kind}").wait_for()
        page.locator("tbody tr").first.wait_for()
        if edited:
            page.get_by_role("button", name="Edit").first.click()
            for label, text in edited.items():
                dialog.get_by_label(label).fill(text)
            press("Save")
        assert server.ask(command, kind.encode(), *options) == there
        for _ in given.split("\n"):
            page.get_by_role("button", name="Remove").first.click()
            press("Remove")
        page.locator("text=There is no such key").or_(page.locator("text=0 of 0")).wait_for()


def test_the_console_runs_commands_and_writes_what_they_reply(page: Any, server: Client) -> None:
    page.goto("/#/console")
    for command, written in (
        ('HSET h "a b" \\x', "1"),
        ("HGETALL h", "a b  \\x"),
        ('ECHO {"a":1}', '{"a":1}'),
        ("ZADD z 1 a inf b", "2"),
        ("ZRANGE z 0 -1 WITHSCORES", "1) 1) a\n   2) 1\n2) 1) b\n   2) inf"),
        ("GET h", "Operation against a key holding the wrong kind of value"),
    ):
        assert typed(page, command) == written


def test_select_in_the_console_holds_for_later_lines_and_views(page: Any, server: Client) -> None:
    server.ask(b"SET", b"victim", b"of 0")
    visit(page, "console")
    assert typed(page, "select 3") == "OK"
    assert "out of range" in typed(page, "SELECT 99")
    assert page.locator(".prompt").inner_text() == "db 3 ›"
    assert typed(page, "DEL victim") == "0"
    typed(page, "SET other x")
    page.get_by_role("link", name="Keys").click()
    page.locator("#keys >> text=other").wait_for()
    page.get_by_role("link", name="Console").click()
    assert typed(page, "GET other") == "x"
    assert typed(page, "SELECT 0") == "OK"
    assert typed(page, "GET victim") == "of 0"


def test_the_console_refuses_what_only_a_lasting_session_can_do(page: Any) -> None:
    page.goto("/#/console")
    for command in ("multi", "WATCH k", "AUTH a b", "Client SetName n", "ACKS 1", "READONLY"):
        assert "needs a connection that lasts" in typed(page, command)
    assert typed(page, "CLIENT ID").isdigit()


def test_a_long_list_of_keys_keeps_few_in_the_document(page: Any, server: Client) -> None:
    for start in range(0, 3000, 1000):
        pairs = [word for n in range(start, start + 1000) for word in (b"k%05d" % n, b"")]
        server.ask(b"MSET", *pairs)
    page.goto("/#/keys")
    page.locator("#keys >> text=k00000").wait_for()
    scroll_to(page, page.locator("#keys >> text=k02999"))
    assert page.locator("#keys li").count() < 100


def test_a_login_is_asked_for_and_the_user_sees_only_what_acl_permits(
    browser: Any, tmp_path: Path
) -> None:
    with (
        serving(tmp_path, http_port=0, password="secret") as running,
        running.connect() as root,
        opened(browser, running) as page,
    ):
        root.ask(b"AUTH", b"secret")
        root.ask(
            b"ACL", b"SETUSER", b"eve", b"on", b">evesecret", b"~eve:*", b"+@read", b"+acl|whoami"
        )
        root.ask(b"SET", b"eve:1", b"hers")
        root.ask(b"SET", b"other", b"not hers")
        page.goto("/#/keys?prefix=eve:&key=eve:1")
        page.get_by_label("User").fill("eve")
        page.get_by_label("Password").fill("wrong")
        page.keyboard.press("Enter")
        page.get_by_role("alert").wait_for()
        page.get_by_label("Password").fill("evesecret")
        page.keyboard.press("Enter")
        page.locator("pre.value >> text=hers").wait_for()
        page.goto("/#/keys?key=other")
        page.locator(".detail >> text=You have no permission").wait_for()
        page.goto("/#/overview")
        page.locator("main.overview >> text=You have no permission").wait_for()


def test_no_password_is_stored_and_logging_out_is_there_at_every_width(
    browser: Any, tmp_path: Path
) -> None:
    with (
        serving(tmp_path, http_port=0, password="secret") as running,
        opened(browser, running) as page,
    ):
        page.goto("/#/console")
        for width in (1280, 900, 320):
            page.set_viewport_size({"width": width, "height": 700})
            page.get_by_label("Password").fill("secret")
            page.keyboard.press("Enter")
            page.get_by_label("Command").press("ArrowUp")
            assert page.get_by_label("Command").input_value() == ""
            assert page.locator(".turn").count() == 0
            assert typed(page, "ACL SETUSER bob on >hunter2") == "OK"
            assert typed(page, "PING") == "PONG"
            wait_for_stats(page)
            page.locator("html[data-theme]").wait_for()  # it is stored when it is applied
            stored = page.evaluate("[{...sessionStorage}, {...localStorage}, document.cookie]")
            assert stored == [{}, {"marram-theme": "auto"}, ""]
            button = page.get_by_role("button", name="Log out default")
            box = button.bounding_box()
            assert 0 <= box["x"] <= width - box["width"]
            button.click()


def test_the_servers_own_keyspace_is_not_offered(page: Any, server: Client) -> None:
    server.ask(b"ACL", b"SETUSER", b"kept-in-keyspace-16")
    server.ask(b"SELECT", b"3")
    server.ask(b"SET", b"k", b"v")
    page.goto("/#/keys")
    page.get_by_label("Database").wait_for()
    assert page.get_by_label("Database").locator("option").all_inner_texts() == ["db 0", "db 3"]
    visit(page, "storage")
    numbers = page.get_by_label("Databases").locator("td:first-child")
    numbers.first.wait_for()
    assert "16" not in numbers.all_inner_texts()


def test_a_note_takes_the_place_of_all_is_well(page: Any) -> None:
    def with_a_note(route: Any) -> None:
        stats = route.fetch().json()
        stats["server"]["notes"] = [{"text": "this server is odd", "advice": "Even it"}]
        route.fulfill(json=stats)

    page.route("**/v1/stats", with_a_note)
    page.goto("/")
    assert page.locator(".notice.warning").inner_text() == "Note: this server is odd. Even it."
    assert page.locator(".server .state").inner_text() == "1 note"
    page.unroute_all(behavior="ignoreErrors")


def test_a_problem_that_fails_requests_comes_first_and_in_red(page: Any) -> None:
    def with_problems(route: Any) -> None:
        stats = route.fetch().json()
        stats["server"]["problems"] = [
            {"text": "a node does not answer", "advice": "Start it", "refuses": ""},
            {"text": "no leader", "advice": "Start the others", "refuses": "all"},
        ]
        route.fulfill(json=stats)

    page.route("**/v1/stats", with_problems)
    page.goto("/")
    assert page.locator(".notice.bad:first-child").inner_text() == "No leader. Start the others."
    assert page.locator(".notice.warning").inner_text() == "A node does not answer. Start it."
    page.unroute_all(behavior="ignoreErrors")

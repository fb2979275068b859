"""No click destroys what the user has not seen, and a write without an answer is unknown."""

from __future__ import annotations

from typing import Any

from tests.server.serving import Client
from tests.system.console.browsing import button, refusal, show, submit, visit


def lose_response(page: Any, word: str) -> None:
    """The server runs the next request with this word, but its response never arrives."""

    def lose(route: Any) -> None:
        if lost or f'"{word}"' not in route.request.post_data:
            return route.fallback()
        lost.append(route.fetch())
        return route.abort()

    lost: list[Any] = []
    page.route("**/v1/command", lose)


def test_a_repeated_click_or_key_overrides_no_warning(page: Any, server: Client) -> None:
    server.ask(b"SET", b"k", b"[1]")
    show(page, b"k")
    button(page, "Edit").click()
    server.ask(b"SET", b"k", b"theirs")
    for text, warning in (("[2", "The value was JSON"), ("[2]", "Another client")):
        page.locator("textarea.value").fill(text)
        for _ in range(2):
            button(page, "Save").dblclick()
            page.get_by_text(warning).wait_for()
    # The second click of a double click must not press a button that has moved below the pointer.
    button(page, "Save anyway").dispatch_event("click", {"detail": 2})
    button(page, "Cancel").click()
    page.locator("pre.value", has_text="theirs").wait_for()

    server.ask(b"ZADD", b"z", b"1", b"m")
    show(page, b"z")
    button(page, "Edit").click()
    page.get_by_label("Score").fill("2")
    server.ask(b"ZADD", b"z", b"3", b"m")
    for _ in range(2):
        with page.expect_response(lambda got: got.status == 409):
            page.get_by_label("Score").press("Enter")
        button(page, "Save anyway").wait_for()
    assert (server.ask(b"GET", b"k"), server.ask(b"ZSCORE", b"z", b"m")) == (b"theirs", b"3")


def test_an_element_of_a_list_that_has_moved_is_not_overwritten(page: Any, server: Client) -> None:
    server.ask(b"RPUSH", b"k", b"same", b"same", b"last")
    show(page, b"k")
    button(page.locator("tbody tr").nth(1), "Edit").click()
    page.locator("dialog textarea").fill("mine")
    server.ask(b"LPUSH", b"k", b"new")
    assert "The list has moved" in refusal(page, "Save")
    assert button(page, "Save anyway").count() == 0
    submit(page, "Cancel")
    page.get_by_text("4 of 4").wait_for()
    assert server.ask(b"LRANGE", b"k", b"0", b"-1") == [b"new", b"same", b"same", b"last"]


def test_typed_text_is_discarded_only_after_a_question(page: Any, server: Client) -> None:
    def declined(act: Any) -> None:
        with page.expect_event("dialog"):
            act()

    page.on("dialog", lambda question: question.accept() if agrees else question.dismiss())
    agrees = False
    server.ask(b"MSET", b"k", b"old", b"other", b"")
    show(page, b"k")
    button(page, "New").click()
    value = page.locator("dialog textarea")
    value.fill("draft")
    value.hover()
    page.mouse.down()
    page.mouse.move(5, 5)
    page.mouse.up()
    declined(lambda: page.mouse.click(5, 5))
    declined(lambda: page.keyboard.press("Escape"))
    assert page.locator("dialog[open] textarea").input_value() == "draft"
    submit(page, "Cancel")

    button(page, "Edit").click()
    editor = page.locator("textarea.value")
    editor.fill("draft")
    button(page, "Time to live").click()
    page.get_by_label("Expires in").fill("1h")
    submit(page, "Save")
    server.ask(b"SET", b"k", b"theirs")
    button(page, "Refresh").click()
    page.get_by_text("does not expire").wait_for()
    declined(lambda: editor.press("Escape"))
    declined(page.locator("#keys").get_by_text("other").click)
    declined(page.get_by_role("link", name="Storage").click)
    page.wait_for_url("**/#/keys?key=k")
    assert editor.input_value() == "draft"
    button(page, "Save").click()
    page.locator(".notice pre", has_text="theirs").wait_for()
    agrees = True
    page.get_by_role("link", name="Storage").click()
    page.locator("main.storage").wait_for()


def test_a_write_without_an_answer_is_unknown_and_not_repeated(page: Any, server: Client) -> None:
    server.ask(b"RPUSH", b"list", b"a")
    show(page, b"list")
    button(page, "Add").click()
    page.locator("dialog textarea").fill("b")
    lose_response(page, "RPUSH")
    for _ in range(2):
        assert "may have been saved" in refusal(page, "Add")
    submit(page, "Cancel")
    page.get_by_text("2 of 2").wait_for()

    server.ask(b"SET", b"k", b"old")
    show(page, b"k")
    button(page, "Edit").click()
    page.locator("textarea.value").fill("mine")
    lose_response(page, "SET")
    button(page, "Save").click()
    button(page, "Save anyway").click()
    page.locator("pre.value", has_text="mine").wait_for()
    page.unroute_all(behavior="ignoreErrors")


def test_a_write_that_the_browser_repeats_runs_once(page: Any, server: Client) -> None:
    def repeat(route: Any) -> None:
        """Send it twice, as Chromium does if a reused connection breaks before the response."""
        if '"RPUSH"' in route.request.post_data:
            route.fetch()
        route.fallback()

    server.ask(b"RPUSH", b"list", b"a")
    show(page, b"list")
    button(page, "Add").click()
    page.locator("dialog textarea").fill("b")
    page.route("**/v1/command", repeat)
    assert "may have been saved" in refusal(page, "Add")
    assert server.ask(b"LRANGE", b"list", b"0", b"-1") == [b"a", b"b"]
    page.unroute_all(behavior="ignoreErrors")


def test_a_key_that_has_changed_is_deleted_only_after_a_question(page: Any, server: Client) -> None:
    for make, change in (b"SET k 1", b"SET k 2"), (b"HSET k f 1", b"HSET k f 2"):
        server.ask(*make.split())
        show(page, b"k")
        button(page, "Delete").click()
        server.ask(*change.split())
        assert "has changed the key" in refusal(page, "Delete")
        assert server.ask(b"EXISTS", b"k") == 1
        submit(page, "Delete anyway")
        assert server.ask(b"EXISTS", b"k") == 0


def test_an_unchanged_key_of_any_type_is_deleted_at_once(page: Any, server: Client) -> None:
    for command in (b"HSETEX h EX 99 FIELDS 1 f 1", b"SADD s a b", b"XADD x * a 1", b"SET t \xff"):
        server.ask(*command.split())
        show(page, command.split()[1])
        button(page, "Delete").click()
        submit(page, "Delete")
    assert server.ask(b"DBSIZE") == 0


def test_an_edit_keeps_the_place_in_a_long_collection(page: Any, server: Client) -> None:
    server.ask(b"RPUSH", b"k", *[b"item-%d" % n for n in range(450)])
    show(page, b"k")
    page.locator("button.more").click()
    row = page.locator("tbody tr").nth(350)
    row.get_by_text("Edit").click()
    page.locator("dialog textarea").fill("mine")
    place = row.bounding_box()["y"]
    submit(page, "Save")
    assert ("mine" in row.inner_text(), row.bounding_box()["y"]) == (True, place)


def test_a_suggested_command_keeps_the_typed_line(page: Any) -> None:
    visit(page, "console")
    line = page.get_by_label("Command", exact=True)
    line.fill("SET k draft")
    button(page, "INFO").click()
    page.locator(".turn pre").wait_for()
    assert line.input_value() == "SET k draft"

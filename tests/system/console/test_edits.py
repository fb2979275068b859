"""A change in the console changes what the user saw and asked for, and nothing else."""

from __future__ import annotations

from typing import Any

from marram.foundation.protocol.replies import Simple
from tests.server.serving import Client
from tests.system.console.browsing import button, listed, refusal, show, submit

LATER = b"4000000000123"  # ms since 1970
# The button says "Copied" for only two seconds, which a test that polls could miss.
LOG_COPIED = """button => new MutationObserver(() => console.debug(button.textContent))
  .observe(button, { subtree: true, childList: true, characterData: true })"""


def edit(page: Any, text: str | None) -> None:
    """Edit the first element. None: save it as it is."""
    button(page, "Edit").click()
    if text is not None:
        page.locator("dialog :is(textarea, input)").fill(text)
    submit(page, "Save")


def test_an_edit_keeps_the_expiry_of_the_key(page: Any, server: Client) -> None:
    for make, read, there in (
        (b"SADD k 1", b"SMEMBERS k", [b"2"]),
        (b"HSET k f 1", b"HVALS k", [b"2"]),
        (b"RPUSH k 1", b"LRANGE k 0 -1", [b"2"]),
        (b"ZADD k 12345678901234567890 m", b"ZSCORE k m", b"2"),
    ):
        server.ask(b"DEL", b"k")
        server.ask(*make.split())
        server.ask(b"PEXPIREAT", b"k", LATER)
        for text in (None, "2"):
            show(page, b"k")
            edit(page, text)
        assert server.ask(*read.split()) == there
        assert server.ask(b"PEXPIRETIME", b"k") == int(LATER)


def test_an_edit_keeps_a_fields_expiry_name_and_line_ends(page: Any, server: Client) -> None:
    server.ask(b"HSET", b"k", b"\xff\n", b"\r\n\x00a\r\n")
    server.ask(b"HPEXPIREAT", b"k", LATER, b"FIELDS", b"1", b"\xff\n")
    show(page, b"k")
    assert "expires in" in page.locator("tbody").inner_text()
    button(page, "Edit").click()
    page.locator("dialog textarea:focus").press("Control+End")
    page.keyboard.type("b\n")
    submit(page, "Save")
    assert server.ask(b"HGETALL", b"k") == [b"\xff\n", b"\r\n\x00a\r\nb\r\n"]
    assert server.ask(b"HPEXPIRETIME", b"k", b"FIELDS", b"1", b"\xff\n") == [int(LATER)]


def test_an_edit_keeps_the_formatting_of_json(page: Any, server: Client) -> None:
    stored = b'{ "id":1234567890123456789,\t"id": 1.0 }'
    server.ask(b"SET", b"k", stored, b"PXAT", LATER)
    show(page, b"k")
    button(page, "Edit").click()
    editor = page.locator("textarea.value:focus")
    editor.press("Control+End")
    page.keyboard.type("\n")
    assert editor.evaluate("editor => editor.spellcheck") is False
    with page.expect_response("**/v1/stats"):  # the user was in another tab
        page.evaluate("document.dispatchEvent(new Event('visibilitychange'))")
    button(page, "Save").click()
    page.locator("pre.value").wait_for()
    assert server.ask(b"GET", b"k") == stored + b"\n"
    assert server.ask(b"PEXPIRETIME", b"k") == int(LATER)


def test_an_edit_that_breaks_json_is_saved_only_at_the_second_try(
    page: Any, server: Client
) -> None:
    server.ask(b"SET", b"k", b'{"a":1}')
    show(page, b"k")
    button(page, "Edit").click()
    page.locator("textarea.value").fill('{"a":2,}')
    button(page, "Save").click()
    page.get_by_text("The value was JSON").wait_for()
    assert server.ask(b"GET", b"k") == b'{"a":1}'
    button(page, "Save anyway").click()
    page.locator("pre.value").wait_for()
    assert server.ask(b"GET", b"k") == b'{"a":2,}'

    server.ask(b"HSET", b"h", b"f", b"[1]")
    show(page, b"h")
    button(page, "Edit").click()
    page.locator("dialog textarea").fill("[1,")
    assert "The value was JSON" in refusal(page, "Save")
    assert server.ask(b"HGET", b"h", b"f") == b"[1]"
    submit(page, "Save anyway")
    assert server.ask(b"HGET", b"h", b"f") == b"[1,"


def test_a_value_that_the_form_would_alter_cannot_be_edited(page: Any, server: Client) -> None:
    server.ask(b"RPUSH", b"k", b"a\r\nb\n", b"a\rb", b"\xff")
    show(page, b"k")
    assert button(page, "Edit").count() == 0


def test_a_key_that_has_expired_does_not_come_back(page: Any, server: Client) -> None:
    server.ask(b"RPUSH", b"k", b"a")
    show(page, b"k")
    button(page, "Add").click()
    server.ask(b"PEXPIREAT", b"k", b"1")
    assert "has expired" in refusal(page, "Add")
    assert server.ask(b"EXISTS", b"k") == 0


def test_the_time_to_live_is_shown_and_changes_only_if_typed(page: Any, server: Client) -> None:
    server.ask(b"SET", b"k", b"v", b"EX", b"90000")
    expires = server.ask(b"PEXPIRETIME", b"k")
    show(page, b"k")
    button(page, "Time to live").click()
    assert page.get_by_label("Expires in").input_value().startswith("1\xa0d")
    submit(page, "Save")
    assert server.ask(b"PEXPIRETIME", b"k") == expires
    button(page, "Time to live").click()
    page.get_by_label("Expires in").fill("")
    submit(page, "Save")
    assert server.ask(b"TTL", b"k") == -1


def test_an_existing_key_is_not_created_again(page: Any, server: Client) -> None:
    server.ask(b"HSET", b"k", b"f", b"old")
    show(page, b"k")
    button(page, "Add").click()
    page.get_by_label("Field").fill("f")
    assert refusal(page, "Add") == "That field already exists. Nothing was saved."
    submit(page, "Cancel")
    button(page, "New").click()
    page.get_by_label("Key", exact=True).fill("k")
    assert refusal(page, "Create") == "A key of that name already exists. Nothing was changed."
    assert server.ask(b"HGETALL", b"k") == [b"f", b"old"]


def test_a_lost_race_for_a_field_is_one_message(page: Any, server: Client) -> None:
    server.ask(b"HSET", b"k", b"f", b"old")
    show(page, b"k")
    button(page, "Edit").click()
    page.locator("dialog textarea").fill("mine")
    server.ask(b"HSET", b"k", b"f", b"theirs")
    assert refusal(page, "Save").endswith("theirs\nSave anyway")
    submit(page, "Save anyway")
    assert server.ask(b"HGET", b"k", b"f") == b"mine"


def test_a_key_is_renamed_and_replaces_another_only_if_asked(page: Any, server: Client) -> None:
    server.ask(b"SET", b"a\xff\\", b"mine", b"PXAT", LATER)
    server.ask(b"SET", b"taken", b"theirs")
    show(page, b"a\xff\\")
    button(page, "Rename").click()
    page.get_by_label("New name").and_(page.locator(":focus")).press("End")
    page.keyboard.type("2")
    submit(page, "Rename")
    page.locator(".key-head h2", has_text="2").wait_for()
    assert server.ask(b"GET", b"a\xff\\2") == b"mine"
    button(page, "Rename").click()
    page.get_by_label("New name").fill("taken")
    assert "already exists" in refusal(page, "Rename")
    assert server.ask(b"GET", b"taken") == b"theirs"
    page.get_by_label("Replace a key").check()
    submit(page, "Rename")
    assert listed(page, "1 key") == ["taken"]
    assert server.ask(b"GET", b"taken") == b"mine"
    assert server.ask(b"PEXPIRETIME", b"taken") == int(LATER)


def test_a_name_is_copied_as_it_is(page: Any, server: Client) -> None:
    page.context.grant_permissions(["clipboard-read", "clipboard-write"])
    page.goto("/")
    page.evaluate("void (window.clipboard = navigator.clipboard)")
    for key, text in ((b"a \\b\n", "a \\b\n"), (b"\xff", '"\\xff"'), (b"no TLS", "no TLS")):
        assert server.ask(b"SET", key, b"") == Simple("OK")
        show(page, key)
        if key == b"no TLS":
            page.evaluate("delete Navigator.prototype.clipboard")
        button(page, "Copy name").evaluate(LOG_COPIED)
        with page.expect_console_message(lambda message: message.text == "Copied"):
            button(page, "Copy name").click()
        assert page.evaluate("window.clipboard.readText()") == text

"""The view Queues: figures, jobs, Revive and Drop; for users, on shards, on a shared directory."""

from __future__ import annotations

import json
from types import SimpleNamespace

import pytest

import marram
from tests.cli.test_queues import fill
from tests.server.serving import serving
from tests.server.test_http_queues import handle
from tests.server.two_shards import name_on, two_shards
from tests.system.console.browsing import MARKUP, button, opened, refusal, submit, visit
from tests.system.e2e.process import ServerProcess


@pytest.fixture
def db(running, server):
    with handle(running) as db:
        yield db


def cells(page, table, text):
    """The cells of the row of a table that has this text."""
    row = page.get_by_role("region", name=table, exact=True).locator("tbody tr", has_text=text)
    row.wait_for()
    return [each.replace("\xa0", " ").strip() for each in row.locator("td").all_inner_texts()]


def short_ids(ids):
    return {state: id_.split("-")[2] for state, id_ in ids.items()}


def choose(page, state):
    page.get_by_role("group", name="State").get_by_role("button", name=state).click()
    page.get_by_role("button", name=state, pressed=True).wait_for()


def change(page, verb):
    button(page.locator("tbody"), verb).click()
    submit(page, verb)


def test_the_figures_lead_to_the_jobs_of_each_state(page, db):
    ids = short_ids(fill(db))
    db.queue("idle").put(1)
    visit(page, "queues")
    mails = cells(page, "Queues", "mails")
    assert (mails[:6], mails[6][:5]) == (["mails", "2", "1", "1", "1", "1"], "5 min")
    assert cells(page, "Queues", "idle")[0] == "idle no job running"
    assert cells(page, "Schedules", "every night")[:2] == ["every night", "mails"]
    page.get_by_role("link", name="1 taken job of mails").click()
    assert cells(page, "Jobs", ids["taken"])[1:3] == ['{"is":"taken"}', "web1:77"]
    for state in ("ready", "delayed", "lost", "dead"):
        choose(page, state)
        assert cells(page, "Jobs", ids[state])
    page.get_by_role("link", name=ids["dead"]).click()
    page.locator("pre.value", has_text="dead").wait_for()


def test_names_values_and_reasons_stay_text(page, db):
    name = f"{MARKUP} é:%/~"
    queue = db.queue(name, str, attempts=1)
    queue.put(MARKUP + "a" + "é" * 100)
    queue.take().retry(reason=f"{MARKUP}\x1b")
    visit(page, "queues")
    page.get_by_role("link", name=name, exact=True).click()
    _, value, _, reason, _ = cells(page, "Jobs", "script")
    assert (value.rstrip("é…"), value[-2:], reason) == (MARKUP + "a", "é…", MARKUP + r"\x1b")
    change(page, "Revive")
    assert (queue.counts().ready, page.evaluate("window.ran")) == (1, None)


def test_a_tasks_job_is_shown_as_a_call(page, db):
    task = db.queue("jobs").task(lambda *args, **kwargs: None, name="resize")
    short = task.enqueue(2**63 + 1, 'a":,]', size={"width": [1, 2]}, crop=None).id
    cut = task.enqueue(path=MARKUP + "x" * 200).id
    visit(page, "queues?queue=jobs")
    call = r'resize(9223372036854775809, "a\":,]", size={"width":[1,2]}, crop=null)'
    assert cells(page, "Jobs", short.split("-")[2])[1] == call
    assert cells(page, "Jobs", cut.split("-")[2])[1].startswith('resize(path="<')


def test_a_job_is_dropped_in_each_state_unless_it_has_ended(page, db):
    ids, queue = fill(db), db.queue("mails")
    visit(page, "queues?queue=mails&state=dead")
    button(page.locator("tbody"), "Revive").click()
    queue.drop(ids["dead"])
    assert "no longer dead" in refusal(page, "Revive")
    submit(page, "Cancel")
    for each in ("ready", "due", "delayed", "taken", "lost"):
        choose(page, "ready" if each == "due" else each)
        row = page.locator("tbody tr", has_text=short_ids(ids)[each])
        button(row, "Drop").click()
        submit(page, "Drop")
        row.wait_for(state="detached")
    assert queue.counts() == (0, 0, 0, 0)


def test_every_dead_job_can_be_revived_on_a_phone(page, db):
    queue = db.queue("mails", attempts=1)
    for number in range(101):
        queue.put(number)
        queue.take().retry(reason="the mail server has refused the connection")
    page.set_viewport_size({"width": 360, "height": 700})
    visit(page, "queues?queue=mails&state=dead")
    page.get_by_role("link", name="Next page").click()
    page.get_by_role("link", name="First page").wait_for()
    box = page.get_by_role("button", name="Revive").bounding_box()
    assert box["x"] + box["width"] <= 360
    change(page, "Revive")
    assert queue.counts().dead == 100


def test_only_a_user_who_may_write_revives_a_job(browser, tmp_path):
    with serving(tmp_path, http_port=0) as running, handle(running) as db:
        fill(db)
        with running.connect() as client:
            client.ask(*b"ACL SETUSER reader on >pw ~marram-queues/* +@read".split())
            client.ask(*b"ACL SETUSER writer on >pw ~marram-queues/* +@read +@write".split())
            client.ask(*b"ACL SETUSER default resetpass >secret".split())
        for user in ("reader", "writer"):
            with opened(browser, running) as page:
                page.goto("/#/queues?queue=mails&state=dead")
                page.get_by_label("User").fill(user)
                page.get_by_label("Password").fill("pw")
                button(page, "Log in").click()
                button(page.locator("tbody"), "Revive").click()
                if user == "reader":
                    assert "no permission" in refusal(page, "Revive")
                else:
                    submit(page, "Revive")
                    page.get_by_text("No job is dead.").wait_for()


def test_one_node_shows_and_changes_the_queues_of_all_shards(browser, tmp_path):
    with two_shards(tmp_path) as (first, second), handle(first) as db:
        names = name_on(first), name_on(second)
        for name in names:
            fill(db, name)
        with opened(browser, first) as page:
            for name in names:
                visit(page, "queues")
                page.get_by_role("link", name=f"1 dead job of {name}").click()
                assert cells(page, "Jobs", "no route")[1] == '{"is":"dead"}'
                change(page, "Revive")
                assert db.queue(name).counts().dead == 0
            second.stop()
            visit(page, "queues")
            page.get_by_text("This list is incomplete").wait_for()


def test_a_server_on_a_shared_directory_shows_the_queues_of_its_programs(browser, tmp_path):
    with marram.open(tmp_path / "data", shared=True, linger=0) as db:
        fill(db)
        with ServerProcess(tmp_path / "data", "--http-port", "0") as server:
            running = SimpleNamespace(address=lambda name: ("127.0.0.1", server.ports[name]))
            with opened(browser, running) as page:
                visit(page, "queues?queue=mails&state=dead")
                change(page, "Revive")
            assert db.queue("mails").counts().dead == 0


def test_the_view_is_accessible(page, db):
    axe = pytest.importorskip("axe_playwright_python.sync_playwright").Axe()
    fill(db)
    db.queue("idle").put(1)
    for place, scheme, table in (("", "light", "Queues"), ("?queue=mails", "dark", "Jobs")):
        page.emulate_media(color_scheme=scheme)
        visit(page, f"queues{place}")
        page.get_by_role("region", name=table, exact=True).wait_for()
        for width in (1280, 390):
            page.set_viewport_size({"width": width, "height": 800})
            found = axe.run(page).response["violations"]
            assert not found, (place, width, json.dumps(found, indent=1)[:3000])
            assert page.evaluate("document.documentElement.scrollWidth") <= width

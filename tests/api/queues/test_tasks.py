"""Tasks: names, arguments and results. tests/system/contract has them on each handle."""

from __future__ import annotations

import asyncio
import itertools
import json
import math
import pickle
import sys
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from datetime import date
from functools import partial, wraps
from typing import TYPE_CHECKING, Annotated, Any, NewType
from weakref import WeakValueDictionary

import pydantic
import pytest

import marram
from marram.api.embedded.watch import LocalFeed
from marram.api.queues import endings
from marram.api.queues.outages import Outage
from marram.api.recipes.leases import Lease
from marram.api.recipes.stepping import Stepper
from marram.commands.queue_steps import BURY, LOOK_UP, SUCCEED, SUCCEED_AND_TAKE
from tests.api.client.faces import url_of
from tests.api.queues.test_worker import lose, on_a_loop, working
from tests.api.queues.waiters import waiting
from tests.api.recipes.test_stepping import commands, parked
from tests.server.serving import DEADLINE_S, serving
from tests.simulated.disk import MemoryEnv
from tests.system.e2e.cluster import until

if TYPE_CHECKING:
    from collections.abc import Sized


@dataclass
class Mail:
    to: str
    day: date


class Order(pydantic.BaseModel):
    price: float


class Patch(pydantic.BaseModel):
    name: str | None = None
    parts: dict[str, list[Patch]] = {}


@pydantic.dataclasses.dataclass(slots=True)
class Edit:
    patches: deque[Patch]


@pytest.fixture
def db(tmp_path):
    with marram.open(tmp_path, durability="none") as found:
        yield found


@pytest.fixture
def jobs(db):
    return db.queue("x", attempts=2, backoff=0)


def work(jobs):
    marram.Worker(jobs).run(until_empty=True)


def echo(value):
    return value


def test_a_task_is_still_its_function(jobs):
    task = jobs.task(echo)
    assert (task(7), task.__name__, task.name, task.__wrapped__) == (7, "echo", "echo", echo)
    assert not any(jobs.counts())


def test_a_task_is_pickled_by_its_name_in_its_module(jobs, monkeypatch):
    monkeypatch.setitem(globals(), "echo", jobs.task(echo))
    assert pickle.loads(pickle.dumps(echo)) is echo
    later = pickle.loads(pickle.dumps(echo.using(delay=3600).using(unique="key")))
    assert later.enqueue(1).id == later.enqueue(2).id
    assert jobs.counts().delayed == 1


def test_a_task_with_on_is_not_pickled_because_its_jobs_would_go_to_a_copy(db, jobs, monkeypatch):
    monkeypatch.setitem(globals(), "echo", jobs.task(echo))
    with pytest.raises(marram.InvalidType, match="on="):
        pickle.dumps(echo.using(on=db.batch()))


def test_arguments_and_results_come_back_as_their_annotations_say(jobs):
    @jobs.task
    def typed(
        mail: Mail, order: Order, data: bytes, /, *days: date, text: str = "", **sizes: set[int]
    ) -> tuple[Mail, float, bytes, list[date], str, dict[str, set[int]]]:
        return mail, order.price, data, list(days), text, sizes

    mail, order, day = Mail("ada", date(1815, 12, 10)), Order(price=1e-7), date(2030, 1, 1)
    result = typed.enqueue(mail, order, b"\xff", day, day, text="12", mail={1}, self={2})
    work(jobs)
    assert result.get() == (mail, 1e-7, b"\xff", [day, day], "12", {"mail": {1}, "self": {2}})


def test_a_model_still_knows_which_of_its_fields_were_set(jobs):
    @jobs.task
    def update(first: Patch, *more: Patch, **named: Patch | None) -> list[Patch]:
        return [first, *more, *filter(None, named.values())]

    patches = [Patch(), Patch(name=None), Patch(parts={"a": [Patch(name="b"), Patch()]}), Patch()]
    result = update.enqueue(*patches[:3], none=None, last=patches[3])
    work(jobs)
    assert [each.model_dump(exclude_unset=True) for each in result.get()] == [
        each.model_dump(exclude_unset=True) for each in patches
    ]


def test_a_model_inside_a_dataclass_knows_that_too(jobs):
    @jobs.task
    def apply(edit: Edit) -> Edit:
        return edit

    result = apply.enqueue(Edit(deque([Patch(name="a")])))
    work(jobs)
    assert result.get().patches[0].model_fields_set == {"name"}


@pytest.mark.parametrize("kind", [dict, dict | None, dict[str, dict]])
def test_a_bare_dict_may_have_any_plain_keys(jobs, kind):
    task, counts = jobs.task(annotated(kind)), {7: 1, (1, date.min): 2}
    counts = {"a": counts} if kind == dict[str, dict] else counts
    result = task.enqueue(counts)
    work(jobs)
    assert result.get() == counts
    with pytest.raises(marram.InvalidType):
        task.enqueue([(7, 1)])


def test_values_without_a_usable_annotation_come_back_exactly(jobs):
    @jobs.task
    def unresolved(value: Sized) -> Any:
        return value

    values = [None, "1", b"1", (1, 2), {1: {date.min}}, {"$base64": "AA=="}, -math.inf, 10**30]
    values += ["\ud800", [{"a": -0.0}]]
    results = [task.enqueue(each) for each in values for task in (jobs.task(echo), unresolved)]
    work(jobs)
    assert repr([each.get() for each in results[::2]]) == repr(values)
    assert repr([each.get() for each in results[1::2]]) == repr(values)


def test_a_call_is_stored_as_json_by_the_names_of_its_arguments(db, jobs):
    @jobs.task(name="resize")
    def resize(path: str, width: int = 200, *, day: date | None = None) -> str:
        return f"{path}@{width}"

    result = resize.enqueue("a.png", day=date(2030, 1, 1))
    stored = {"task": "resize", "args": [], "kwargs": {"path": "a.png", "day": "2030-01-01"}}
    assert [entry.value for entry in jobs.entries()] == [stored | {"typed": ["day"]}]
    by_hand = jobs.put({"task": "resize", "args": ["b.png", 7]})
    work(jobs)
    record = db[b"marram-queues/{x}/result/" + result.id.encode()]
    assert json.loads(record) == {"task": "resize", "value": "a.png@200"}
    assert resize.get_result(by_hand).get() == "b.png@7"


def test_wrong_arguments_are_refused_by_enqueue(jobs):
    @jobs.task
    def send(mail: Mail, text: str = "", extra=None, *, headers: dict | None = None): ...

    mail = Mail("ada", date.min)
    for args, kwargs, text in (
        ((), {}, "missing a required argument: 'mail'"),
        ((mail,), {"txt": ""}, "unexpected keyword argument 'txt'"),
        ((mail, "", 1, 2), {}, "too many"),
        (("ada",), {}, "the argument 'mail' of .*send"),
        ((mail, b"bytes"), {}, "the argument 'text'"),
        ((mail,), {"extra": [mail]}, "a Mail is not plain data"),
        ((mail,), {"headers": {"day": mail}}, "declare its type$"),
    ):
        with pytest.raises(marram.InvalidType, match=text):
            send.enqueue(*args, **kwargs)
    assert not any(jobs.counts())


def test_a_decorator_gets_the_arguments_of_a_task_as_they_were_given(jobs):
    def wipe(path, depth=1, dry_run=False, **options): ...

    task = jobs.task(wraps(wipe)(lambda *args, **kwargs: (args, kwargs)))
    calls = [
        (("a", 2, True), {}),
        (("a", 2), {"dry_run": True}),
        (("a",), {"dry_run": True}),
        (("a",), {"depth": 2, "force": True}),
        ((), {"path": "a", "depth": 2}),
    ]
    results = [task.enqueue(*args, **kwargs) for args, kwargs in calls]
    work(jobs)
    assert [result.get() for result in results] == calls


def deployed(db, old, new, *args, **kwargs):
    """Enqueue a call of one version of a task, and let a worker with another version run it."""
    result = db.queue("x").task(old, name="task").enqueue(*args, **kwargs)
    jobs = db.queue("x")
    task = jobs.task(new, name="task")
    work(jobs)
    return task.get_result(result.id)


@pytest.mark.parametrize("by_place", range(3))
def test_arguments_keep_their_names_beside_further_keywords(db, by_place):
    def old(to, subject, **headers): ...

    def new(language="en", subject="", to="", **headers):
        return language, to, subject, headers

    args, kwargs = ("ada", "hi")[:by_place], [("to", "ada"), ("subject", "hi")][by_place:]
    result = deployed(db, old, new, *args, **dict(kwargs), cc="alan")
    assert result.get(0) == ("en", "ada", "hi", {"cc": "alan"})


def test_a_keyword_keeps_its_name_beside_a_positional_only_argument(db):
    def new(to, /, language="en", subject=""):
        return to, language, subject

    result = deployed(db, lambda to, /, subject: None, new, "ada", subject="hi")
    assert result.get(0) == ("ada", "en", "hi")


def annotated(annotation, name="value"):
    def function(value):
        return value

    function.__annotations__ = {name: annotation}
    return function


@pytest.mark.parametrize("value", [date.min, b"abc", (1, 2), {1}, Mail("ada", date.min)])
@pytest.mark.parametrize("lost", [Any, "OnlyForTypeCheckers"])
def test_a_value_is_not_read_without_the_annotation_that_has_stored_it(db, value, lost):
    kind = {tuple: tuple[int, int], set: set[int]}.get(type(value), type(value))
    assert deployed(db, annotated(kind), annotated(lost), value).status == "READY"
    assert "'value' was encoded by a type annotation" in db.queue("x").entries()[0].reason
    if kind is not Mail:
        result = deployed(db, echo, annotated(kind, "return"), value)
        reader = db.queue("x").task(annotated(lost, "return"), name="task")
        with pytest.raises(marram.WrongType, match="result was encoded by a type annotation"):
            reader.get_result(result.id).get(0)


@pytest.mark.parametrize("value", ["a", 1, 0.5, True, None])
def test_a_scalar_outlasts_its_annotation(db, value):
    assert deployed(db, annotated(type(value)), echo, value).get(0) == value


def test_a_value_does_not_lose_its_annotation_by_moving_to_or_from_kwargs(db):
    def named(value: date): ...
    def bare(**others): ...
    def dates(**others: date): ...
    def one_bare(value, **others: date): ...

    for old, new in ((named, bare), (dates, one_bare)):
        db.clear()
        db.queue("x").task(old, name="task").enqueue(value=date.min)
        newer = db.queue("x")
        newer.task(new, name="task")
        work(newer)
        assert ["'value' was encoded by a" in each.reason for each in newer.entries()] == [True]


def test_a_keyword_may_have_the_name_of_a_positional_only_parameter(jobs):
    @jobs.task
    def task(data: bytes, /, **others):
        return data, others

    result = task.enqueue(b"abc", data="abcd")
    work(jobs)
    assert result.get(0) == (b"abc", {"data": "abcd"})


def test_a_parameter_can_get_an_annotation_while_its_jobs_wait(db):
    for kind, value in ((date, date.min), (bytes, b"abc"), (dict[int, int], {1: 2})):
        assert deployed(db, echo, annotated(kind), value).get(0) == value
    assert deployed(db, echo, annotated(int), date.min).status == "READY"


@pytest.mark.parametrize(
    ("old", "new", "value"),
    [
        (bytes, str, b"abc"),
        (str, bytes, "abcd"),
        (Any, bytes, "abcd"),
        (bytes | None, str | None, b"abc"),
        (list[str], list[bytes], ["abcd"]),
        (dict[str, NewType("Digest", bytes)], dict[str, str], {"a": b"abc"}),
        (bytes, str | bytes, b"abc"),
        (tuple[str, bytes], tuple[bytes, str], ("abcd", b"abc")),
        (tuple[bytes, ...], tuple[bytes, str], (b"abc", b"abc")),
    ],
)
def test_bytes_and_text_are_not_taken_for_each_other_after_a_deployment(db, old, new, value):
    assert deployed(db, annotated(old), annotated(new), value).status == "READY"
    assert "cannot be decoded" in db.queue("x").entries()[0].reason
    result = deployed(db, echo, annotated(old, "return"), value)
    reader = db.queue("x").task(annotated(new, "return"), name="task")
    with pytest.raises(marram.WrongType):
        reader.get_result(result.id).get(0)


def test_an_annotation_with_bytes_can_be_widened_while_its_jobs_wait(db):
    for old, new, value in (
        (bytes, bytes | None, b"abc"),
        (list[bytes], list[Annotated[NewType("Digest", bytes), "of a file"]], [b"abc"]),
        (bytes | None, str | None, None),
        (list[int], list[int] | bytes, [1]),
        (str | bytes, str | bytes, "not base 64"),
    ):
        assert deployed(db, annotated(old), annotated(new), value).get(0) == value


def test_a_typed_view_is_refused_as_on_because_it_would_hide_the_job(db, jobs):
    with db.transaction() as t, pytest.raises(marram.InvalidType, match="not a typed view"):
        jobs.put(1, on=db.typed(bytes, bytes, "files/").on(t))
    assert not list(db.scan())


def test_a_job_that_this_worker_cannot_call_waits_for_a_newer_one(db, jobs, caplog):
    jobs.task(echo)
    unfit = [
        {"task": "os.system", "args": ["true"]},
        {"task": "echo", "kwargs": {"value": 1, "newer": 2}},
        {"task": "echo", "args": "a"},
        {"task": "echo", "args": [1], "by_place": "a"},
        {"task": "echo", "args": [{"$base64": 1}]},
        {"task": []},
        "plain",
    ]
    jobs.put_many(unfit)
    work(jobs)
    delayed = sorted(jobs.entries("delayed"))
    assert [(entry.value, entry.attempts) for entry in delayed] == [(each, 1) for each in unfit]
    assert "this worker has no task 'os.system'" in delayed[0].reason
    assert caplog.text.count("cannot be decoded") == len(unfit)
    assert "this worker has no task 'os.system'" in caplog.text


@pytest.mark.parametrize("way", ["task", "handler", "take"])
def test_the_log_does_not_quote_a_job_that_cannot_be_decoded(db, caplog, way):
    value, orders = {"price": "secret"}, db.queue("x", Order, attempts=1)
    if way == "task":
        calls = db.queue("x", attempts=1)
        calls.put({"task": calls.task(annotated(Order)).name, "args": [value]})
        work(calls)
    elif db.queue("x").put(value) and way == "handler":
        work({orders: print})
    else:
        with pytest.raises(marram.WrongType):
            orders.take()
    assert "secret" in orders.entries("dead")[0].reason
    assert "is dead: cannot be decoded" in caplog.text
    assert "secret" not in caplog.text


def test_a_name_belongs_to_one_function_which_a_notebook_may_define_again(db, jobs):
    def closure(number):
        return lambda: number

    cell, names = "@jobs.task\ndef answer(): return {}\n", {"jobs": jobs, "__name__": "__main__"}
    exec(cell.format(1), names)  # noqa: S102
    result = names["answer"].enqueue()
    exec(cell.format(2), names)  # noqa: S102
    work(jobs)
    assert result.get() == 2
    jobs.task(closure(1), name="closure")
    for define in (
        partial(exec, cell.format(3), names | {"__name__": "another"}),
        partial(exec, cell.format(3) + cell.format(4), names),
        partial(jobs.task, echo, name="answer"),
        partial(jobs.task, closure(2), name="closure"),
    ):
        with pytest.raises(marram.InvalidArgument, match="already has another task"):
            define()


def test_a_name_belongs_to_one_function_also_on_two_objects_for_a_queue(db, tmp_path):
    def define(jobs, module, file):
        code = compile("@jobs.task\ndef send(): pass\n", file, "exec")
        exec(code, {"jobs": jobs, "__name__": module})  # noqa: S102
        return jobs

    kept = [define(db.queue("x"), "mail", "mail.py")]
    with pytest.raises(marram.InvalidArgument, match="already has another task"):
        define(db.queue("x"), "sms", "sms.py")
    # A script may be imported too, and a notebook's cells have a file each.
    kept.append(define(db.queue("x"), "__main__", "mail.py"))
    kept.append(define(db.queue("x"), "__main__", "cell-2"))
    kept.append(define(db.queue("y"), "sms", "sms.py"))
    db.close()
    with marram.open(tmp_path, durability="none") as again:
        define(again.queue("x"), "sms", "sms.py")


def test_in_is_refused_because_iterating_would_take_the_jobs(jobs, monkeypatch):
    monkeypatch.setattr(type(jobs), "__next__", lambda _: pytest.fail("it has iterated"))
    with pytest.raises(TypeError):
        assert 1 in jobs


def test_mistakes_are_refused_at_once(db, jobs):
    async def coroutine(): ...

    def generator():
        yield

    task, handled, worker = jobs.task(echo), db.queue("handled"), marram.Worker(jobs)
    marram.Worker({handled: print, db.queue("handled"): print})
    (again := db.queue("x")).task(echo, name="other")
    for mistake, text in (
        (lambda: jobs.task("name"), "name it with name="),
        (lambda: jobs.task(lambda: 1), "needs a name="),
        (lambda: jobs.task(echo, name=""), "needs a name="),
        (lambda: jobs.task(dict), "no signature"),
        (lambda: task.enqueue(1).get(math.nan), "not nan"),
        (lambda: jobs.take(math.nan), "not nan"),
        (lambda: jobs.task(coroutine), "open_async"),
        (lambda: jobs.task(generator), "yields"),
        (lambda: jobs.task(lambda: 1, name="f", takes_job=True), "first parameter"),
        (lambda: jobs.task(echo, keep=-1), "keep"),
        (lambda: db.queue("typed", int).task(echo), "has a type"),
        (lambda: handled.task(echo), "has a handler"),
        (lambda: marram.Worker({jobs: print}), "takes no handler"),
        (lambda: marram.Worker([jobs, db.queue("empty")]), "has no tasks.*import the module"),
        (lambda: marram.Worker([jobs, again]), "two objects"),
        (lambda: marram.Worker({db.queue("x"): print, jobs: None}), "two objects"),
        (lambda: task.using(delay=-1).enqueue(1), "delay"),
        (lambda: task.get_result(7), "must be a str"),
        (lambda: worker.schedule(jobs, "a", task, every=1), "schedule one of the tasks"),
        (lambda: worker.schedule(handled, "a", every=1), "needs the value"),
        (lambda: worker.schedule(task, "a", 1, every=1), "as a dict"),
        (lambda: worker.schedule(task, "a", every=1), "missing a required argument"),
        (lambda: worker.schedule(task.using(delay=1), "a", {"value": 1}, every=1), "attempts="),
    ):
        with pytest.raises(marram.InvalidArgument, match=text):
            mistake()


def test_using_has_the_options_of_put_and_unique_counts_for_each_task(db, jobs):
    one, other = jobs.task(echo), jobs.task(echo, name="other")
    once = one.using(unique="key").using(delay=3600, attempts=7)
    first = once.enqueue(1)
    assert (once.enqueue(2).id, first.id[-3:]) == (first.id, "-x7")
    assert other.using(unique="key").enqueue(3).id != first.id
    with db.transaction() as t:
        never = one.using(on=t).enqueue(4)
        t.rollback()
    one.using(ahead=60).enqueue(5)
    assert [entry.value["kwargs"]["value"] for entry in jobs.entries()] == [5, 3, 1]
    with pytest.raises(marram.NotFound):
        never.get()


def test_a_task_may_take_its_job_and_end_it(db, jobs):
    @jobs.task(takes_job=True)
    def poll(job, value: int) -> tuple[int, int]:
        return (job.attempt, value) if job.releases else job.release()

    @jobs.task(takes_job=True)
    def once(job) -> None:
        with db.transaction() as t:
            t.put(b"effect", b"1")
            job.done(on=t)

    @jobs.task(takes_job=True)
    def too_early(job) -> int:
        job.done()
        return 1

    polled, effect, refused = poll.enqueue(7), once.enqueue(), too_early.enqueue()
    work(jobs)
    assert (polled.get(), effect.get(), db[b"effect"]) == ((2, 7), None, b"1")
    with pytest.raises(marram.TaskFailed, match="before it has returned its result"):
        refused.get()


def test_a_result_that_cannot_be_stored_makes_the_job_dead_at_once(tmp_path):
    with marram.open(tmp_path, durability="none", max_value_bytes=600) as db:
        jobs = db.queue("x")
        task = jobs.task(lambda size: "x" * size if size else object(), name="make")
        results = [task.enqueue(size) for size in (0, 1000, 1)]
        work(jobs)
        assert [entry.attempts for entry in jobs.entries("dead")] == [1, 1]
        with pytest.raises(marram.TaskFailed, match=r"the result of make\(\) cannot be stored"):
            results[0].get()
        with pytest.raises(marram.TaskFailed, match="max_value_bytes"):
            results[1].get()
        assert results[2].get() == "x"


def test_a_result_above_max_bytes_makes_the_job_dead_and_frees_its_slot(tmp_path, monkeypatch):
    monkeypatch.setattr(Outage, "pause_s", lambda _: 0)
    with marram.open(tmp_path, durability="none", max_bytes=100_000) as db:
        jobs = db.queue("x")
        task = jobs.task(lambda size: "x" * size, name="make")
        large, small = task.enqueue(200_000), task.enqueue(1)
        with working(marram.Worker(jobs)):
            assert small.get(DEADLINE_S) == "x"
        with pytest.raises(marram.TaskFailed, match="max_bytes is 100000"):
            large.get(0)


@pytest.mark.parametrize("writes", [30, 31])
@pytest.mark.parametrize("kind", [marram.OutcomeUnknown, marram.StoreFull])
def test_a_result_outlasts_an_outage_in_which_nothing_can_be_written(
    jobs, monkeypatch, kind, writes
):
    run, renew, errors = Stepper.run, Lease.renew, []

    async def fail(self, step, *args):
        if errors and step in (SUCCEED, SUCCEED_AND_TAKE, BURY):
            raise errors.pop()
        return await run(self, step, *args)

    async def fail_to_renew(self, key):
        if errors:
            raise errors.pop()
        return await renew(self, key)

    def begin_outage():
        errors.extend([kind("as planned")] * writes)
        return 7

    monkeypatch.setattr(Stepper, "run", fail)
    monkeypatch.setattr(Lease, "renew", fail_to_renew)
    monkeypatch.setattr(Outage, "pause_s", lambda _: 0)
    result = jobs.task(begin_outage).enqueue()
    work(jobs)
    assert (result.get(0), errors) == (7, [])


def test_a_refused_result_of_a_job_without_a_lease_costs_only_an_attempt(db, jobs, monkeypatch):
    run, attempts = Stepper.run, []

    async def fail(self, step, *args):
        if attempts == [1] and step in (SUCCEED, SUCCEED_AND_TAKE):
            raise marram.OutcomeUnknown("as planned")
        return await run(self, step, *args)

    @jobs.task(takes_job=True)
    def outlast_the_lease(job) -> int:
        attempts.append(job.attempt)
        db.delete(b"marram-queues/{x}/held/%s.1" % job.id.encode())
        return 7

    monkeypatch.setattr(Stepper, "run", fail)
    monkeypatch.setattr(Outage, "pause_s", lambda _: 0)
    result = outlast_the_lease.enqueue()
    work(jobs)
    assert (result.get(0), attempts) == (7, [1, 2])


@pytest.mark.slow
def test_a_result_that_is_too_long_for_one_request_makes_the_job_dead(tmp_path):
    with (
        serving(tmp_path, durability="none", max_request_bytes=1 << 20) as running,
        marram.connect(url_of(running)) as db,
    ):
        jobs = db.queue("x")
        result = jobs.task(lambda: "x" * (2 << 20), name="make").enqueue()
        with working(marram.Worker(jobs)), pytest.raises(marram.TaskFailed):
            result.get(DEADLINE_S)


def test_dropped_expired_unknown_and_other_tasks_ids_are_one_error():
    env = MemoryEnv()
    with marram.open("/data", env=env) as db:
        jobs = db.queue("x")
        task, other = jobs.task(echo, keep=60), jobs.task(echo, name="other")
        expired, dropped, foreign = task.enqueue(1), task.enqueue(2), other.enqueue(3)
        plain = jobs.put("plain", 3600)
        jobs.drop(dropped.id)
        work(jobs)
        assert task.get_result(expired.id).status == "SUCCESSFUL"
        env.advance(61_000)
        for id_ in (expired.id, dropped.id, foreign.id, plain, "", "x" * 5000, "../job/"):
            with pytest.raises(marram.NotFound, match="has no job or result"):
                task.get_result(id_)
        with pytest.raises(marram.NotFound):
            expired.get()
        assert foreign.get() == 3
        env.advance(86_400_000)
        jobs.drop(plain)
        assert db.queues() == []


def test_a_task_with_keep_0_leaves_no_record_and_get_raises_at_once(db, jobs):
    result = jobs.task(lambda: object(), name="f", keep=0).enqueue()
    with pytest.raises(marram.NotFound, match="keep=0"):
        result.get()
    work(jobs)
    assert db.count() == 0


def test_a_result_is_stored_on_a_full_store_and_is_never_evicted(tmp_path):
    with marram.open(tmp_path, durability="none", max_bytes=100_000, eviction="lru") as db:
        jobs = db.queue("x")
        task = jobs.task(lambda: "x" * 40_000, name="f")
        results = [task.enqueue() for _ in range(4)]
        work(jobs)
        with pytest.raises(marram.StoreFull):
            db.put(b"cached", b"x" * 1000)
        assert [len(result.get()) for result in results] == [40_000] * 4


def test_a_result_of_a_former_type_is_refused(db, jobs):
    def newer(value) -> int: ...

    result = jobs.task(echo).enqueue("text")
    work(jobs)
    with pytest.raises(marram.WrongType, match="does not fit"):
        db.queue("x").task(newer, name="echo").get_result(result.id).get()


def test_a_task_that_died_with_its_last_worker_has_failed_until_it_is_revived(db, jobs):
    result = jobs.task(echo).enqueue(1)
    lose(db, db.queue("x"))
    result.refresh()
    assert result.status == "READY"
    lose(db, db.queue("x"))
    with pytest.raises(marram.TaskFailed, match="its worker was lost"):
        result.get()
    assert (result.status, jobs.revive(result.id)) == ("FAILED", True)
    work(jobs)
    assert result.get() == 1


def test_a_backlog_of_tasks_takes_one_commit_for_each(db, jobs):
    task = jobs.task(echo)
    results = [task.enqueue(number) for number in range(100)]
    before = db.position.sequence
    work(jobs)
    assert db.position.sequence - before < 115
    assert [result.get() for result in results] == list(range(100))


@pytest.mark.parametrize("end", ["success", "death", "loss", "drop"])
def test_a_server_wakes_all_that_wait_for_a_job_and_only_at_its_end(tmp_path, end):
    with (
        ThreadPoolExecutor(2) as threads,
        serving(tmp_path, durability="none") as running,
        marram.connect(url_of(running), timeout=None) as db,
    ):
        jobs = db.queue("x", attempts=2, lease=3600)
        task = jobs.task(echo)
        id_ = task.enqueue(7).id
        jobs.take().retry(0)
        job = jobs.take()
        if end == "success":
            job.release()
        lease = b"marram-queues/{x}/held/%s.2" % id_.encode()
        if end == "loss":
            db.expire(lease, 0.5)
        waiting = [threads.submit(task.get_result(id_).get) for _ in range(2)]
        if end != "loss":
            until(lambda: parked(running) == 2, "both to wait")
            other, before = task.enqueue(8), commands(running)
            jobs.drop(other.id)
            assert (parked(running), commands(running) - before) == (2, 1)
            ends = {"success": lambda: work(jobs), "drop": lambda: jobs.drop(id_)}
            ends.get(end, job.retry)()
        expected = {"success": int, "drop": marram.NotFound}.get(end, marram.TaskFailed)
        for each in waiting:
            assert type(each.exception(DEADLINE_S) or each.result()) is expected


def test_other_jobs_do_not_prolong_the_timeout_of_get(db, jobs, monkeypatch):
    task, waits_s = jobs.task(echo), []
    with db.watch(b"") as watch:
        source = type(watch.source)

    def more(self, wait_s, real=source.more):
        waits_s.append(wait_s)
        task.enqueue("another") if len(waits_s) < 3 else jobs.drop(result.id)
        return real(self, wait_s)

    result = task.enqueue(1)
    monkeypatch.setattr(source, "more", more)
    with pytest.raises(marram.NotFound):
        result.get(DEADLINE_S)
    assert waits_s[0] > waits_s[1] > waits_s[2]


def listeners(db):
    """How many feeds are open on the store."""
    return len(db.store.group_commit.wait_queue.listeners)


@pytest.mark.parametrize("order", [list, reversed])
def test_waiting_gets_share_one_feed_and_look_only_at_the_end_of_their_job(
    tmp_path, monkeypatch, order
):
    count, looks, events = 50, [], []

    def look_up(*args, real=LOOK_UP.run):
        looks.append(args)
        return real(*args)

    def read(self, limit, real=LocalFeed._read):
        real(self, limit)
        events.extend(self._ready)

    async def double(number):
        await asyncio.sleep(0)
        return 2 * number

    async def main(db):
        task = (jobs := db.queue("x", lease=3600)).task(double)
        results = [await task.enqueue(number) for number in range(count)]
        gets = asyncio.gather(*(result.get() for result in order(results)))
        while waiting() < count:
            await asyncio.sleep(0)
        assert listeners(db.blocking) == 1
        await marram.AsyncWorker(jobs).run(until_empty=True)
        assert await gets == list(order(range(0, 2 * count, 2)))

    monkeypatch.setattr(LOOK_UP, "run", look_up)
    monkeypatch.setattr(LocalFeed, "_read", read)
    on_a_loop(tmp_path, main)
    assert len(looks) <= 4 * count
    assert len(events) <= 10 * count
    assert not waiting()


def test_another_get_reads_the_feed_when_its_reader_is_cancelled(tmp_path):
    async def main(db):
        task = (jobs := db.queue("x", lease=3600)).task(asyncio.sleep)
        results = [await task.enqueue(0) for _ in range(3)]
        gets = [asyncio.create_task(result.get()) for result in results]
        while waiting() < 3:
            await asyncio.sleep(0)
        gets[0].cancel()
        await jobs.drop(results[1].id)  # while no feed is open
        with pytest.raises(marram.NotFound):
            await gets[1]
        await db.close()
        with pytest.raises(marram.Closed):
            await gets[2]

    on_a_loop(tmp_path, main)


def test_a_get_that_is_interrupted_anywhere_leaves_the_feed_to_the_next(jobs, monkeypatch):
    def interrupt(frame, event, _):
        is_point = event in ("call", "c_return") and frame.f_globals is vars(endings)
        if is_point and next(is_due):
            raise KeyboardInterrupt

    def refuse(*_, **__):
        raise BlockingIOError

    monkeypatch.setattr(marram.DB, "_watch_source", refuse)
    monkeypatch.setattr(endings, "_feeds", WeakValueDictionary())
    result = jobs.task(echo).enqueue(1)
    for point in itertools.count():
        is_due = map(point.__eq__, itertools.count())
        with pytest.raises((KeyboardInterrupt, BlockingIOError)) as first:  # this keeps the feed
            sys.setprofile(interrupt)
            try:
                result.get(DEADLINE_S)
            finally:
                sys.setprofile(None)
        with pytest.raises(BlockingIOError):
            result.get(DEADLINE_S)
        if first.type is BlockingIOError:
            break
    assert point > 10


def test_gets_that_outlive_their_loop_end_quietly(tmp_path):
    async def start():
        db = await marram.open_async(tmp_path)
        task = db.queue("x", lease=3600).task(asyncio.sleep)
        gets = [(await task.enqueue(0)).get() for _ in range(2)]
        tasks = list(map(asyncio.create_task, gets))
        while waiting() < 2:
            await asyncio.sleep(0)
        return db, gets, tasks

    with closing(asyncio.new_event_loop()) as loop:
        loop.set_exception_handler(lambda *_: None)  # it logs that the tasks were pending
        db, gets, _ = loop.run_until_complete(start())
    with db.blocking:
        for get in gets:
            get.close()  # as the garbage collector does
    assert not waiting()


@pytest.mark.parametrize("end", ["success", "close", "no feed"])
def test_threads_that_wait_for_the_same_jobs_are_all_woken(db, monkeypatch, end):
    def refuse(*_, **__):
        raise marram.Unsupported("no feed")

    task = (jobs := db.queue("x", lease=3600)).task(echo)
    ids = [task.enqueue(number).id for number in range(4)]
    if end == "no feed":
        monkeypatch.setattr(marram.DB, "_watch_source", refuse)
    with ThreadPoolExecutor(8) as threads:
        gets = [threads.submit(task.get_result(id_).get) for id_ in ids * 2]
        try:
            until(lambda: waiting() == 4, "them to wait")
            assert listeners(db) <= 1
            db.close() if end == "close" else work(jobs)
            found = [type(get.exception(DEADLINE_S) or get.result()) for get in gets]
        finally:
            db.close()
    assert found == [marram.Closed if end == "close" else int] * 8


def test_get_outlasts_an_outage_until_its_timeout(jobs, monkeypatch):
    result, run, errors = jobs.task(echo).enqueue(1), Stepper.run, ["away"] * 3
    work(jobs)

    async def fail(self, step, *args):
        if step is LOOK_UP and errors:
            raise marram.ConnectionLost(errors.pop())
        return await run(self, step, *args)

    monkeypatch.setattr(Stepper, "run", fail)
    with pytest.raises(marram.ConnectionLost):
        result.get(0)
    assert (result.get(), errors) == (1, [])


def test_one_worker_serves_tasks_handlers_and_a_tasks_schedule(db, jobs):
    seen, mails = [], db.queue("mails")
    note = jobs.task(lambda text: seen.append(text), name="note")
    mails.put("mail")
    db.put(b"marram-queues/{x}/schedule/nightly", b"1 ")  # it has been due since 1970
    worker = marram.Worker({jobs: None, mails: lambda job: seen.append(job.value)})
    worker.schedule(note.using(attempts=9), "nightly", {"text": "scheduled"}, every=10**9)
    worker.run(until_empty=True)
    assert sorted(seen) == ["mail", "scheduled"]
    assert db[b"marram-queues/{x}/schedule/nightly"].endswith(b"-x9")


def test_a_queue_for_asyncio_takes_coroutine_functions(tmp_path):
    async def main(db):
        jobs = db.queue("x")

        @jobs.task(takes_job=True)
        async def attempt(job, value: int) -> tuple[int, int]:
            return job.attempt, value

        with pytest.raises(marram.InvalidType, match="not an `async def`"):
            jobs.task(echo)
        result = await attempt.enqueue(7)
        await marram.AsyncWorker([jobs]).run(until_empty=True)
        assert await result.get() == (1, 7)

    on_a_loop(tmp_path, main)

"""The figures and the jobs that `marram queue` shows, on every kind of handle."""

from __future__ import annotations

from marram.api.recipes.coroutines import finished
from marram.api.recipes.stepping import Stepper
from marram.commands.queue_figures import STATES, figures, job, jobs
from marram.foundation.coding.queue_keys import root_of
from tests.api.client.faces import Blocking
from tests.api.client.test_queue import plain, queue
from tests.system.contract.test_queues import HOUR, lose


def read(db, look):
    reading = Stepper(plain(db), root_of("x")).in_transaction(look)
    return db._loop.run(reading) if isinstance(db, Blocking) else finished(reading)


def test_each_job_is_counted_listed_and_found_in_its_state(db):
    x = queue(db, "x", int, attempts=1)
    ids = dict(zip(("dead", "lost", "taken", "ready"), x.put_many(range(4)), strict=True))
    ids["delayed"] = x.put(4, HOUR)
    x.take().retry(reason="no route")
    lost, taken = x.take(), x.take()
    lose(db, lost)

    found = read(db, lambda t: figures(t, "x"))
    listed = read(db, lambda t: [each for s in STATES for each in jobs(t, "x", s, 2**31 - 1)])
    single = read(db, lambda t: [job(t, "x", ids[state].encode()) for state in STATES])

    assert found.jobs == dict.fromkeys(STATES, 1)
    assert found.longest_worker == listed[2].worker is not None
    for summaries in (listed, single):
        assert [(each.state, each.id) for each in summaries] == [(s, ids[s]) for s in STATES]
    taken.done()

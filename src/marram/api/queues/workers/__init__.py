"""Workers: they take the jobs of queues, and call a handler for each.

    worker.py      Worker, whose handlers run on threads
    aio_worker.py  AsyncWorker, whose handlers are coroutines
    plan.py        what both are given: handlers, schedules and limits
    run.py         one call of run(): claims jobs, ends them, watches time limits, and stops
    slots.py       which queue gets the next free slot
    schedules.py   periodic jobs

The logic is written once, as coroutines that run on both kinds of handle (recipes/coroutines.py).
"""

"""Workers: they take the jobs of queues, and call a handler for each.

    worker.py      Worker, whose handlers run on threads
    aio_worker.py  AsyncWorker, whose handlers are coroutines
    routes.py      what both make of queues, handlers and tasks
    plan.py        their settings, and the requests to stop
    signals.py     the signal handlers that the workers of a process share
    slots.py       the states of a slot, in which one job runs
    run.py         one call of run(): claims jobs, ends them, watches time limits, and stops
    schedules.py   periodic jobs
    shell.py       what a run needs of threads or tasks
    threads.py     that, for Worker

The logic is written once, as coroutines that run on both kinds of handle (recipes/coroutines.py).
"""

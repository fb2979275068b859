"""queue(): jobs that run at least once, on any handle.

    aio_queue.py   AsyncQueue: adds jobs, and looks after them
    claims.py      takes the next job
    deliveries.py  keeps a job that was taken, and ends it
    aio_jobs.py    AsyncJob, which the program gets for it
    queue.py       Queue and Job, for threads
    ids.py         the ids of new jobs, and the names of workers
    entries.py     lists a queue's jobs
    outages.py     which errors of the store pass
    tasks.py       Task and AsyncTask: functions whose calls are jobs
    calls.py       how their arguments and results are stored
    unset.py       which fields of their pydantic models were not set
    registry.py    the tasks of a queue, and the handler that runs them
    results.py     TaskResult and AsyncTaskResult
    endings.py     how their callers wait, on one feed for all
    hosting.py     what an adapter needs for the tasks of another library
    moving.py      moves the jobs of one queue into another
    workers/       Worker and AsyncWorker, which call a handler for each job

Not here: the steps that change a queue's keys (commands/queue_steps.py). Servers run them, too.
"""

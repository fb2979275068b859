"""queue(): jobs that run at least once, on any handle.

    aio_queue.py  AsyncQueue: adds jobs and hands them out
    aio_jobs.py   AsyncJob: completes or retries a job that was taken
    queue.py      Queue and Job, for threads
    ids.py        the ids of new jobs, and the names of workers
    entries.py    lists a queue's jobs
    workers/      Worker and AsyncWorker, which call a handler for each job

Not here: the steps that change a queue's keys (commands/queue_steps.py). Servers run them, too.
"""

"""`marram queue`: running the workers of job queues, and looking after their jobs.

    command.py      marram queue: work, list, jobs, show, put, revive, drop
    tables.py       figures and jobs as text for a terminal
    supervisor.py   the parent of `work`, which starts, kills and restarts the worker processes
    child.py        one of these processes

Threading: the main thread.
"""

"""The command line: `marram COMMAND`.

Owns arguments, terminal output, exit codes and messages for users. The work itself is done by the
library. Exit codes: 0 success, 1 failure, 2 bad usage, 130 interrupted. The commands `bench` and
`prove` are in `marram.lab`.

    main.py       the entry point; names the extra to install if one is missing
    commands.py   the table of commands, and the help that lists them
    app.py        finding a command, and errors printed as one line
    options.py    options that commands share, and opening the store that they name
    sharing.py    reaching a directory that programs share, through its owner
    oneshot.py    get, put, delete, scan
    upkeep.py     stats, checkpoint, verify
    compact.py     compact, convert
    backups.py    backup, restore
    doctor.py     doctor, and its health checks
    transfer.py   dump
    load.py       load
    sink.py       bulk writes to a directory or a server, for load, import and migrate
    foreign.py    rows from and to PostgreSQL and etcd
    serve.py      serve
    probe.py      serve --probe: the health check of a container
    run.py        run: a program with a directory as its Redis
    render.py     replies and values as text that is safe to print
    levels.py     the lsm engine's statistics as a text chart
    progress.py   progress bars
    shell/        the interactive shell
    imports/      import from Redis; migrate from other Python stores
    queues/       queue: worker processes, and the jobs of queues
    cluster/      cluster, promote, follow, diverged

Threading: the main thread.
"""

from __future__ import annotations

"""The node: one store with its sessions, and everything that runs their commands.

It decides which command may run, runs it, and says what its reply must wait for. It has no sockets
and no event loop of its own: the server or a test provides the requests, an Env and a Loop.
server/assembly.py puts these parts together, and server/control/ has the handlers that use them.

Each of these imports only from those below it:

    pipeline.py         sessions, and the checks of a request; start reading here
    copying/            SYNC and MIGRATE
    units/              transactions, scripts and functions
    runner.py           calls a handler, and writes its batch
    large_values.py     commands that wait while a large collection is loaded or encoded
    parameters.py       CONFIG GET and SET
    features/           users, blocking commands, notifications, snapshots and feeds
    maintenance/        expiry, checkpoints, compactions and backups
    reports/            the slow log, and what is wrong
    state.py            what all parts share; the classes that a node is built of
    clients.py          the open sessions; commands that are held back
    pubsub.py           channels and patterns
    key_slots.py        the hash slots of a command's keys
    session.py          the state of one client
    settings.py         the node's options
    work.py             a queue of blocking jobs for a background thread
    access/             passwords and rights
    command_table.py    each command's entry at run time, with its counters
    deferred.py         a reply that comes later
    loop.py             what the node needs from an event loop
"""

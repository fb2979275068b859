"""The node: one store with its sessions, and everything that runs their commands.

It decides which command may run, runs it, and says what its reply must wait for. It has no sockets
and no event loop of its own: the server or a test provides the requests, an Env and a Loop. The
handlers of the control commands are a layer above it, in server/control/.

Running a command:
    pipeline.py         sessions, and the checks of a request; start reading here
    runner.py           calls a handler, and writes its batch
    state.py            what all parts share; the layers of a node
    node.py             Node: creates the parts; ticks, settings, the server's hooks
    session.py          the state of one client
    rows.py             each command's row at run time, with its counters
    context.py          the first argument of a control handler
    deferred.py         a reply that comes later
    clients.py          the open sessions; commands that are held back
    loop.py             what the node needs from an event loop
    large_values.py     commands that wait while a large collection is loaded or encoded
    work.py             a queue of blocking jobs for a background thread

Its options:
    settings.py         the node's options
    parameters.py       CONFIG GET and SET

Around them:
    access/             logins, users and their rights
    features/           transactions, scripts, blocking commands, pub/sub, snapshots and feeds
    maintenance/        expiry, checkpoints, compactions and backups
    reports/            INFO, the slow log, and what is wrong
"""

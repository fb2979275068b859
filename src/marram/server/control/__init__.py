"""The control commands, which act on a session or on the node, and the table of all commands.

Each file has the handlers of one family and their declarations. A handler is run(context, args)
(context.py): it parses the arguments, calls a part of the node, and builds the reply. The commands
on data are in commands/, and need no server.

    table.py           every command by name; start reading here
    context.py         the first argument of a handler
    connection.py      HELLO, AUTH, PING, SELECT, RESET, QUIT
    clients.py         CLIENT
    tracking.py        CLIENT TRACKING
    introspection.py   COMMAND
    acl.py             ACL
    transactions.py    MULTI, EXEC, WATCH
    scripting.py       EVAL, SCRIPT
    functions.py       FCALL, FUNCTION
    pubsub.py          SUBSCRIBE, PUBLISH
    snapshots.py       SNAPSHOT, COMMITAT
    steps.py           STEP
    read_ahead.py      GETAHEAD
    changes.py         CHANGES
    forwarded.py       FORWARDED
    server.py          INFO, CONFIG, SAVE, COMPACT, BACKUP, SHUTDOWN
    info.py            the fields of INFO
    diagnostics.py     SLOWLOG, LATENCY, MEMORY, MONITOR, DEBUG
    absent.py          MODULE, which has nothing to list
    copying.py         SYNC, MIGRATE
    replication.py     REPLICAOF, ROLE, WAIT, POSITION, ACKS
    cluster.py         CLUSTER, READONLY, SENTINEL
"""

"""The node: one store with its sessions, and everything that runs their commands.

It decides which command may run, runs it, and says what its reply must wait for. It has no sockets
and no event loop of its own: the server or a test provides the requests, an Env and a Loop. The
handlers of the control commands are a layer above it, in server/commands/.

Running a command:
    pipeline.py         check, run, write, reply; start reading here
    node.py             Node: creates the parts below; sessions, ticks, the server's hooks
    session.py          the state of one client
    rows.py             each command's row at run time, with its counters
    context.py          the first argument of a control handler
    deferred.py         a reply that comes later
    clients.py          the open sessions; commands that are held back
    loop.py             what the node needs from an event loop
    large_values.py     commands that wait while a large collection is loaded or encoded
    work.py             a queue of blocking jobs for a background thread

Access control:
    logins.py           AUTH
    users.py            the ACL users, and ACL LOG
    rights.py           what a user may do
    passwords.py        the digests of the server's password

Features:
    transactions.py     MULTI ... EXEC as one batch
    watches.py          WATCH
    scripts.py          EVAL
    libraries.py        FUNCTION and FCALL
    blocked.py          BLPOP and the other blocking commands
    pubsub.py           channels and patterns
    notifications.py    keyspace notifications
    tracking.py         invalidations for client-side caches
    expired_events.py   events for expired and evicted keys
    snapshots.py        the snapshots that sessions hold
    feeds.py            the change feeds that sessions read
    live.py             the end of the log, decoded once for all feeds
    copies.py           SYNC: all data as an RDB file
    migration.py        MIGRATE

Maintenance:
    upkeep.py           expiry, eviction, checkpoints, and waiting for them
    stalls.py           holding writes back while the engine can't keep up
    compaction.py       COMPACT
    backups.py          scheduled backups

For operators:
    settings.py         the node's options
    parameters.py       CONFIG GET and SET
    problems.py         what is wrong, since when, and what to do
    info.py             INFO
    process.py          the memory and CPU usage of the process
    slowlog.py          SLOWLOG, and the redaction of passwords
    latency.py          LATENCY
    rates.py            commands and bytes per second
    monitor.py          MONITOR
"""

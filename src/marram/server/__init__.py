"""The server: a node behind RESP, HTTP, gRPC and the framed protocol, on an asyncio event loop.

    app.py             Server: opens the store, listens, runs, drains and closes
    process.py         serve(): a Server as a process, with signals and an exit code
    config.py          ServerConfig: all options, from flags, the environment and a file
    listeners/         a listener for each protocol: the sockets around the node
    node/              sessions, and the pipeline that every request goes through
    control/           the commands that act on the server, and the table of all commands
    commit.py          drives the store's group commit, and releases the replies that wait for it
    replication/       a primary and its replicas
    shard/             the node's part in elections and sharding
    lua/               the sandboxed interpreter for scripts
    migrate_target.py  a connection to another server, for MIGRATE
    reload.py          SIGHUP: applies changed options, and names those that need a restart
    tls.py             certificates, and reloading them without a restart
    logs.py            log lines, for people or as JSON
    metrics.py         the Prometheus metrics
    recent.py          samples of the last half hour, for the web console
    console/           the web console: static files
    banner.py          the welcome text for a terminal
    systemd.py         socket activation and readiness notification

Not here: the commands on data (marram.commands), and the codecs of the protocols
(marram.foundation.protocol).
Threading: everything runs on one event loop; commit.py has one more thread, for syncs.
"""

from __future__ import annotations

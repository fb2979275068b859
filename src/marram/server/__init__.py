"""The server: a node behind RESP, HTTP, gRPC and the framed protocol, on an asyncio event loop.

Each of these imports only from those below it:

    process.py         serve(): a Server as a process, with signals and an exit code
    app.py             Server: opens the store, listens, runs, drains and closes; start reading here
    metrics.py         the Prometheus metrics
    certificate.py     tries the TLS certificate as peers will, and reports what is wrong with it
    reload.py          SIGHUP: applies changed options, and names those that need a restart
    banner.py          the welcome text for a terminal
    empty_start.py     restores an empty directory, or refuses to begin in a lost store's place
    listeners/         a listener for each protocol: the sockets around the node
    config.py          ServerConfig: all options, from flags, the environment and a file
    control/           the commands that act on the server, and the table of all commands
    assembly.py        Node: puts a node together, from the parts in node/ and its replication
    sharding/          the slots of this node's shard, and its dealings with other shards
    raft/              the node as a member of a shard that elects its leader
    replication/       a primary and its replicas
    node/              sessions, and the pipeline that every request goes through
    sockets/           what listeners and links need of a socket
    migrate_target.py  a connection to another server, for MIGRATE
    commit.py          drives the store's group commit, and releases the replies that wait for it
    tls.py             certificates, and reloading them without a restart
    lua/               the sandboxed interpreter for scripts
    logs.py            log lines, for people or as JSON
    systemd.py         socket activation and readiness notification
    console/           the web console: static files

Not here: the commands on data (marram.commands), and the codecs of the protocols
(marram.foundation.protocol).
Threading: everything runs on one event loop; commit.py has one more thread, for syncs.
"""

from __future__ import annotations

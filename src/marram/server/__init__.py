"""The asyncio shell around the node: listeners, back-pressure, commits, configuration.

Owns sockets and the event loop; not what a command does (marram.commands), not the turn
(marram.server.node), not the bytes of a protocol (marram.foundation.protocol).

    app.py         serve(config): open the store, listen, run, drain, close
    config.py      ServerConfig: one field an option; file, environment, flags
    commit.py      drives the store's commit groups, releases the replies that wait for them
    node/          sessions, and the one pipeline that every request goes through
    lua/           the language of EVAL's scripts, in a sandbox
    replication/   the node's part in replication
    sharding/      a group among others that share the keys
    doors/         RESP, HTTP and frames: sockets around the node
    target.py      a connection to another server, for MIGRATE
    tls.py         certificates, and new ones without a restart
    metrics.py     Prometheus
    recent.py      figures of the last half an hour
    page/          the page in the browser: files, served as they are
    logs.py        log lines for people and for machines
    systemd.py     sockets from systemd, and telling it how the server is
    screen.py      what a person sees who starts it on a terminal

Threading: everything runs on one event loop; commit.py has one thread for syncs.
"""

from __future__ import annotations

"""Replication and clusters in a server: marram.cluster's state machines, on a store and sockets.

A primary and its replicas (docs/replication.md):

    role.py                 Replication: a node's role, its links, and what it refuses
    hooks.py                what it needs of the server around it
    sockets.py              those hooks, on asyncio's sockets
    replica_connection.py   the link to a replica, at its upstream
    upstream_connection.py  the link to the upstream, at a replica
    bucket_link.py          the link to a primary's backups, at a replica
    push.py                 when new batches are sent to which replica
    ack_levels.py           the commit bound, and the commands that wait for replicas
    record.py               the files in which role and vote survive a restart
    secrets.py              a cache of the secrets derived from the password
    address.py              the syntax of addresses
    descriptions.py         shards and nodes, as they are described to clients
    figures.py              what INFO, ROLE and `marram cluster status` report
    problems.py             what is wrong with replication or the shard, and what to do

A shard that elects its leader (docs/internals/raft.md):

    membership.py           Membership: carries out what the election decides
    election_log.py         the leaders so far, and why each was replaced
    mesh.py                 the connections to the other nodes
    peers.py                one of them, and its handshake
    address_book.py         where the other nodes are reached
    reconfiguration.py      how a leader adds and removes members
    health.py               which members could accept writes
    routing.py              redirecting clients: MOVED, CLUSTERDOWN
    outbox.py               messages that wait until a position is committed
    broadcast.py            PUBLISH across nodes
    recover.py              recovering a shard that lost its majority

Several shards (docs/internals/sharding.md):

    shard.py                Shard: the slots served here, gossip, and giving slots away
    shard_connections.py    requests between shards
    slot_migration.py       importing slots, and deleting the keys left behind
"""

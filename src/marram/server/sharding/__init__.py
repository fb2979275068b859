"""A shard among other shards: marram.cluster.sharding, on a store and sockets.

docs/internals/sharding.md describes the protocol.

    own_slots.py            the slots served here, and the rows that record them
    shard.py                Shard: its first rows, and describing it
    shard_leader.py         a leader's gossip, and giving slots away
    shard_connections.py    requests between shards
    slot_migration.py       importing slots, and deleting the keys left behind
    vetting.py              whether a shard that starts, returns or was recovered has a place
    catch_up.py             which slots a recovered shard, or the heir of a lost one, has
    exchange.py             keeping users and functions equal at all shards
    versions.py             which of two changes of a user or a library wins
    broadcast.py            PUBLISH across the nodes of all shards
    outbox.py               messages that wait until a position is committed

Not here: which node leads this shard, and the connections to other nodes (marram.server.raft).
"""

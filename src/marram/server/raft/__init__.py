"""A node in a cluster: marram.cluster's elections and sharding, on a store and sockets.

A shard that elects its leader (docs/internals/raft.md):

    member_replication.py   the node's role: replication, as an election changes it
    membership.py           Membership: carries out what the election decides
    member.py               the state that it shares with its parts
    founding.py             how a shard begins, on one node or on a list of nodes
    joining.py              where a new node may ask to become a member
    leadership.py           the state of a leader, which a step down drops
    transfer.py             how a leader hands over
    election_log.py         the leaders so far, and why each was replaced
    mesh.py                 the connections to the other nodes
    peers.py                one of them, and its handshake
    duplicates.py           refusing a second process with a member's id
    outsider.py             answering the nodes of a shard, at a server that is in none
    address_book.py         where the other nodes are reached
    reconfiguration.py      how a leader adds and removes members
    health.py               which members could accept writes
    routing.py              redirecting clients: MOVED, CLUSTERDOWN
    sentinel.py             making clients leave a former leader without a redirect
    outbox.py               messages that wait until a position is committed
    broadcast.py            PUBLISH across nodes
    figures.py              what CLUSTER and `marram cluster status` report
    descriptions.py         shards and nodes, as they are described to clients
    problems.py             what is wrong with the shard, and what to do
    recover.py              bringing a lost shard back, from a survivor or a backup

Several shards (docs/internals/sharding.md):

    own_slots.py            the slots served here, and the rows that record them
    shard.py                Shard: its first rows, and describing it
    shard_leader.py         a leader's gossip, and giving slots away
    shard_connections.py    requests between shards
    exchange.py             keeping users and functions equal at all shards
    versions.py             which of two changes of a user or a library wins
    slot_migration.py       importing slots, and deleting the keys left behind
    vetting.py              whether a shard that starts, returns or was recovered has a place
    catch_up.py             which slots a recovered shard, or the heir of a lost one, has
"""

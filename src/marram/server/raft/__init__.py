"""A node as a member of its shard: marram.cluster.raft, on a store and sockets.

docs/internals/raft.md maps Raft's paper to the code.

The election:

    membership.py           Membership: carries out what the election decides; start reading here
    member.py               the state that it shares with its parts
    by_election.py          the election as the node's source of leadership
    leadership.py           the state of a leader, which a step down drops
    transfer.py             how a leader hands over
    health.py               which members could accept writes
    election_log.py         the leaders so far, and why each was replaced

The members:

    founding.py             how a shard begins, on one node or on a list of nodes
    joining.py              where a new node may ask to become a member
    reconfiguration.py      how a leader adds and removes members
    duplicates.py           refusing a second process with a member's id
    recover.py              bringing a lost shard back, from a survivor or a backup

The connections between nodes:

    mesh.py                 the connections to the other nodes
    peers.py                one of them, and its handshake
    address_book.py         where the other nodes are reached
    outsider.py             answering the nodes of a shard, at a server that is in none

What clients and operators see:

    router.py               which commands run here, and how positions are written
    routing.py              the rules of its redirects: MOVED, CLUSTERDOWN
    sentinel.py             making clients leave a former leader without a redirect
    figures.py              what CLUSTER and `marram cluster status` report
    descriptions.py         shards and nodes, as they are described to clients
    problems.py             what is wrong with the shard, and what to do

Not here: shipping the log (marram.server.replication), and the slots (marram.server.sharding).
Sharding builds on this folder. Only three files here import it: membership.py creates its objects,
founding.py has it write the first slots, and figures.py reports on it.
"""

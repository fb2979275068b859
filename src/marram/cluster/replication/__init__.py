"""Log shipping between a replica and its upstream, as state machines without I/O or a clock.

A shard's leader and its followers use the same machines: this is Raft's log replication, too.
docs/internals/replication.md describes the protocol.

    messages.py         the messages of the two ends
    effects.py          what the two machines ask of their shell
    primary.py          ReplicaFeed: the upstream's end of a link
    replica.py          Follower: the replica's end
    credentials.py      how both ends prove that they know the password
    agreement.py        the search for the position at which two histories diverge
    flow.py             flow control: a window, and a rate limit for full syncs
    acks.py             when a write has reached its ack level, and so is committed
    keeping_up.py       which replicas keep up, so that by default writes wait for one of them
    lag.py              how far a replica is behind
    catching_up.py      when a replica has caught up, and whether it gains on its upstream

Not here: the bytes of the messages (cluster/encoding.py), and who leads (raft/election.py).
marram.server.replication carries the effects out.
"""

"""Log shipping and Raft's election, as state machines without sockets, files or a clock.

Log shipping, between a replica and its upstream (docs/internals/replication.md):

    messages.py         the messages of the two ends
    encoding.py         the bytes of all messages, also of those between members
    fields.py           the kinds of fields that they are made of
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

Raft, among the members of a shard (docs/internals/raft.md, docs/internals/members.md):

    quorum.py           majorities
    members.py          voters and learners, and joint consensus
    election.py         votes and heartbeats: which member leads
    member_messages.py  the other messages between members
"""

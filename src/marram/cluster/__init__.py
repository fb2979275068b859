"""Raft, replication and sharding as state machines: no sockets, no files, no clock.

Each of these imports only from those below it:

    encoding.py   the bytes of all messages between servers
    fields.py     the kinds of fields that the messages are made of
    sharding/     which shard serves which slots, and which slots should move
    raft/         which member of a shard leads, and who the members are
    replication/  log shipping from a primary or a leader to its replicas, and when a write commits
    quorum.py     majorities, of votes and of acknowledgements

A machine's methods take an event and the time, and return effects such as "send this message" or
"make this vote durable". The code that carries the effects out is the machine's *shell*: in a
server that is the folder of the same name in marram.server, in tests a simulation.
docs/internals/raft.md shows the loop.
"""

"""Replication, elections and sharding as state machines: no sockets, no files, no clock.

    replication/  log shipping from a primary to its replicas, and Raft's election
    sharding/     which shard serves which slots, and which slots should move

A machine's methods take an event and the time, and return effects such as "send this message" or
"make this vote durable". The code that carries the effects out is the machine's *shell*: in a
server that is marram.server.replication and marram.server.raft, in tests a simulation.
docs/internals/raft.md shows the loop.
"""

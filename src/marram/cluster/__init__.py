"""Replication, elections and sharding as state machines: no sockets, no files, no clock.

    replication/  log shipping from a primary to its replicas, and Raft's election
    sharding/     which shard serves which slots, and which slots should move

marram.server.cluster connects these machines to sockets and to a store.
"""

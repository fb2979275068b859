"""Sharding: which shard serves which hash slots, and which should.

    slot_map.py   what a shard knows of all slots and shards, and how gossip is merged into that
    moves.py      the slots that a shard is importing or giving away
    progress.py   whether an import keeps starting over, or falls behind its source
    placement.py  which slots should move when shards are added, removed or reweighted

All of it is values and pure functions; marram.server.sharding moves the keys.
"""

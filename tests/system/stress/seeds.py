"""The seeds that CI runs: `make stress SEEDS=ci`."""

OF_FAULTS = (
    1,  # a handle that has met only one node finds a stranger at an address of its URL
    14,  # close() runs while a task is connecting
    28,  # after an outage, a scan and a feed meet a shard without slots
    50,  # keys on etcd share a lease, and with it the longer time to live
    57,  # a watch takes its snapshot beside a writer
    74,  # clients leave during a script, with maxclients set
    187,  # lsm takes writes again once the disk has room
    202,  # an owner that uploads stays while a handle is idle
    265,  # with replica_log_bytes=0, a restart keeps the log that the bucket lacks
    297,  # an owner with a short linger exits in time
    361,  # several clients connect to gRPC at once, with TLS
    5102,  # an owner starts on a full disk
    5149,  # a node that has joined with a full copy uploads the rest when it stops
    5176,  # such a node uploads the rest with encryption
    5256,  # a process forks on a full disk, while a checkpoint is due
    10117,  # a watch from now holds the server's log before its first read
    10325,  # a redirect arrives on the connection on which another task is committing
    21546,  # the copy of moving slots starts over, and their pause stays within its limit
    21670,  # a shard holds an election during an import
    30421,  # a small, full lsm store evicts keys
    30970,  # a client that is not a handle gets the error Locked
    40158,  # a shard imports slots on asyncio's loop, without delayed acknowledgements
    43854,  # SIGTERM aborts a script
    43905,  # slots move with a backlog of long values, and a rebalance is planned meanwhile
    60517,  # a range deletion reaches a shard that has just given its slot away
    63102,  # a watch sees a deletion while the slot moves
    80232,  # a follower that stops uploads the committed part of a frame
    810173,  # an owner stops while a write and a job's retry() are waiting
    810236,  # close() retries its copy on a full disk that has room again
    687629489,  # replica_log_age_s drops the log of a paused upload
)
"""Each tests the rare situation beside it. Add a seed here when it finds a fault."""

_COVERING = (
    6,
    8,
    9,
    10,
    12,
    15,
    24,
    29,
    35,
    38,
    43,
    55,
    59,
    82,
    89,
    135,
    153,
    182,
    237,
    249,
    283,
    287,
    318,
    327,
    331,
    352,
    419,
    535,
)
"""Each draws a feature, or a feature on a system, that no other seed of CI does."""

_LONGEST = {1, 297, 30421, 43905, 80232}
"""These take a quarter of the time, so they run only before a release: `SEEDS=faults`."""

OF_CI = tuple(sorted({*OF_FAULTS, *_COVERING} - _LONGEST))
"""Together they draw every feature, which test_stress.py checks."""

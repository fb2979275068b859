"""The seeds that CI runs: `make stress SEEDS=ci`."""

OF_FAULTS = (
    1,  # a handle that had met only one node went over to a stranger at an address of its URL
    14,  # a task that was connecting during close() got CancelledError
    28,  # after an outage, a scan asked only a shard without slots, and a feed followed that shard
    50,  # the test did not expect the longer time to live of a lease that etcd's keys share
    57,  # the snapshot of a watch was empty beside a writer
    74,  # clients that had left during a script used up maxclients
    187,  # lsm refused writes although the disk had room again
    202,  # the test expected an owner that uploads to exit while a handle was idle
    265,  # with replica_log_bytes=0, a restart removed the log that the bucket lacked
    297,  # an owner stayed for 120 s; probably a slow opening had extended its short linger
    361,  # with TLS, simultaneous connections to gRPC crashed the server
    5102,  # an owner could not start on a full disk
    5149,  # a node that had joined with a full copy could not upload the rest when it stopped
    5176,  # the same, with encryption
    5256,  # on a full disk, a forked child waited for its parent's checkpoint
    10117,  # a watch from now did not hold the server's log until its first read
    10325,  # a redirect closed the connection on which another task was committing
    21546,  # slots paused for longer than the docs said, because their copy started over
    21670,  # the test did not expect an election during an import
    30421,  # a small, full lsm store looked up 8,000 random rows for each eviction
    30970,  # the test knew the error Locked only from handles
    40158,  # with asyncio's loop, each request of an import waited for a delayed acknowledgement
    43854,  # the test did not expect SIGTERM to abort a script
    43905,  # slots paused for a backlog of long values, and a rebalance planned during that move
    60517,  # a range deletion was acknowledged by a shard that had just given its slot away
    63102,  # a watch missed a deletion while the slot moved
    80232,  # a follower that stopped could not upload the committed part of a frame
    810173,  # an owner that was stopping dropped a write after a wait, and a job's stalled retry()
    810236,  # close() reported a full disk that had room again, and did not retry the copy
    687629489,  # the test did not expect replica_log_age_s to drop the log of a paused upload
)
"""Those that have found a fault."""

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

"""The commands that operate replicas and clusters.

A shard is one Raft group. Flags and the JSON of CLUSTER STATUS call it a group.

    command.py         marram cluster: try, status, remove, handover, rebalance, recover
    rebalance.py       queries the cluster's status, and moves slots between shards
    local_cluster.py   runs a cluster as child processes on this machine
    promote.py         promote and follow: manual failover
    diverged.py        lists, shows and replays writes that were rolled back

Threading: the main thread.
"""

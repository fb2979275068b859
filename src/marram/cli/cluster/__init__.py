"""The commands that operate replicas and clusters.

A shard is one Raft group. The JSON of CLUSTER STATUS calls it a group, and its nodes members.

    command.py         marram cluster: try, status, handover, replace, remove, rebalance, recover
    each_shard.py      sends a maintenance call to each shard, and backs up all of them
    each_node.py       finds every node for verify and compact, and compares their data
    status.py          asks the nodes for the cluster's status
    notes.py           collects the nodes' notes, and compares the nodes
    rebalance.py       moves slots between shards
    lost_shards.py     checks that a shard is really lost before it is replaced or removed
    local_cluster.py   runs a cluster as child processes on this machine
    local_server.py    one of these processes, which ends with its parent
    promote.py         promote and follow: manual failover
    switchover.py      the steps by which promote replaces a primary that still works
    diverged.py        lists, shows and replays writes that were rolled back

Threading: the main thread.
"""

"""What the published benchmarks need beyond marram.lab.bench.

    rounds.py       lets the contenders take turns, and collects their figures
    children.py     runs work in child processes, and limits their memory
    stores.py       marram and the other embedded stores, behind one interface
    contenders.py   the embedded stores by their published names, and the rows that they get
    queues.py       marram's queue of jobs and its peers, behind one interface
    peers.py        starts redis-server and valkey-server, and runs redis-benchmark
    replica_set.py  starts a primary and its replicas
    clusters.py     starts three nodes of marram or of etcd; slow_syncs.c delays their syncs
    watched_cluster.py   three nodes that are stopped and replaced, while a client times its writes
    load.py         one load generator for all protocols
    many_keys.py    clients for scans, batches and watches, of marram and of etcd
    etcd_hosts.py   a cluster of etcd on test hosts
    seaweed.py      starts an S3 server
    results.py      keeps a part's figures, and decides whether a run may be published
    report.py       turns the kept figures into docs/results.md and the README's table

empty_handlers.py and python_clients.py are programs that the parts `protocols` and `clients` run.
"""

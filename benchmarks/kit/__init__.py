"""What the benchmarks share.

    rounds.py     lets the contenders take turns, and collects their figures
    children.py   runs work in child processes, and limits their memory
    stores.py     marram and the embedded stores that it is compared with, behind one interface
    queues.py     the same for queues of jobs
    clusters.py   starts three nodes of marram or of etcd
    load.py       one load generator for both of these
    seaweed.py    starts an S3 server
    results.py    keeps a part's figures, and decides whether a run may be published
    report.py     turns the kept figures into docs/results.md and the README's table

Single servers and replicas are started by marram.lab.bench, as for `marram bench`.
"""

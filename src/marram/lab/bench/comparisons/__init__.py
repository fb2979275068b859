"""Benchmarks that compare marram with other servers and stores, and that measure replication.

    command.py               the subcommands server, embedded, replication and plot
    compare_servers.py       marram against redis-server and valkey-server
    peers.py                 starts those servers, and runs redis-benchmark
    compare_embedded.py      marram's engines against other embedded stores
    stores.py                one interface for those stores, also for the published benchmarks
    measure_replication.py   the cost of replicas and ack levels; lag, failover, catch-up
    replica_set.py           starts a primary and its replicas
    lag.py                   samples replication lag
    failover.py              kills a primary under load, and promotes a replica
    resources.py             a process's memory, CPU time and disk use
    results.py               writes, reads and validates result files
    report.py                prints results as tables
    plot.py                  draws results as PNG files

Threading: see each module.
"""

from __future__ import annotations

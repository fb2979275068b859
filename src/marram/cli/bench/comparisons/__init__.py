"""marram beside what its users would pick instead; cli/bench/comparisons/command.py has the
commands.

    compare_servers.py      beside redis-server and valkey-server, in alternating pairs;  peers.py
    compare_embedded.py     beside embedded stores, in alternating rounds;  stores.py
    measure_replication.py  what replicas cost and give;  replica_set.py, lag.py, failover.py
    results.py              results that were kept;  report.py and plot.py show them
    watching.py             what a process takes of the machine

Threading: each module says.
"""

from __future__ import annotations

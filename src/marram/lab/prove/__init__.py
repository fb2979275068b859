"""`marram prove`: tests the promises of a store with real processes and injected faults.

Running a system:

    command.py      the command line
    plan.py         what a run is asked to do
    run.py          one run from start to end, its folder, and its checks
    systems.py      marram as a library, a server and a cluster
    others.py       Redis, etcd and PostgreSQL
    faults.py       which faults are injected, and when
    workload.py     the clients' threads, and their random operations
    clients.py      carrying out an operation, through the Python API or RESP
    machine.py      a program that can be killed, with a disk and a clock that can fail (shim.c)
    relay.py        links that can be cut
    supervisor.py   the parent of each program, which kills it when the run ends
    worker.py       the program that opens a directory
    traced.py       the server, writing its steps of Raft to a file

Judging what happened:

    history.py      operations, as clients saw them
    registers.py    linearizability of single keys
    anomalies.py    strict serializability of transactions
    model.py        a shard as a model, whose states can all be explored
    replay.py       replays the steps of real nodes in that model
    coverage.py     how many of the model's states real runs have reached
    report.py       the result as text

Like `bench`, this package tests the machine itself, so it uses files, clocks and threads directly.
"""

"""`marram bench`: a load generator that measures a server's throughput and latency.

    command.py       the options, and the live progress display
    generator.py     runs a load from start to end, in one process or several
    worker.py        one of those processes
    workload.py      the mix of requests, YCSB's workloads, and pre-encoded batches
    keys.py          key distributions: uniform, zipfian, latest, sequential
    driver.py        the connections, and closed-loop and open-loop pacing
    pacing.py        a precise timer for open loops
    target.py        parses the URL that names a server and a protocol
    wire.py          the interface that each protocol implements
    wire_resp.py     RESP
    wire_http.py     HTTP and JSON
    wire_frames.py   the framed protocol
    wire_grpc.py     gRPC
    protocols.py     picks one of those four
    histogram.py     latency histograms with a bounded relative error
    programs.py      starts and stops a server to measure
    server_info.py   asks a running server for its version and durability
    machine.py       describes the hardware and software of a run
    results.py       results as JSON
    result_files.py  writes, reads and validates them
    report.py        results on a terminal
    plot.py          results as pictures
    sizing.py        `marram bench sizing`: memory, disk and writes for a number of keys
    resources.py     a process's memory, CPU time and disk use

This package bypasses marram.foundation.env, because the machine's real clocks, files and processes
are what it measures. Random numbers are seeded, so a run can be repeated.

Threading: see each module.
"""

from __future__ import annotations

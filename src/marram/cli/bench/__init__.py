"""Measuring: a load generator.

Owns what is asked, how it is timed, and how the result looks; not arguments (cli/bench/command.py).
Comparisons with other servers and stores are in comparisons/.

    histogram.py          latencies by bucket, with a bounded error
    keys.py               which key is next: uniform, zipfian, latest, in order
    workload.py           what is asked, YCSB's mixes, requests encoded ahead
    wire.py               what a protocol needs; wire_resp.py, wire_http.py, wire_frames.py;
                          target.py reads the URL that says which
    driver.py             connections that keep requests under way: as many as can be (closed loop),
                          or at a rate (open loop); pacing.py wakes it on time
    generator.py          a load from beginning to end, in one process or several (worker.py)
    programs.py           a server of its own to measure;  asked.py: what a named one says it is
    machine.py            what a figure was measured on
    results.py            results as JSON;  report.py on a terminal

The package goes past marram.foundation.env to the machine's own clocks, files and processes: they
are what it measures. Random numbers are seeded, so that a run can be repeated.

Threading: each module says.
"""

from __future__ import annotations

"""Measures the figures that the documentation publishes (docs/internals/measuring.md).

    __main__.py   the command: `python -m benchmarks`
    parts/        what is measured: one file for each section of docs/results.md
    kit/          what the parts share: rounds, child processes, stores, servers and reports
    results/      the figure of every round, one JSON file for each part

command_costs/ has the requests of the parts `commands` and `every_command`, and measures them.
Each of the other files is a script that backs one decision in the code. That page lists them.
"""

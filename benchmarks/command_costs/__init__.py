"""A server's processor time for the requests that programs send, beside Redis's.

    workloads.py   the requests, in groups
    clients.py     sends a workload, and reads the server's clock
    servers.py     starts the contenders' servers, and gives them their data
    measuring.py   lets the contenders take turns at each workload
    __main__.py    measures chosen workloads, also beside another checkout
    catalog.py     at least one request for each command
    sweep.py       times the requests of the catalog; benchmarks/every_command.py shows them

parts/commands.py and parts/every_command.py publish the figures.
"""

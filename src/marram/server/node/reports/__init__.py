"""What a node tells its operator.

problems.py      what is wrong, since when, and what to do; notes
syncs.py         how long the log has been waiting for the disk
process.py       the memory and CPU usage of the process
memory_limit.py  how much memory new data may take in a container
slowlog.py       SLOWLOG, and the redaction of passwords
latency.py       LATENCY
rates.py         commands and bytes per second
monitor.py       MONITOR
"""

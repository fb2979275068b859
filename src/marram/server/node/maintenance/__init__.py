"""The work that a node does for its store between commands.

upkeep.py      expiry, eviction, checkpoints, and waiting for them
stalls.py      holding writes back while the engine can't keep up
compaction.py  COMPACT
backups.py     scheduled backups
"""

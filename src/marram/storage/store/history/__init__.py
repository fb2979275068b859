"""What replication needs of a store.

history.py   the logs that are kept for replicas, and reading them
frames.py    checks the frames that come from a primary
install.py   takes over a full copy of another store
rollback.py  undoes the end of the log
diverged.py  saves the batches that a rollback undoes
"""

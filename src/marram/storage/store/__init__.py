"""The durable store: one directory, one owner, one order of batches.

Read store.py first, then commit.py (a write), view.py (a read), generations.py and recovery.py
(checkpoints and opening), history.py, install.py, aside.py and cut.py (what replicas need).
"""

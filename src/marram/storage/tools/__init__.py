"""What is done to whole stores: backup.py, verify.py, convert.py, dump.py.

rdb.py is the one for a single value: what DUMP gives, as Redis writes it.
"""

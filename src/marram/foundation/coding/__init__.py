"""Bytes to values and back: batches, what a map holds for a key, checksums.

entry.py is a value with its deadline; collections.py and streams.py are values with elements, and
live.py is how a map holds them. batch.py has the changes that a log holds, event.py what a change
feed tells of them.
"""

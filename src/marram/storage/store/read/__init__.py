"""Long reads of an open store, done without blocking writers.

counting.py  counts and lists keys
feed.py      the change feed
"""

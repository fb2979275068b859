"""Long reads of an open store, which keep no writer waiting.

counting.py  counts and lists keys
feed.py      the change feed
"""

"""Ranges of keys, for range deletions.

key_ranges.py  the ranges of keys that a scan leaves out
coverage.py    finds the newest range deletion over a key
"""

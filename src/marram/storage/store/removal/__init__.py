"""Keys that the store deletes by itself.

expiry.py          deletes expired keys
eviction.py        chooses the keys to delete at the memory limit
key_usage.py       when and how often keys were used
random_numbers.py  fast pseudo-random numbers
"""

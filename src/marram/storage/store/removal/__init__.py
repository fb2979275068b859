"""Keys that the store deletes by itself.

expiry.py          deletes expired keys
eviction.py        deletes keys to stay within the memory limit
key_usage.py       when and how often keys were used
random_numbers.py  fast pseudo-random numbers
"""

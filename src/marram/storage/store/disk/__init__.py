"""The disk's space: how much new data may take, and how much is reserved for freeing space.

shares.py   how the space is divided, as pure functions
reserve.py  the file that holds space for deletions, checkpoints and compactions
"""

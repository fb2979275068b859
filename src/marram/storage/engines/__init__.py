"""Where the map lives: in memory, or in sorted tables on disk.

Read contract.py first: what every engine can do. entry.py says how a value is held. Then memory/,
sstable/ (the files of both engines) and lsm/. choice.py opens whichever engine a directory has.
"""

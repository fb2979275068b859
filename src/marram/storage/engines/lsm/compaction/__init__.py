"""Choosing and running compactions. The first four files are pure functions.

options.py    the numbers of the policy
levels.py     the target size of each level, and the back pressure on writers
job.py        the description of one compaction
picker.py     chooses the next job
compactor.py  the background loop: pick, run, install
merge.py      runs one merge, from table files to table files
survivors.py  decides which rows of a merge survive
worker.py     the helper process in which it runs
idle.py       detects that the store is idle, to compact early
alarm.py      wakes the compactor when rows have expired
"""

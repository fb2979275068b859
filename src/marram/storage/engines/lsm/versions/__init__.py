"""Which tables exist.

version.py   the tables by level, immutable
edit.py      the encoding of a change of them
manifest.py  the file that records them: a listing, and the edits after it
editor.py    installs the results of flushes, compactions and replacements
"""

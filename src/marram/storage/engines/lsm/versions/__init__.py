"""Which tables exist.

meta.py      what is known of one table or blob
version.py   the tables by level, immutable
edit.py      the encoding of a change of them
manifest.py  the file that records them: a listing, and the edits after it
files.py     compares a version with the directory, at an opening
"""

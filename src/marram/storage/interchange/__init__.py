"""Formats in which data leaves a store for other programs, and comes back.

dump.py      JSON Lines, for `marram dump` and `marram load`
rdb.py       a single value in Redis's format, for DUMP and RESTORE
rdb_file.py  Redis's RDB files, for `marram import` and SYNC
"""

"""Formats for exchanging data with other programs.

dump.py         JSON Lines, for `marram dump` and `marram load`
rdb.py          writes a single value in Redis's format, for DUMP
rdb_reading.py  reads one, for RESTORE
rdb_file.py     Redis's RDB files, for `marram import` and SYNC
"""

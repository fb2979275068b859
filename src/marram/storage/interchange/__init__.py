"""Formats for exchanging data with other programs.

dump.py      JSON Lines, for `marram dump` and `marram load`
rdb.py       a single value in Redis's format, for DUMP and RESTORE
rdb_file.py  Redis's RDB files, for `marram import` and SYNC
"""

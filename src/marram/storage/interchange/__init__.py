"""Formats for exchanging data with other programs.

dump.py         JSON Lines, for `marram dump` and `marram load`
text_stream.py  the input of `marram load` as UTF-8: gzip, and encodings
records.py      what the next two share, and the search for duplicate keys
csv_records.py  the rows of a table, for `marram load --key`
json_records.py the objects of a JSON file, likewise
rdb.py          writes a single value in Redis's format, for DUMP
rdb_reading.py  reads one, for RESTORE
rdb_file.py     Redis's RDB files, for `marram import` and SYNC
"""

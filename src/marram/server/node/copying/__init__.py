"""Sending data to Redis's tools, or to another server, while other clients are served.

rdb_sync.py         SYNC: all data as an RDB file
migrate_command.py  MIGRATE
"""

"""The state behind commands that reach beyond one request.

transactions.py     MULTI ... EXEC as one batch
watches.py          WATCH
scripts.py          EVAL
libraries.py        FUNCTION and FCALL
blocked.py          BLPOP and the other blocking commands
pubsub.py           channels and patterns
notifications.py    keyspace notifications
tracking.py         invalidations for client-side caches
observers.py        events for expired, evicted and replicated keys
snapshots.py        the snapshots that sessions hold
feeds.py            the change feeds that sessions read
feed_tail.py        the end of the log, decoded once for all feeds
rdb_sync.py         SYNC: all data as an RDB file
migrate_command.py  MIGRATE
"""

"""The state behind commands that reach beyond one request.

logins.py         AUTH
guesses.py        the limit on failed logins
access_notes.py   the notes about passwords
users.py          the ACL users, and ACL LOG
definitions.py    users and libraries, as a cluster sees them
watches.py        WATCH
blocked.py        BLPOP and the other blocking commands
notifications.py  keyspace notifications
tracking.py       invalidations for client-side caches
observers.py      events for expired, evicted and replicated keys
snapshots.py      the snapshots that sessions hold
feeds.py          the change feeds that sessions read
feed_tail.py      the end of the log, decoded once for all feeds
"""

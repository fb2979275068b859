"""The handles on a store in this process: DB for threads, AsyncDB for asyncio.

db.py               marram.open() and DB
key_methods.py      DB's get(), put() and delete(): the hot path, a C type when compiled
shields.py          keeps signal handlers out of calls; which call needs which shield
conditional.py      DB's commit_if(); compiled
snapshot.py         the reader of a snapshot, and the scans
transaction.py      the commits of batches and transactions; the write lock
handlers.py         runs the commands of hashes, lists, sets and sorted sets without a server
progress.py         runs a program's progress function where it cannot hold the store up
watch.py            the source of events for db.watch()
bucket.py           marram.open() and db.backup() with a bucket
preloading.py       imports optional modules before a thread of marram's needs them
aio_db.py           marram.open_async() and AsyncDB, which wraps a DB
worker.py           the thread that syncs the log for an event loop
aio_watch.py        the source of events for AsyncDB.watch()
"""

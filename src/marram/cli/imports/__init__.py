"""`marram import` and `marram migrate`: copy data from Redis and from other Python stores.

    redis.py          the command import, and the copy from a running Redis
    redis_source.py   the connection to that Redis, and its URL
    redis_values.py   converts Redis's replies for collections to stored values
    rdb.py            the copy from an RDB file
    rereading.py      reads a file or a pipe twice, for import and for load
    importer.py       writes imported keys, counts them, and prints the report
    migrate.py        the command migrate
    old_stores.py     reads the files of diskcache, sqlitedict, shelve and dbm
    skipped.py        counts and examples of skipped keys, for both commands

Threading: the main thread.
"""

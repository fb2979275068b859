"""The commands on data: their handlers, and their declarations.

A declaration says everything about a command: name, arity, flags, keys, access, keyspace events and
documentation. A handler is a pure function of a reader and the arguments, so the server, scripts
and the embedded API share it. To add a command, add its handler and its declaration to its family's
file. A new family's COMMANDS are also listed in server/control/table.py.

Not here: sessions, sockets, the log, the clock, and the commands that control the server
(server/control/). A .pxd file declares the C types for the compiled module of the same name.
Threading: a handler runs on the thread that may change the store.

What all commands share:

    spec.py            the declaration (Command), what a handler is, parsing integers and deadlines
    grammar.py         how a declaration is written, and the usage text of its arguments
    subcommands.py     commands with subcommands, and their HELP
    context.py         what a control handler can use of the node
    call.py            an API method as commands to send, and how to read their replies
    glob.py            Redis's glob patterns
    readable.py        the keys that a user with key patterns may read

Strings:

    values.py          helpers for all commands on strings
    strings.py         SET, GET, APPEND, ...; the family to read first
    counters.py        INCR and its variants
    long_double.py     the 80-bit arithmetic of INCRBYFLOAT
    bitmaps.py         SETBIT, BITCOUNT, BITOP, ...
    bitfield.py        BITFIELD
    lcs.py             LCS
    hyperloglog.py     PFADD, PFCOUNT, PFMERGE
    hll_registers.py   the HyperLogLog format and estimator

Keys of any type:

    keys.py            DEL, RENAME, COPY, OBJECT, FLUSHDB, ...
    expiry.py          EXPIRE, TTL, PERSIST
    scan.py            KEYS, SCAN and its cursors
    extensions.py      marram's own SCANRANGE and CAS
    conditional.py     marram's own COMMITIF and INCRAT
    dumping.py         DUMP and RESTORE

Queues and locks:

    steps.py           what a step is: a plain function that runs next to the store
    queue_steps.py     take a job, complete it, retry it, ...
    lock_steps.py      join a lock's queue, and wait for the turn
    queue_figures.py   a queue's figures and jobs, for its operator
    fetching.py        runs such a function where its reads have to be awaited

Collections:

    elements.py        helpers for all commands on collections
    hashes.py          HSET, HGET, ...
    hash_deadlines.py  HEXPIRE, HTTL, HSETEX, ...
    lists.py           LPUSH, LPOP, BLPOP, ...
    sets.py            SADD, SINTER, ...
    sorted_sets.py     ZADD, ZRANGE, ...
    sorted_set_joins.py  ZUNION, ZINTER, ZDIFF, ...
    scores.py          parsing scores and ranges
    geo.py             GEOADD, GEOSEARCH, ...
    geohash.py         the arithmetic of geohashes
    sorting.py         SORT
    streams.py         XADD, XREAD, XREADGROUP, XCLAIM, ...
    stream_admin.py    XGROUP and XINFO
    stream_ids.py      entry ids, trimming, a consumer group's lag
    stream_info.py     the replies of XINFO
"""

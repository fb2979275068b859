"""Clients: the methods of the embedded DB over a server, blocking and for asyncio.

Owns connections and the mapping of methods to commands; not the bytes of the protocol
(protocol/resp_client.py), not what a command does (marram.commands).

    url.py          marram://host:port/keyspace; tls.py: marrams://
    calls.py        each method as commands out and a reply in: the part without sockets
    elements.py     hashes, lists, sets and sorted sets, by the calls of
    api/handles/element_calls.py refusals.py     error replies as exceptions of marram.errors
    route.py        where a group's leader is; groups.py: which group has which keys connection.py
    a connection for a thread; pools.py: those to a group stream.py       a connection for all tasks
    of a loop; lines.py: those to a group links.py        which group's a call uses, written once
    for both kinds; waiting.py: how near.py         what was read of a shared directory, and is
    still so aio.py          connect_async(): AsyncRemoteDB; views.py: batch, snapshot, transaction
    watch.py        changes as they are committed sync.py         connect(): RemoteDB, the same
    methods for threads blocking.py     most of them: it is made from the asynchronous ones
    (tests/repo) foreign/        the same methods over engines that others make: etcd

Threading: RemoteDB from any thread; the asyncio classes on the loop that opened them.
"""

from __future__ import annotations

"""The listeners: the sockets and protocols around the node (server/node), which runs all commands.

RESP and the framed protocol have clients that stay connected:

    resp.py            RESP: the path of nearly all requests, from socket to socket
    connection.py      what both protocols share: reply order, back-pressure, limits, timeouts
    farewell.py        closes a handle's connection without leaving a write in doubt
    frames.py          the framed protocol, on the turns of resp.py; other servers connect here too
    accepted_links.py  turns those connections into links
    links.py           the sockets between servers
    wrong_port.py      names the frame port to a server that has dialled another one
    local.py           RESP on a Unix socket, for the owner of a shared directory
    loopback.py        the same on a loopback port, where there are no Unix sockets
    lock_holder.py     ends the write lock of a client whose host has vanished
    while_busy.py      answers other clients while a script blocks the event loop

HTTP and gRPC have independent requests:

    extras.py          whether their packages can be imported
    calls.py           runs a request's commands in a session of its own, and waits for the commit
    forward.py         runs them at the leaders of a cluster, if this node cannot
    refused.py         the exception that refuses a request
    ack_headers.py     the headers that ask for replica acks or for fresh reads
    operations.py      the checks, puts and deletes of a batch; the spans of a scan
    feed.py            the change feed, for streaming responses
    http/              the HTTP API and the web console
    recent.py          samples of the last half hour, for the web console
    grpc/              the service of marram.proto, and the gRPC server under it
"""

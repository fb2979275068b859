"""The gRPC listener, on the server's event loop. docs/protocols/grpc.md is the clients' reference.

The services:

    key_values.py  the service of marram.proto; read this to add a method
    standard.py    gRPC's health and reflection services

The server under them:

    listener.py    accepts connections, routes their requests, and stops
    rpc.py         one call from its headers to its status, and the limits on all running calls
    wire.py        gRPC's format on HTTP/2: headers, message framing, compression, statuses
    room.py        the memory that one connection's long messages may take
    http2.py       HTTP/2 connections and streams; the only module that imports ngh2

Threading: the event loop's thread.
"""

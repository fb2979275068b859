"""The HTTP API and the web console. docs/protocols/http.md is the reference for clients.

    route.py        how a route is declared; read this to add one
    api.py          what a handler is given, to read a body and to run commands
    app.py          the ASGI application: routing, the checks before every handler, error
                    responses, and /openapi.json

The routes, each declared above its handler:

    keys.py         /v1/kv and /v1/batch
    command.py      /v1/command: any Redis command
    shards.py       /v1/shards and /v1/nodes: a cluster's shards, and requests relayed to them
    watch.py        /v1/watch: the change feed as server-sent events
    queues.py       /v1/queues: the figures and jobs of job queues, and their gauges
    admin.py        health checks, statistics, checkpoint, compaction
    console.py      the files of the web console

What they use:

    query.py        parses the key in the path, and the query parameters
    bodies.py       parses JSON request bodies; writes keys and values as JSON
    json_slices.py  parses a large body in short slices
    json_pieces.py  encodes a long value in short slices
    replies.py      JSON responses, and command replies as JSON
    access.py       checks Host and Origin, against attacks from web pages
    openapi.py      derives the OpenAPI document from the routes
    listener.py     uvicorn on our event loop, with limits on connections, headers and time
"""

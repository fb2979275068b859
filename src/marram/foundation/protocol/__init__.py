"""The wire protocols as sans-IO codecs: bytes in, requests out; replies in, bytes out.

They define what the bytes mean, and enforce every limit on them. Server, client, shell and tests
all use these codecs.

    replies.py      the reply types that are not plain Python values
    resp.py         RESP2 and RESP3, the server's side: parses requests, encodes replies
    resp_client.py  RESP2 and RESP3, the client's side: encodes requests, parses replies
    frames.py       the framed protocol (docs/protocols/frames.md), both sides
    partial.py      collects a string that arrives in several reads

Every parser guarantees:

* Its results and its final error do not depend on how the bytes were split into reads.
* Messages that precede invalid bytes are returned first. Nothing follows the error.
* Its memory grows with the bytes received, never with a length or count that the peer declared.
* A message of n bytes costs O(n), however it is split.

Not here: sockets, what a command does, and which user may run it.
Threading: a parser belongs to one connection and is not locked; the encoders are pure functions.
"""

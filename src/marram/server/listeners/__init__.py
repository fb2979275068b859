"""The protocols a server speaks: sockets around the one pipeline (server/node).

resp.py is the way of nearly all requests, from socket to socket. connection.py is what it shares
with frames (frames.py): replies that wait, limits, timeouts. presence.py asks the system whether a
client is still connected. bystanders.py answers clients while a script takes long.

HTTP and gRPC have requests instead of clients: calls.py runs them, by what levels.py reads and
operations.py names, and refused.py is how they are refused; feed.py is for those that do not end.
http.py is the HTTP app, with http_*.py beside it, and openapi.py describes it; grpc.py is the
service of marram.proto.
"""

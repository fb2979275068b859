"""What the listeners, and the links between servers, need of a socket.

transport.py      what a connection needs of its transport, and a transport of its connection
paced.py          sends long writes in pieces, where the transport is one of asyncio's
tls_transport.py  TLS for the accepted connections of every listener
paced_tls.py      lets the requests run that arrived before a TLS client's reset
budget.py         the descriptors that all listeners' connections may take together
names.py          the addresses of other servers' names
socket_info.py    a socket's addresses, and whether its client is still connected
"""

"""The addresses that a server announces: "resp=host:port http=host:port ...".

Also here: the error with which a port for clients refers another server to the frame port.

Not here: which address a member has (address_book.py).
Threading: pure functions.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import lru_cache

from marram.foundation.env.host_port import join_address, split_address

WILDCARDS = ("", "0.0.0.0", "::")
"""The hosts that mean every address of a machine. No other machine reaches it by them."""


# HOT: a follower reads its leader's addresses for each request (benchmarks/parts/followers.py).
@lru_cache(maxsize=256)
def read_addresses(text: str, host: str = "") -> Mapping[str, str]:
    """Parse a server's addresses, by protocol. host: replaces a wildcard such as 0.0.0.0.

    >>> read_addresses("resp=0.0.0.0:7379 http=b:7380", "a")
    {'resp': 'a:7379', 'http': 'b:7380'}
    """
    found = dict(word.partition("=")[::2] for word in text.split() if "=" in word)
    for name, at in found.items():
        own, port = split_address(at)
        if host and own in WILDCARDS:
            found[name] = join_address(host, port)
    return found


def referral(addresses: str, run_id: bytes) -> str:
    """Return the error for a server that has dialled a port for clients of this process."""
    port = read_addresses(addresses).get("frame", "off").rpartition(":")[2]
    return f"ERR this port is for clients. Use the frame port, which is {port} (run {run_id.hex()})"


def read_referral(error: str) -> tuple[int, bytes] | None:
    """Return the frame port and the run id in a referral(); None for any other error.

    >>> read_referral(referral("http=a:8080 frame=a:7381", b"ab"))
    (7381, b'ab')
    """
    found = re.search(r"frame port, which is ([0-9]{1,5}) \(run ((?:[0-9a-f]{2})+)\)", error)
    if found is None or not 0 < int(found[1]) < 65536:
        return None
    return int(found[1]), bytes.fromhex(found[2])

"""The same API over an engine that others make: etcd, so far.

Owns the mapping of the API's methods to what such an engine offers; not one byte on a wire of
marram's own. Nothing here is imported before a URL names the engine.

    engine.py       the seam: what an engine has to offer, and how it waits
    url.py          etcd://host:port/prefix
    keys.py         the keys below the prefix, and what a batch comes to
    aio.py          each method, written once; views.py: batch, snapshot, transaction
    watch.py        changes as they are committed
    etcd.py         the engine: etcd's v3 API; etcd_channels.py: its connections and errors

Another engine is another file beside etcd.py, and a row in ENGINES.

Threading: constants and pure functions.
"""

from __future__ import annotations

from typing import Final, NamedTuple


class Known(NamedTuple):
    """An engine: its module, its class, the extra of marram's package that brings what it needs,
    and the port that its URLs mean if they name none."""

    module: str
    name: str
    extra: str
    port: int


ENGINES: Final = {"etcd": Known("marram.api.client.foreign.etcd", "EtcdEngine", "grpc", 2379)}
"""By the scheme of the URLs; with an s behind it a scheme means TLS."""


def is_foreign(url: str) -> bool:
    """Whether a URL names an engine that others make."""
    return isinstance(url, str) and url.partition("://")[0].removesuffix("s") in ENGINES

"""ForeignTarget, and URLs of etcd: etcd://[user:password@]host[:port][,host[:port]...][/prefix].

etcds:// is the same over TLS, and may name files as marrams:// does (client/url.py). All keys of
the handle are stored below the prefix, followed by "/". Without a prefix the handle sees all keys.

str() and repr() mask the password, and errors never repeat it.

Threading: frozen values.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from urllib.parse import quote, quote_from_bytes, unquote, unquote_to_bytes

from marram.api.client.target import password_of, query_of
from marram.api.client.tls import Tls
from marram.api.client.url import hosts_of, options_of
from marram.errors import InvalidArgument
from marram.foreign import DRIVERS
from marram.foundation.env.host_port import join_address

_URL = re.compile(
    r"(?P<scheme>etcd)(?P<tls>s?)://"
    r"(?:(?P<user>[^:@/]+)(?::(?P<password>[^@/]*))?@)?"
    r"(?P<hosts>[^/@?#\s]+)"
    r"(?:/(?P<prefix>[^?#\s]*))?"
    r"(?:\?(?P<query>[^#\s]*))?"
)


@dataclass(frozen=True, slots=True)
class ForeignTarget:
    """A parsed URL of a foreign store. hosts: host:port of each node that it names.

    max_connections: the size of the pool, if the driver needs a connection for each call in flight.
    password_file: if it is given, each login reads its password from this file.
    """

    scheme: str
    hosts: tuple[str, ...]
    prefix: bytes = b""
    user: str = ""
    password: str = field(default="", repr=False)
    tls: Tls | None = None
    max_connections: int = 16
    password_file: str = ""

    @property
    def url(self) -> str:
        """The whole URL, password included: for a new connection, not for a message."""
        return self._url(quote(self.password, safe=""))

    @property
    def place(self) -> str:
        """The URL with only the parts that can select the store."""
        return str(ForeignTarget(self.scheme, self.hosts, self.prefix))

    def __str__(self) -> str:
        return self._url("" if self.password_file else "***")

    def current_password(self) -> str:
        """Return the password for a new login. Raises as password_of()."""
        return password_of(self.password, self.password_file)

    def _url(self, password: str) -> str:
        login = f"{quote(self.user, safe='')}:{password}@" if self.user else ""
        scheme = self.scheme + ("s" if self.tls else "")
        prefix = quote_from_bytes(self.prefix)
        query = query_of(self.tls, self.password_file)
        return f"{scheme}://{login}{','.join(self.hosts)}/{prefix}{query}"


def parse_foreign_url(url: str) -> ForeignTarget:
    """Parse a URL. Raises InvalidArgument, without repeating a password.

    >>> parse_foreign_url("etcd://one,two:2479/config").hosts
    ('one:2379', 'two:2479')
    >>> parse_foreign_url("etcd://one/config").prefix
    b'config/'
    """
    match = _URL.fullmatch(url)
    hosts = [] if match is None else hosts_of(match["hosts"], DRIVERS[match["scheme"]].port)
    if match is None or not hosts or not all(1 <= number <= 65535 for _, number in hosts):
        raise InvalidArgument(
            "the URL is not etcd://[user:password@]host[:port][,host...][/prefix], nor etcds://..."
            + ("; write @ : / in a password as %40 %3A %2F" if url.count("@") > 1 else "")
        )
    prefix = unquote_to_bytes(match["prefix"] or "")
    tls, password_file = options_of(match)
    return ForeignTarget(
        match["scheme"],
        tuple(join_address(*host) for host in hosts),
        # Without the "/", a handle on "ap" would see the keys of "app".
        prefix if not prefix or prefix.endswith(b"/") else prefix + b"/",
        unquote(match["user"] or ""),
        unquote(match["password"] or ""),
        tls,
        password_file=password_file,
    )

"""Target: where a server is, and how to log in there.

str() and repr() of a Target mask its password.

Not here: parsing URLs (url.py) and TLS (tls.py). A shared directory needs neither.
Threading: frozen values. A ClusterIdentity changes by the assignment of a single reference.
"""

from __future__ import annotations

import os
import socket
from dataclasses import dataclass, field
from errno import EMFILE, ENFILE
from typing import TYPE_CHECKING, Protocol

from marram.api.client import tcp
from marram.errors import ConnectionLost, InvalidArgument
from marram.foundation.coding.batch import DATABASES
from marram.foundation.env.forks import keep_from_children
from marram.foundation.env.host_port import join_address

if TYPE_CHECKING:
    from marram.api.client.near_cache import NearCache
    from marram.api.client.tls import Tls

DEFAULT_PORT = 7379
SCHEME = "marram"


class Connector(Protocol):
    """Connects to a server that has no host and port: the owner of a shared directory.

    The owner listens on a Unix socket. The connector starts it again if it has exited.
    """

    @property
    def name(self) -> str:
        """The server's name in messages."""
        ...

    @property
    def library(self) -> bytes:
        """What the client calls itself in the handshake (CLIENT SETINFO LIB-NAME)."""
        ...

    def connect(self) -> socket.socket:
        """Open a blocking connection.

        Raises ConnectionLost if a retry may help, or else the cause.
        """
        ...

    def near(self, before: NearCache | None, keyspace: int) -> NearCache | None:
        """Return the client-side cache to use with a new connection; None for no caching.

        before: the cache that was used with earlier connections.
        """
        ...


class ClusterIdentity:
    """Tells the nodes of a handle's cluster from other servers that have taken their addresses.

    shard_ids: the ids of all past and present shards. While it is empty, any server is accepted.
    """

    __slots__ = ("shard_ids",)

    def __init__(self) -> None:
        self.shard_ids: frozenset[bytes] = frozenset()


class Fallback:
    """Decides whether a handle of several standalone servers may use a replica, which can be stale.

    has_written: the handle has sent a write, which a replica may lack.
    failed: the addresses at which calls have failed since the last handshake with a primary.
    """

    __slots__ = ("_addresses", "_has_met_primary", "failed", "has_written")

    def __init__(self, addresses: frozenset[str]) -> None:
        self._addresses = addresses
        self._has_met_primary = False
        self.has_written: bool = False
        self.failed: frozenset[str] = frozenset()

    def admits(self, address: str, *, is_primary: bool) -> bool:
        """Note a server's handshake, and return whether calls may go there."""
        if is_primary:
            self._has_met_primary, self.failed = True, frozenset()
            return True
        may_lack_own_writes = self.has_written and self._has_met_primary
        return not may_lack_own_writes and self._addresses <= {address, *self.failed}


@dataclass(frozen=True, slots=True)
class Target:
    """A server's address, and the login and keyspace for the handshake.

    others: the URL's further addresses, as (host, port). They may belong to any shard.
    tls: the TLS settings; None for a connection without TLS.
    password_file: if it is given, each new connection reads its password from this file.
    connector: if it is given, it opens the connections, and host and port are not used.
    cluster: the cluster that the server must belong to. All targets of one handle share it.
    fallback: whether the server may be a replica. They share this too.
    """

    host: str
    port: int = DEFAULT_PORT
    keyspace: int = 0
    user: str = ""
    password: str = field(default="", repr=False)
    others: tuple[tuple[str, int], ...] = ()
    tls: Tls | None = None
    connector: Connector | None = field(default=None, repr=False)
    cluster: ClusterIdentity | None = field(default=None, repr=False, compare=False)
    fallback: Fallback | None = field(default=None, repr=False, compare=False)
    password_file: str = field(default="", repr=False)
    address: str = field(init=False, repr=False, compare=False)
    """host:port, or the connector's name."""

    def __post_init__(self) -> None:
        address = (
            join_address(self.host, self.port) if self.connector is None else self.connector.name
        )
        object.__setattr__(self, "address", address)
        for _, port in self.hosts:
            if not 1 <= port <= 65535:
                raise InvalidArgument(f"the port must be 1 .. 65535, not {port}")
        if not 0 <= self.keyspace < DATABASES:
            raise InvalidArgument(f"keyspace must be 0 .. {DATABASES - 1}, not {self.keyspace}")

    @property
    def hosts(self) -> tuple[tuple[str, int], ...]:
        """(host, port) of all nodes that the URL names."""
        return ((self.host, self.port), *self.others)

    @property
    def url(self) -> str:
        """The whole URL, password included: for a new connection, not for a message."""
        return self._url(_quoted(self.password))

    def current_password(self) -> str:
        """Return the password for a new connection. Raises as password_of()."""
        return password_of(self.password, self.password_file)

    def connected(self, timeout_s: float | None, dial_s: float | None = None) -> socket.socket:
        """Open a blocking connection.

        dial_s: a shorter time limit for the TCP connect; None to use timeout_s.
        Raises ConnectionLost, InvalidArgument, or the error of the connector.
        """
        if self.connector is not None:
            return keep_from_children(self.connector.connect())
        connect = tcp.connected if self.tls is None else self.tls.connected
        try:
            return connect(self.host, self.port, timeout_s, dial_s)
        except OSError as error:
            why = self.reason(error)
            raise ConnectionLost(f"cannot connect to {self.address}: {why}") from error

    def reason(self, error: BaseException) -> str:
        """Describe an error of a connection to this server in a few words."""
        return tcp.reason(error) if self.tls is None else self.tls.reason(error)

    def __str__(self) -> str:
        if self.connector is not None:
            return f"{self.connector.name}{f' keyspace {self.keyspace}' if self.keyspace else ''}"
        return self._url("***" if self.password else "")

    def _url(self, password: str) -> str:
        login = f"{_quoted(self.user)}:{password}@" if self.user or password else ""
        keyspace = f"/{self.keyspace}" if self.keyspace else ""
        hosts = ",".join(join_address(*each) for each in self.hosts)
        scheme = SCHEME if self.tls is None else f"{SCHEME}s"
        return f"{scheme}://{login}{hosts}{keyspace}{query_of(self.tls, self.password_file)}"


def password_of(password: str, password_file: str) -> str:
    """Return the password in the file, if a URL names one; or else the URL's own.

    Raises InvalidArgument if the file is unusable, and ConnectionLost if a retry may help.
    """
    if not password_file:
        return password
    from marram.foundation.env.password_file import read_password

    try:
        return read_password(password_file, "password_file")
    except InvalidArgument as error:
        if isinstance(error.__cause__, OSError) and error.__cause__.errno in (EMFILE, ENFILE):
            raise ConnectionLost(str(error)) from error
        raise


def query_of(tls: Tls | None, password_file: str) -> str:
    """Return the query part of a URL, which url.options_of() parses."""
    options = {} if tls is None else tls.options()
    options |= {"password_file": password_file} if password_file else {}
    pairs = [f"{name}={_quoted(os.fsencode(value), '/')}" for name, value in options.items()]
    return f"?{'&'.join(pairs)}" if pairs else ""


def _quoted(text: str | bytes, safe: str = "") -> str:
    if not text:
        return ""
    # A shared directory has no login, and so never loads urllib. For a URL, url.py has loaded it.
    from urllib.parse import quote

    return quote(text, safe)

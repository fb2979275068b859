"""Where a server is: marram://[[user]:password@]host[:port][,host[:port]...][/keyspace].

More than one address are those of the members of an elected group. marrams:// is the same over TLS,
and may name files: marrams://db.example?ca=ca.pem&cert=me.pem&key=me.key.

Owns the syntax and what must not leak: str() and repr() of a target mask its password.

Threading: frozen values.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Protocol
from urllib.parse import quote, unquote

from marram.api.client.tls import Tls
from marram.errors import InvalidArgument
from marram.foundation.coding.batch import DATABASES

if TYPE_CHECKING:
    import socket

    from marram.api.client.near_cache import NearCache

DEFAULT_PORT = 7379
SCHEME = "marram"

_URL = re.compile(
    r"marram(?P<tls>s?)://"
    r"(?:(?P<user>[^:@/]*):(?P<password>[^@/]*)@)?"
    r"(?P<hosts>[^/@?#\s]+)"
    r"(?:/(?P<keyspace>[0-9]{1,3})?)?"
    r"(?:\?(?P<query>[^#\s]*))?"
)
_ADDRESS = re.compile(
    r"(?:\[(?P<literal>[0-9A-Fa-f:.%]+)\]|(?P<host>[^\[\]:/@?#,\s]+))(?::(?P<port>[0-9]{1,5}))?"
)
_HOSTS_MAX = 64
_FILES = ("ca", "cert", "key")


class Connector(Protocol):
    """How a server is reached that has no host and port, and that comes back when it is gone: by a
    Unix socket.
    """

    @property
    def name(self) -> str:
        """What people know it by."""
        ...

    def connect(self) -> socket.socket:
        """A blocking connection. Raises ConnectionLost: another try may help; or what is wrong."""
        ...

    def near(self, before: NearCache | None) -> NearCache | None:
        """What to remember values in that are read over a new connection; None: nothing is.

        before: what those were remembered in that were read over earlier ones.
        """
        ...


@dataclass(frozen=True, slots=True)
class Target:
    """A server and what to say to it first.

    others: (host, port) of more members, of this group or of others. tls: None for a connection
    without it. way: how it is reached instead of by host and port.
    """

    host: str
    port: int = DEFAULT_PORT
    keyspace: int = 0
    user: str = ""
    password: str = field(default="", repr=False)
    others: tuple[tuple[str, int], ...] = ()
    tls: Tls | None = None
    way: Connector | None = field(default=None, repr=False)
    address: str = field(init=False, repr=False, compare=False)
    """host:port, as people write it; or what the way is called."""

    def __post_init__(self) -> None:
        address = address_of(self.host, self.port) if self.way is None else self.way.name
        object.__setattr__(self, "address", address)
        for _, port in self.hosts:
            if not 1 <= port <= 65535:
                raise InvalidArgument(f"the port must be 1 .. 65535, not {port}")
        if not 0 <= self.keyspace < DATABASES:
            raise InvalidArgument(f"keyspace must be 0 .. {DATABASES - 1}, not {self.keyspace}")

    @property
    def hosts(self) -> tuple[tuple[str, int], ...]:
        """(host, port) of all members that are named."""
        return ((self.host, self.port), *self.others)

    @property
    def url(self) -> str:
        """The whole URL, password included: for a new connection, not for a message."""
        return self._url(quote(self.password, safe=""))

    def __str__(self) -> str:
        if self.way is not None:
            return f"{self.way.name}{f' keyspace {self.keyspace}' if self.keyspace else ''}"
        return self._url("***" if self.password else "")

    def _url(self, password: str) -> str:
        login = f"{quote(self.user, safe='')}:{password}@" if self.user or password else ""
        keyspace = f"/{self.keyspace}" if self.keyspace else ""
        hosts = ",".join(address_of(*each) for each in self.hosts)
        return f"{SCHEME}{'s' if self.tls else ''}://{login}{hosts}{keyspace}{query_of(self.tls)}"


def address_of(host: str, port: int) -> str:
    """host:port, as people write it."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def hosts_of(text: str, default_port: int) -> list[tuple[str, int]]:
    """(host, port) of each address of a list with commas; [] if it is none."""
    matches = [_ADDRESS.fullmatch(each) for each in text.split(",")]
    found = [(m["literal"] or m["host"], int(m["port"] or default_port)) for m in matches if m]
    return found if len(found) == len(matches) <= _HOSTS_MAX else []


def query_of(tls: Tls | None) -> str:
    """The end of a URL, which tls_of() reads."""
    if tls is None:
        return ""
    given = [f"{name}={quote(path)}" for name in _FILES if (path := getattr(tls, name))]
    given += ["insecure=true"] if tls.insecure else []
    return f"?{'&'.join(given)}" if given else ""


def parse_url(url: str) -> Target:
    """The target of a URL. Raises InvalidArgument, without repeating a password.

    >>> parse_url("marram://:secret@db.example:7000/3")
    Target(host='db.example', port=7000, keyspace=3, user='', others=(), tls=None)
    """
    match = _URL.fullmatch(url)
    found = [] if match is None else hosts_of(match["hosts"], DEFAULT_PORT)
    if match is None or not found:
        raise InvalidArgument(
            "the URL is not marram://[:password@]host[:port][/keyspace], nor marrams://..."
            + ("; write @ : / in a password as %40 %3A %2F" if url.count("@") > 1 else "")
        )
    return Target(
        *found[0],
        int(match["keyspace"] or 0),
        unquote(match["user"] or ""),
        unquote(match["password"] or ""),
        tuple(found[1:]),
        tls_of(match["tls"], match["query"]),
    )


def tls_of(scheme: str, query: str | None) -> Tls | None:
    """What a URL says of TLS. Raises InvalidArgument."""
    given = {}
    for pair in query.split("&") if query else ():
        name, _, value = pair.partition("=")
        if name not in (*_FILES, "insecure") or not value or name in given:
            known = ", ".join(_FILES)
            raise InvalidArgument(f"a URL takes {known} and insecure once each, not {pair!r}")
        given[name] = unquote(value)
    if not scheme:
        if given:
            raise InvalidArgument(f"{', '.join(given)} in a URL is for TLS: marrams://, etcds://")
        return None
    insecure = given.pop("insecure", "false")
    if insecure not in ("true", "false"):
        raise InvalidArgument(f"insecure is true or false, not {insecure!r}")
    return Tls(**given, insecure=insecure == "true")


def parse_address(text: str, keyspace: int = 0, password: str = "") -> Target:
    """The target of HOST[:PORT], or of a URL. Raises InvalidArgument.

    >>> parse_address("[::1]:7000").address
    '[::1]:7000'
    """
    if "://" in text:
        return parse_url(text)
    match = _ADDRESS.fullmatch(text)
    if match is None:
        raise InvalidArgument(f"{text!r} is not HOST:PORT")
    port = int(match["port"] or DEFAULT_PORT)
    return Target(match["literal"] or match["host"], port, keyspace, password=password)

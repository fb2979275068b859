"""Server URLs: marram://[[user]:password@]host[:port][,host[:port]...][/keyspace].

Several addresses name nodes of a cluster. marrams:// is the same over TLS, and may name files:
marrams://db.example?ca=ca.pem&cert=me.pem&key=me.key.

Errors never repeat a password.

Not here: what a URL stands for (target.py).
Threading: pure functions.
"""

from __future__ import annotations

import re
from dataclasses import replace
from urllib.parse import unquote

from marram.api.client.target import DEFAULT_PORT, SCHEME, Target
from marram.api.client.tls import FILES, Tls
from marram.errors import InvalidArgument
from marram.foundation.env.host_port import checked_address

__all__ = [
    "SCHEME",
    "Target",
    "hosts_of",
    "parse_address",
    "parse_url",
    "query_of",
    "tls_of",
]

_URL = re.compile(
    r"marram(?P<tls>s?)://"
    r"(?:(?P<user>[^:@/]*):(?P<password>[^@/]*)@)?"
    r"(?P<hosts>[^/@?#\s]+)"
    r"(?:/(?P<keyspace>[0-9]{1,3})?)?"
    r"(?:\?(?P<query>[^#\s]*))?"
)
_HOSTS_MAX = 64


def hosts_of(text: str, default_port: int) -> list[tuple[str, int]]:
    """Parse a comma-separated list of addresses into (host, port) pairs; [] if it is invalid."""
    try:
        found = [checked_address(each, default_port) for each in text.split(",")]
    except InvalidArgument:
        return []
    return found if len(found) <= _HOSTS_MAX else []


def query_of(tls: Tls | None) -> str:
    """Return the query part of a URL, which tls_of() parses."""
    return "" if tls is None else tls.query()


def parse_url(url: str) -> Target:
    """Parse a URL. Raises InvalidArgument, without repeating a password.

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
    """Parse the TLS settings in a URL's query; None for a URL without TLS. Raises InvalidArgument.

    scheme: the last letter of marrams:// or etcds://, which is "s"; "" for a URL without TLS.
    """
    given = {}
    for pair in query.split("&") if query else ():
        name, _, value = pair.partition("=")
        if name not in (*FILES, "insecure") or not value or name in given:
            # The error does not repeat the pair, because it may hold a password.
            known = ", ".join(FILES)
            raise InvalidArgument(f"a URL takes only {known} and insecure, once each with a value")
        given[name] = unquote(value, errors="surrogateescape")
    if not scheme:
        if given:
            raise InvalidArgument(
                f"{', '.join(given)} in a URL is for TLS: use marrams:// or etcds://"
            )
        return None
    insecure = given.pop("insecure", "false")
    if insecure not in ("true", "false"):
        raise InvalidArgument(f"insecure must be true or false, not {insecure!r}")
    return Tls(**given, insecure=insecure == "true")


def parse_address(text: str, keyspace: int = 0, password: str = "") -> Target:
    """Parse HOST[:PORT], or a URL. Raises InvalidArgument.

    keyspace, password: the defaults, if the text has none. If `password` is given, a URL may name a
    user without one, as in marram://user@host.

    >>> parse_address("[::1]:7000").address
    '[::1]:7000'
    """
    if "://" in text:
        found = parse_url(re.sub(r"(://[^:@/]+)@", r"\1:@", text, count=1) if password else text)
        return replace(
            found, keyspace=found.keyspace or keyspace, password=found.password or password
        )
    return Target(*checked_address(text, DEFAULT_PORT), keyspace, password=password)

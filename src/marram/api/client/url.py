"""Server URLs: marram://[[user]:password@]host[:port][,host[:port]...][/keyspace].

Several addresses name nodes of a cluster. marrams:// is the same over TLS, and may name files:
marrams://db.example?ca=ca.pem&cert=me.pem&key=me.key. In place of a password, any URL may name
the file that has it: marram://user@db.example?password_file=secret.

Errors never repeat a password.

Not here: what a URL stands for (target.py).
Threading: pure functions.
"""

from __future__ import annotations

import re
from dataclasses import replace
from urllib.parse import unquote

from marram.api.client.target import DEFAULT_PORT, SCHEME, Target
from marram.api.client.tls import FILES, Tls, lasting_path
from marram.errors import InvalidArgument
from marram.foundation.env.host_port import checked_address

__all__ = [
    "SCHEME",
    "Target",
    "checked_password_file",
    "hosts_of",
    "options_of",
    "parse_address",
    "parse_url",
]

_URL = re.compile(
    r"marram(?P<tls>s?)://"
    r"(?:(?P<user>[^:@/]*)(?::(?P<password>[^@/]*))?@)?"
    r"(?P<hosts>[^/@?#\s]+)"
    r"(?:/(?P<keyspace>[0-9]{1,3})?)?"
    r"(?:\?(?P<query>[^#\s]*))?"
)
_OPTIONS = (*FILES, "insecure", "password_file")
_HOSTS_MAX = 64


def hosts_of(text: str, default_port: int) -> list[tuple[str, int]]:
    """Parse a comma-separated list of addresses into (host, port) pairs; [] if it is invalid."""
    try:
        found = [checked_address(each, default_port) for each in text.split(",")]
    except InvalidArgument:
        return []
    return found if len(found) <= _HOSTS_MAX else []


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
    tls, password_file = options_of(match)
    return Target(
        *found[0],
        int(match["keyspace"] or 0),
        unquote(match["user"] or ""),
        unquote(match["password"] or ""),
        tuple(found[1:]),
        tls,
        password_file=password_file,
    )


def options_of(url: re.Match[str]) -> tuple[Tls | None, str]:
    """Return the TLS settings of a URL, or None, and its password file. Raises InvalidArgument.

    url: has the groups user, password, query, and tls, which is the "s" of marrams:// or etcds://.
    """
    given = {}
    for pair in url["query"].split("&") if url["query"] else ():
        name, _, value = pair.partition("=")
        if name not in _OPTIONS or not value or name in given:
            # The error does not repeat the pair, because it may hold a password.
            raise InvalidArgument(f"a URL takes only {', '.join(_OPTIONS)}, once each with a value")
        given[name] = unquote(value, errors="surrogateescape")
    password_file = checked_password_file(given.pop("password_file", ""), url["password"])
    if url["user"] is not None and url["password"] is None and not password_file:
        raise InvalidArgument(
            "the URL's login must be :password@ or user:password@, or user@ with ?password_file="
        )
    return _tls_of(url["tls"], given), password_file


def checked_password_file(path: str, password: str | None) -> str:
    """Return the path by which later connections find a URL's password_file; "" if it has none."""
    if path and password:
        raise InvalidArgument("the URL has both a password and a password_file; remove one")
    return path and lasting_path(path)


def _tls_of(scheme: str, given: dict[str, str]) -> Tls | None:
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
        password = "" if found.password_file else found.password or password
        return replace(found, keyspace=found.keyspace or keyspace, password=password)
    return Target(*checked_address(text, DEFAULT_PORT), keyspace, password=password)

"""URLs of PostgreSQL: postgresql://[user[:password]@][host[:port][,host...]][/database][?options].

The options are libpq's (sslmode, host, ...), and marram's `schema`, `create=off`, `listen=off`,
`layout=1`, `upgrade=on` and `password_file`. This module parses the URL itself, because libpq
repeats a bad URL in its error, password included.

Threading: frozen values.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field, replace
from typing import Final
from urllib.parse import quote, unquote

from marram.api.client.url import checked_password_file
from marram.errors import InvalidArgument
from marram.foreign.url import ForeignTarget
from marram.foundation.env.paths import expand_home

_URL: Final = re.compile(
    r"postgres(?:ql)?://(?:(?P<user>[^:@/?]*)(?::(?P<password>[^@/]*))?@)?"
    r"(?P<hosts>[^@/?#\s]*)(?:/(?P<database>[^@?#\s]*))?(?:\?(?P<query>[^@#\s]*))?"
)
_HOST: Final = re.compile(r"(?:\[(?P<ipv6>[^]]+)\]|(?P<name>[^:\[\]]*))(?::(?P<port>[0-9]{1,5}))?")
_SCHEMA: Final = re.compile(r"(?!pg_)[a-z_][a-z0-9_]{0,62}")
_FILES: Final = ("sslcert", "sslkey", "sslrootcert", "sslcrl", "sslcrldir", "passfile")
_PLACES: Final = ("host", "hostaddr", "port", "dbname", "service", "options")
_SECRETS: Final = ("password", "secret", "_key")  # how the names of libpq's secret options end


@dataclass(frozen=True, slots=True)
class PostgresTarget(ForeignTarget):
    """A parsed URL of PostgreSQL. options: those for libpq, without user and password."""

    database: str = ""
    schema: str = "marram"
    names_schema: bool = field(default=True, compare=False)
    creates: bool = True
    listens: bool = True
    upgrades: bool = False
    wants_layout_1: bool = False
    options: tuple[tuple[str, str], ...] = field(default=(), repr=False)

    @property
    def url(self) -> str:
        return self._text(masks=False)

    @property
    def place(self) -> str:
        # The user stays, because a hosted service's pooler may choose the server by it.
        bare = PostgresTarget(self.scheme, self.hosts, user=self.user, database=self.database)
        where = tuple(sorted(each for each in self.options if each[0] in _PLACES))
        return str(replace(bare, schema=self.schema, options=where))

    def __str__(self) -> str:
        return self._text(masks=True)

    def parameters(self) -> dict[str, str]:
        """Return libpq's connection parameters. Those left out come from its PG* variables."""
        hosts = [match for host in self.hosts if (match := _HOST.fullmatch(host))]
        named = {
            "host": ",".join(unquote(host["ipv6"] or host["name"]) for host in hosts),
            "port": ",".join(host["port"] or "" for host in hosts),
            "dbname": self.database,
            "user": self.user,
            "password": self.current_password(),
        }
        given = {name: expand_home(it) if name in _FILES else it for name, it in self.options}
        return {name: value for name, value in named.items() if value} | given

    def _text(self, *, masks: bool) -> str:
        def shown(name: str, value: str) -> str:
            return "***" if masks and name.endswith(_SECRETS) else quote(value, safe="")

        login = shown("user", self.user)
        login += f":{shown('password', self.password)}" if self.password else ""
        # A message always shows the schema. A URL that is parsed again must not gain one.
        options = [("schema", self.schema)] if masks or self.names_schema else []
        options += self.options
        options += [] if self.creates else [("create", "off")]
        options += [] if self.listens else [("listen", "off")]
        options += [("upgrade", "on")] if self.upgrades else []
        options += [("layout", "1")] if self.wants_layout_1 else []
        options += [("password_file", self.password_file)] if self.password_file else []
        query = "&".join(f"{name}={shown(name, value)}" for name, value in options)
        place = f"{','.join(self.hosts)}/{quote(self.database, safe='')}"
        return f"postgresql://{login}{'@' if login else ''}{place}?{query}"


def parse_postgres_url(url: str) -> PostgresTarget:
    """Parse a URL. Raises InvalidArgument, without repeating any part of it.

    >>> str(parse_postgres_url("postgres://me:secret@one,two:5433/shop?sslmode=require"))
    'postgresql://me:***@one,two:5433/shop?schema=marram&sslmode=require'
    """
    match = _URL.fullmatch(url) if "\0" not in unquote(url) else None
    hosts = tuple(match["hosts"].split(",")) if match else ()
    query = match["query"] if match else None
    pairs = [each.partition("=") for each in (query or "").split("&") if each]
    if match is None or not all(map(_is_host, hosts)) or not all(sign for _, sign, _ in pairs):
        raise InvalidArgument(
            "the URL is not postgresql://[user[:password]@]host[:port][,host...]/database"
            "[?schema=NAME&option=value...]; write @ / & in a password as %40 %2F %26"
        )
    options = {name: unquote(value) for name, _, value in pairs}
    names_schema = "schema" in options
    schema, create = options.pop("schema", "marram"), options.pop("create", "on")
    listen, upgrade = options.pop("listen", "on"), options.pop("upgrade", "off")
    if not _SCHEMA.fullmatch(schema):
        raise InvalidArgument(
            "the schema's name must have 1 to 63 characters from a-z, 0-9 and _, and must not "
            "start with a digit or pg_"
        )
    if not {create, listen, upgrade} <= {"on", "off"}:
        raise InvalidArgument("create, listen and upgrade in the URL must be on or off")
    layout = options.pop("layout", None)
    if layout is not None and (layout != "1" or upgrade == "on"):
        raise InvalidArgument("layout in the URL must be 1, and must not be given with upgrade=on")
    password = options.pop("password", unquote(match["password"] or ""))
    return PostgresTarget(
        "postgresql",
        hosts,
        user=options.pop("user", unquote(match["user"] or "")),
        password=password,
        password_file=checked_password_file(options.pop("password_file", ""), password),
        database=unquote(match["database"] or ""),
        schema=schema,
        names_schema=names_schema,
        creates=create == "on",
        listens=listen == "on",
        upgrades=upgrade == "on",
        wants_layout_1=layout is not None,
        options=tuple(options.items()),
    )


def _is_host(text: str) -> bool:
    match = _HOST.fullmatch(text)
    return match is not None and 1 <= int(match["port"] or 1) <= 65535

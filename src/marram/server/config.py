"""The server's configuration: its own options, and reading the values of all options.

ServerConfig has a field for every option of `marram serve`. It declares those of the listeners and
the process, and takes over those that the node and the store declare (foundation/options.py says
how and where). store_options() and node_settings() hand their values back.

load() reads the values. A later source overrides an earlier one: the defaults, a flat TOML file,
the MARRAM_* environment variables, the flags.

* An unknown name is an error, which suggests the closest known one. The exceptions are the
  variables that Kubernetes sets for a Service, and MARRAM_URL, which programs keep their URL in.
* A secret never appears in a message or in repr().
* A listener beyond loopback needs a password, or the option that explicitly allows having none.

Not here: what an option does, and parsing the command line (cli/serve.py).
Threading: nothing here changes after it was created.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, Final, TypeVar

from marram import compiled
from marram.errors import InvalidArgument
from marram.foundation.coding.text import text_of
from marram.foundation.env.host_port import checked_address, join_address
from marram.foundation.env.password_file import read_password
from marram.foundation.env.paths import expand_home, is_url, refuse_address
from marram.foundation.options import (
    AUTO,
    INTEGER,
    LIST,
    LOOPS,
    MIB,
    TEXT,
    Declaration,
    Options,
    Syntax,
    as_flag,
    as_variable,
    closest,
    declarations,
    option,
)
from marram.foundation.thresholds import Thresholds
from marram.server.node.settings import PUBSUB_LIMIT, OutputLimit, ReplicationSettings, Settings

if TYPE_CHECKING:
    from marram.server.node.access.passwords import Password

DEFAULT_DIR: Final = "./data"
DEFAULT_FILE: Final = "marram.toml"
"""The file that is read if it exists in the working directory and no other file is named."""

_FILE_MAX = 1 * MIB
# A message quotes at most this many characters of a wrong name or value.
_SHOWN_MAX = 80

PASSWORD_FILES: Final = {"password": "password_file", "primary_password": "primary_password_file"}
"""The options that are passwords, each with the option that names a file to read it from."""

OFF: Final = "off"
"""The value of a port whose listener is disabled."""

PORT: Final = Syntax(
    'a port number or "off"',
    lambda text: OFF if text.lower() == OFF else INTEGER.read(text),
    lambda value: value == OFF or INTEGER.accepts(value),
)


class PreferredPort(int):
    """A default port that gives way to a free one if it is taken, except on a cluster's node."""


# -- the options ---------------------------------------------------------------------------------


def _options_of(cls: type[Any]) -> list[Declaration]:
    """Return the options of `marram serve` that a class declares."""
    return [each for each in declarations(cls).values() if each.has_flag]


_TAKEN_OVER: Final = (
    *_options_of(ReplicationSettings),
    *_options_of(Settings),
    *_options_of(Options),
)
_DECLARED_ELSEWHERE: Final[Any] = None
_Class = TypeVar("_Class", bound=type)


def _with_options_of_node_and_store(cls: _Class) -> _Class:
    """Add a field for each option in _TAKEN_OVER, before dataclass() reads the class.

    Inheritance can't do this: Settings is not frozen, and some fields have other names there.
    """
    for each in _TAKEN_OVER:
        cls.__annotations__.setdefault(each.name, "Any")
        setattr(cls, each.name, field(default=each.server_default, repr=not each.secret))
    return cls


_PORT: Final = {"syntax": PORT, "maximum": 65535}
_SECONDS: Final = {"unit": "seconds", "maximum": 10**9}


@dataclass(frozen=True, slots=True, kw_only=True)
@_with_options_of_node_and_store
class ServerConfig:
    """The values of all options of `marram serve`. A value may be given as text, such as "64mb".

    Raises InvalidArgument: a value has the wrong type, is out of bounds, or contradicts another.
    """

    # fmt: off
    dir: str = option(DEFAULT_DIR, "the directory of the store")

    host: str = option("127.0.0.1", "the address that every listener binds to")
    resp_port: int | str = option(7379, "the port for RESP (Redis's protocol)", **_PORT)
    http_port: int | str = option(7380, "the port for HTTP + JSON", **_PORT)
    frame_port: int | str = option(7381, "the port for the framed protocol", **_PORT)
    grpc_port: int | str = option(7382, "the port for gRPC", **_PORT)
    tcp_backlog: int = option(
        511, "how many connections may wait for a listener to accept them",
        minimum=1, maximum=65535,
    )

    password: str = option(
        "", "the password that clients must present. Other users of this machine can see flags, "
        "so prefer `password_file` or MARRAM_PASSWORD", secret=True,
    )
    password_file: str = option("", "a file whose first line is the password; SIGHUP reloads it")
    allow_network_without_password: bool = option(
        False, "listen beyond this machine without a password: anyone who can reach the port can "
        "read and change everything",
    )
    allowed_hosts: tuple[str, ...] = option(
        (), "the names to accept in the Host header of an HTTP request, besides this machine's "
        "loopback names, `host` and `announce`; * for any",
    )
    tls_cert: str = option(
        "", "use TLS on every listener and for connections to other servers: the file with the "
        "certificate and its intermediate certificates (PEM). Changed files are reloaded",
    )
    tls_key: str = option("", "the file with the certificate's private key (PEM)")
    tls_client_ca: str = option(
        "", "accept only clients with a certificate signed by an authority in this file (PEM)",
    )
    tls_ca: str = option(
        "", "the file with the authorities that other servers' certificates must be signed by "
        "(PEM). By default those of `tls_client_ca`, or else the system's",
    )

    handshake_timeout_s: int = option(
        10, "close a connection that has not authenticated within this time; 0 for never",
        **_SECONDS,
    )
    output_limit_bytes: int = option(
        0, "disconnect a client that has this much unread output; 0 to only slow it down",
        unit="bytes",
    )
    pubsub_output_limit_bytes: int = option(
        PUBSUB_LIMIT.hard_bytes,
        "disconnect a subscriber that has this much unread output; 0 for no limit", unit="bytes",
    )
    pubsub_output_soft_bytes: int = option(
        PUBSUB_LIMIT.soft_bytes, "disconnect a subscriber that has had this much unread output "
        "for `pubsub_output_soft_s`; 0 for no limit", unit="bytes",
    )
    pubsub_output_soft_s: int = option(
        PUBSUB_LIMIT.soft_s, "how long a subscriber may stay above `pubsub_output_soft_bytes`",
        **_SECONDS,
    )
    http_max_body_bytes: int = option(
        64 * MIB, "the longest body of an HTTP request, and the longest gRPC request message",
        unit="bytes", minimum=1,
    )
    http_max_connections: int = option(
        1000, "how many HTTP connections may be open at once, and how many gRPC requests may be "
        "in flight on one connection", minimum=1, maximum=10**6,
    )
    http_request_timeout_s: int = option(
        30, "close an HTTP connection whose request is not complete within this time",
        minimum=1, **_SECONDS,
    )
    http_keepalive_s: int = option(
        75, "close an HTTP connection that has been idle for this long after a response",
        minimum=1, **_SECONDS,
    )

    log_format: str = option(
        "auto", "write log lines for people (human) or for programs (json); auto: human on a "
        "terminal, otherwise json", choices=("auto", "human", "json"),
    )
    log_level: str = option(
        "info", "the lowest severity that is logged", choices=("debug", "info", "warning", "error"),
    )
    shutdown_timeout_s: float = option(
        10.0, "how long running commands may take to finish, and replicas to catch up, when the "
        "server stops", **_SECONDS,
    )
    loop: str = option(
        "auto", "the event loop; auto: uvloop if it is installed. uvloop opens an io_uring, and "
        "asyncio opens none. The variable also applies to the background owner of a shared "
        "directory", choices=LOOPS,
    )
    huge_pages: bool = option(True, "keep keys and values in huge pages, if the kernel has them")

    replica_of: str = option(
        "", "be a read-only replica of the server whose frame port is HOST:PORT, or of the one "
        "whose `backup_to` is this URL. none: be a primary, whatever this store was before. By "
        "default a store keeps its role. A later promote or follow outranks this value, also "
        "after a restart",
    )
    cluster: str = option(
        "", "be a node of a cluster. HOST,HOST,HOST: join the shard of these nodes, or found it if "
        "all have this list and no shard. HOST:PORT: join that frame port's shard. new: found one "
        "alone. A node stays one without this option",
    )
    shard: str = option(
        "", "be a node of a further shard in the cluster that `cluster` names. HOST,HOST,HOST: the "
        "nodes of that shard, which found it together. new: found it alone. It has no slots until "
        "some are moved to it",
    )
    announce: str = option(
        "", "the address at which clients and other servers reach this one, if it is not `host`",
    )
    primary_password: str = option(
        "", "the password that this server presents to the one it follows; by default its own. "
        "It is also the default of `password`, unless `allow_network_without_password` is set",
        secret=True,
    )
    primary_password_file: str = option("", "a file whose first line is the primary's password")
    # fmt: on

    # Options of the store and the node that code reads from a ServerConfig. These lines only give
    # mypy their types: the fields exist without them.
    engine: str = _DECLARED_ELSEWHERE
    durability: str = _DECLARED_ELSEWHERE
    interval_ms: int = _DECLARED_ELSEWHERE
    max_key_bytes: int = _DECLARED_ELSEWHERE
    max_value_bytes: int = _DECLARED_ELSEWHERE
    max_open_tables: int = _DECLARED_ELSEWHERE
    maxclients: int = _DECLARED_ELSEWHERE
    tcp_keepalive_s: int = _DECLARED_ELSEWHERE
    max_request_bytes: int = _DECLARED_ELSEWHERE
    users_file: str = _DECLARED_ELSEWHERE
    backup_dir: str = _DECLARED_ELSEWHERE
    backup_to: str = _DECLARED_ELSEWHERE
    restore_from: str = _DECLARED_ELSEWHERE
    backup_key_file: str = _DECLARED_ELSEWHERE
    backup_every: int = _DECLARED_ELSEWHERE
    min_acks: int | str = _DECLARED_ELSEWHERE
    max_replicas: int = _DECLARED_ELSEWHERE
    election_timeout_ms: int = _DECLARED_ELSEWHERE
    read_lease_ms: int = _DECLARED_ELSEWHERE
    cluster_mode: str = _DECLARED_ELSEWHERE

    def __post_init__(self) -> None:
        for each in OPTIONS:
            object.__setattr__(self, each.name, convert(each, getattr(self, each.name), each.name))
        for name in ("host", "announce", "cluster", "replica_of"):  # an address has no blanks
            object.__setattr__(self, name, getattr(self, name).strip())
        object.__setattr__(self, "shard", "new" if self.shard.lower() == "new" else self.shard)
        for name in ("dir", "host", "announce"):
            if is_url(getattr(self, name)):
                raise InvalidArgument(f"{name} can't be a URL")
        refuse_address(self.dir)
        if not self.dir:
            raise InvalidArgument("dir must not be empty")
        if not self.host:
            raise InvalidArgument("host must not be empty; write 0.0.0.0 or :: for every address")
        if self.replica_of not in ("", "none") and "://" not in self.replica_of:
            try:
                checked_address(self.replica_of)
            except InvalidArgument as error:
                raise InvalidArgument(
                    f"replica_of: {error}; it must be HOST:PORT, a URL or none"
                ) from None
        self._check_cluster()
        if bool(self.tls_cert) != bool(self.tls_key):
            raise InvalidArgument("tls_cert and tls_key must be given together")
        if (self.tls_client_ca or self.tls_ca) and not self.tls_cert:
            raise InvalidArgument("tls_client_ca and tls_ca need tls_cert and tls_key")
        self._check_backups()
        if self.resp_port == self.http_port == self.frame_port == self.grpc_port == OFF:
            raise InvalidArgument("every listener is off, but at least one must have a port")

    def _check_backups(self) -> None:
        urls = {"backup_to": self.backup_to, "restore_from": self.restore_from}
        urls["replica_of"] = self.replica_of if "://" in self.replica_of else ""
        if self.backup_every and not (self.backup_dir or self.backup_to or urls["replica_of"]):
            raise InvalidArgument("backup_every needs backup_dir or backup_to, where backups go")
        if not any(urls.values()):
            if self.backup_key_file:
                raise InvalidArgument(
                    "backup_key_file needs backup_to: backup_dir is not encrypted"
                )
            return
        from marram.storage.bucket.objects import check_names_apart, locate

        for name, url in urls.items():
            try:
                place = url and locate(url)
            except InvalidArgument as error:
                raise InvalidArgument(f"{name}: {error}") from None
            # replica_of must remain a URL, because a plain path could not be told from HOST:PORT.
            if name != "replica_of":
                object.__setattr__(self, name, place)
        for name in ("dir", "backup_dir"):
            if self.backup_to and getattr(self, name):
                check_names_apart(self.backup_to, getattr(self, name), name)

    def _check_cluster(self) -> None:
        if self.read_lease_ms * 2 > self.election_timeout_ms:
            raise InvalidArgument("read_lease_ms must be at most half of election_timeout_ms")
        if self.shard and self.cluster in ("", "new"):
            raise InvalidArgument("--shard needs --cluster HOST:PORT, a node of another shard")
        if self.shard not in ("", "new") and "," not in self.shard:
            raise InvalidArgument(f"shard must be new or a list of nodes, not {_shown(self.shard)}")
        if not self.cluster:
            return
        if self.durability != "sync":
            raise InvalidArgument(
                "cluster needs durability sync: a node's votes depend on the log on its disk"
            )
        if self.frame_port == OFF:
            raise InvalidArgument(
                "cluster needs a frame_port: the nodes connect to each other there"
            )
        if self.needs_replicas or self.replica_of:
            raise InvalidArgument("cluster can't be combined with min_acks or replica_of")
        self.contacts()

    def contacts(self) -> tuple[str, str]:
        """Return the contact of this node's shard, and that of the cluster which the shard joins.

        Each is "", "new", or "host:port" of nodes with commas between. Raises InvalidArgument.
        """
        cluster = self._nodes_in("cluster", self.cluster)
        return (self._nodes_in("shard", self.shard), cluster) if self.shard else (cluster, "")

    def _nodes_in(self, name: str, value: str) -> str:
        if value in ("", "new"):
            return value
        entries = [each.strip() for each in value.split(",")]
        # A single address must have its port, or a misspelt `new` would be taken for a host.
        port = int(self.frame_port) if len(entries) > 1 else 0
        try:
            nodes = [join_address(*checked_address(each, port)) for each in entries]
        except InvalidArgument as error:
            raise InvalidArgument(
                f"{name}: {error}; it must be HOST:PORT, a list of nodes, or new"
            ) from None
        if "new" in entries or len({each.lower() for each in nodes}) < len(nodes):
            raise InvalidArgument(f"{name} must list each node once, and no `new`: {_shown(value)}")
        return ",".join(nodes)

    @property
    def needs_replicas(self) -> bool:
        """Whether writes are refused without replicas."""
        return self.min_acks not in (AUTO, 0)

    def store_options(self) -> Options:
        """Return the options of the store. Raises InvalidArgument."""
        return Options(**self._values_for(Options))

    def node_settings(self, password: Password | None, primary_password: str) -> Settings:
        """Return the settings of the node, except the port, which the listener knows.

        The passwords are arguments because a running server has removed them from its config.
        """
        replication = ReplicationSettings(
            **self._values_for(ReplicationSettings),
            password=primary_password.encode(),
            is_min_acks_auto=self.min_acks == AUTO,
        )
        pubsub_output = OutputLimit(
            self.pubsub_output_limit_bytes, self.pubsub_output_soft_bytes, self.pubsub_output_soft_s
        )
        return Settings(
            **self._values_for(Settings),
            started_with={o.name: getattr(self, o.name) for o in OPTIONS if not o.secret},
            max_bulk_bytes=max(self.max_value_bytes, self.max_key_bytes),
            password=password,
            normal_output=OutputLimit(self.output_limit_bytes),
            pubsub_output=pubsub_output,
            host=self.host,
            tls_cert=os.path.abspath(self.tls_cert) if self.tls_cert else "",
            replication=replication,
        )

    def _values_for(self, cls: type[Any]) -> dict[str, Any]:
        """Return the values of the options that `cls` declares, as its fields take them."""
        values = {}
        for name, declared in declarations(cls).items():
            if declared.has_flag:
                value = getattr(self, declared.name)
                is_auto = declared.default is None and value == AUTO
                values[name] = None if is_auto else declared.to_field(value)
        return values

    def check_exposure(self) -> None:
        """Raise InvalidArgument if the server would listen beyond loopback without a password.

        allow_network_without_password permits that.
        """
        if self.password or self.allow_network_without_password or is_loopback(self.host):
            return
        raise InvalidArgument(
            f"refusing to listen on {self.host} without a password: set MARRAM_PASSWORD or "
            "--password-file, or pass --allow-network-without-password"
        )


_SHOWN_FIRST: Final = ("dir", "engine", "durability", "interval_ms", "create")

OPTIONS: Final[tuple[Declaration, ...]] = tuple(
    sorted((*_options_of(ServerConfig), *_TAKEN_OVER), key=lambda o: o.name not in _SHOWN_FIRST)
)
"""Every option of `marram serve`, in the order of its help."""

_BY_NAME: Final = {each.name: each for each in OPTIONS}

ALIASES: Final = {"backup_of": "replica_of"}
"""Second names of options. Each works as a flag, as a variable and in the file."""

_NO_RING: Final = "; its value asyncio opens no io_uring"
_REMOVED: Final = {
    "group": ("shard", ""),
    "io_uring": ("loop", _NO_RING),
    "no_io_uring": ("loop", _NO_RING),
}
"""The options of the previous release that are gone, each with its replacement and a remark."""

_REDIS_NAMES: Final = {
    "aclfile": "users_file",
    "bind": "host",
    "client-output-buffer-limit": "output_limit_bytes",
    "masterauth": "primary_password",
    "port": "resp_port",
    "requirepass": "password",
    **{
        redis_name: each.name
        for cls in (Options, Settings, ReplicationSettings, Thresholds)
        for each in declarations(cls).values()
        for redis_name in each.redis.split()
    },
}
"""marram's name for each of Redis's, for error messages. Redis's names are not accepted, because
their values can mean something else: "1k" is 1000 bytes there, and 1024 here."""


# -- sources -------------------------------------------------------------------------------------

_SERVICE_LINK: Final = (
    r"\w+_(SERVICE_HOST|SERVICE_PORT\w*|PORT_\d+_(TCP|UDP|SCTP)\w*)=|\w+_PORT=(tcp|udp|sctp)://"
)
"""Matches the variables that Kubernetes sets for a Service named marram or marram-*.

A Service named marram-http even sets MARRAM_HTTP_PORT, which differs from the option only by its
value.
"""


def load(
    flags: Mapping[str, Any],
    environ: Mapping[str, str],
    file: str | None = None,
    other_variables: Iterable[str] = ("MARRAM_CONFIG", "MARRAM_URL", *compiled.VARIABLES),
    defaults: Mapping[str, Any] | None = None,
) -> ServerConfig:
    """Return the configuration from the defaults, the file, the environment and the flags.

    flags: values by option name, as text or typed; None means not given.
    environ: the process's environment.
    file: a TOML file; None for the one in MARRAM_CONFIG, or else marram.toml if it exists.
    other_variables: the variables that begin with MARRAM_ but are not options.
    defaults: values by option name that replace the declared defaults.
    Raises InvalidArgument for an unknown name or a bad value; the message names the source.
    """
    given = {}
    for name, value in flags.items():
        if value is not None:
            found = _find(name, "", as_flag)
            given[found.name] = convert(found, value, found.flag)
    values: dict[str, Any] = dict(defaults or {})
    from_file = _from_file(file or environ.get("MARRAM_CONFIG"))
    for source in (from_file, _from_environment(environ, frozenset(other_variables)), given):
        # A password or a password file in a later source overrides both forms in earlier sources.
        for name, file_name in PASSWORD_FILES.items():
            if source.get(name) and source.get(file_name):
                raise InvalidArgument(f"{name} and {file_name} are both given")
            if source.get(name) or source.get(file_name):
                values |= {name: "", file_name: ""}
        values |= source
    for name, file_name in PASSWORD_FILES.items():
        if values.get(file_name):
            values[name] = read_password(values[file_name], file_name)
    config = ServerConfig(**values)
    if config.password or config.allow_network_without_password:
        return config
    # A replica must not show to every client what its primary protects by a password.
    return replace(config, password=config.primary_password)


def convert(declared: Declaration, value: Any, source: str) -> Any:
    """Parse an option's value if it is text, check it, and return it. Raises InvalidArgument.

    source: where the value came from, for messages; for example "--resp-port".
    """

    def refusal(requirement: str) -> InvalidArgument:
        shown = "" if declared.secret else f", not {_shown(value)}"
        return InvalidArgument(f"{source} must be {requirement}{shown}")

    syntax = declared.syntax
    if isinstance(value, str) and syntax is not TEXT:
        try:
            value = syntax.read(value.strip())
        except ValueError:
            raise refusal(syntax.name) from None
    if not syntax.accepts(value):
        raise refusal(syntax.name)
    if declared.is_file or declared.name.endswith("dir"):
        return expand_home(value)
    if syntax is LIST:
        return tuple(value)
    choices = declared.server_choices
    if choices and value.lower() in choices:
        return value.lower()
    if choices:
        raise refusal(f"one of {', '.join(choices)}{_suggestion(value, choices)}")
    if not isinstance(value, str):
        if not value >= declared.minimum:  # this also refuses nan
            raise refusal(f"at least {declared.minimum:g}")
        if value > declared.server_maximum:
            raise refusal(f"at most {declared.server_maximum:.15g}")
    return value


def named_directory(environ: Mapping[str, str]) -> str | None:
    """Return the directory that a variable or the file names, if any. Raises InvalidArgument."""
    return environ.get("MARRAM_DIR") or _from_file(environ.get("MARRAM_CONFIG")).get("dir")


def _from_file(path: str | None) -> dict[str, Any]:
    """Return the options in a TOML file.

    A relative file name among them is looked up in the working directory first, and then beside the
    TOML file.
    """
    name = expand_home(path or DEFAULT_FILE)
    try:
        with open(name, "rb") as file:
            text = file.read(_FILE_MAX + 1)
    except FileNotFoundError:
        if path is None:
            return {}
        raise InvalidArgument(f"{name} does not exist") from None
    except OSError as error:
        raise InvalidArgument(f"cannot read {name}: {error.strerror}") from None
    values = values_of(text, name)
    for key, value in values.items():
        if _BY_NAME[key].is_file and value and not os.path.lexists(value):
            beside = os.path.join(os.path.dirname(name), value)
            values[key] = beside if os.path.lexists(beside) else value
    return values


def values_of(text: bytes, name: str) -> dict[str, Any]:
    """Return the values in the text of a file, by option. `name` is the file's, for messages.

    Raises InvalidArgument if the text is not TOML, or has an unknown key or a bad value.
    """
    import tomllib

    if len(text) > _FILE_MAX:
        raise InvalidArgument(f"{name} is longer than {_FILE_MAX} bytes")
    decoded = text_of(text, f"{name} is not TOML")
    try:
        table = tomllib.loads(decoded)
    except tomllib.TOMLDecodeError as error:
        raise InvalidArgument(f"{name} is not TOML: {error}") from None
    except (RecursionError, ValueError):
        # The file is nested too deeply, or has a number with too many digits.
        raise InvalidArgument(f"{name} is nested too deeply, or has too long a number") from None
    values = {}
    for key, value in table.items():
        found = _find(key, f"{name}: ", str)
        values[found.name] = convert(found, value, f"{name}: {key}")
    _check_aliases(table, f"{name}: ", str)
    return values


def _from_environment(environ: Mapping[str, str], others: frozenset[str]) -> dict[str, Any]:
    values = {}
    for variable, text in environ.items():
        if variable.startswith("MARRAM_") and variable not in others:
            if re.match(_SERVICE_LINK, f"{variable}={text}"):
                continue
            name = variable.removeprefix("MARRAM_").lower()
            found = _find(name, "environment: ", as_variable)
            try:
                values[found.name] = convert(found, text, variable)
            except InvalidArgument:
                # Ignore an empty variable: deployment templates produce those for values that are
                # not set.
                if text:
                    raise
    _check_aliases(environ, "environment: ", as_variable)
    return values


def _check_aliases(source: Mapping[str, object], where: str, written: Callable[[str], str]) -> None:
    """Raise InvalidArgument if a source has both names of an option. Arguments as for _find()."""
    for alias, name in ALIASES.items():
        if written(alias) in source and written(name) in source:
            raise InvalidArgument(
                f"{where}{written(alias)} and {written(name)} are the same option; give only one"
            )


def _find(name: str, where: str, written: Callable[[str], str]) -> Declaration:
    """Return the option with that name. Raises InvalidArgument.

    where: the start of the error message. written: spells a name as that source does.
    """
    if name in _REMOVED:
        replacement, remark = _REMOVED[name]
        raise InvalidArgument(
            f"{where}{written(name)} was removed: use {written(replacement)} instead{remark}"
        )
    found = _BY_NAME.get(ALIASES.get(name, name))
    if found is None:
        shown = name[:_SHOWN_MAX]
        raise InvalidArgument(f"{where}unknown option {written(shown)}{_hint(shown, written)}")
    return found


def _hint(name: str, written: Callable[[str], str]) -> str:
    """Return the end of the error for an unknown name, which says what to write instead."""
    redis_name = name.replace("_", "-")
    own_name = _REDIS_NAMES.get(redis_name)
    if own_name and own_name not in _BY_NAME:
        return f"; to set it, send CONFIG SET {redis_name} after each start"
    close = own_name or closest(name, [*_BY_NAME, *ALIASES])
    return f"; did you mean {written(close)}?" if close else ""


def _shown(value: object) -> str:
    """Return a bad value as text that is short enough for a message."""
    try:
        return repr(value)[:_SHOWN_MAX]
    except (ValueError, RecursionError):
        # repr() fails for an integer with thousands of digits, and for deep nesting.
        return f"this {type(value).__name__}"


def _suggestion(word: object, known: Iterable[str]) -> str:
    close = closest(str(word)[:_SHOWN_MAX], known)
    return f" (did you mean {close}?)" if close else ""


def is_loopback(host: str) -> bool:
    """Whether only this machine can reach `host`. False for any name other than localhost."""
    if host.lower() in ("localhost", "127.0.0.1"):
        return True
    import ipaddress

    try:
        address = ipaddress.ip_address(host.strip("[]"))
    except ValueError:
        return False
    return address.is_loopback

"""The parameters of CONFIG GET and CONFIG SET: their names, values as text, and Redis's errors.

There are three kinds of parameter:

    changeable  setting it takes effect at once
    fixed       a fact about this server. Setting it to its current value succeeds; any other
                value is refused, with the reason
    compat      tunes a part of Redis that marram does not have. The value is validated, kept and
                returned, but has no effect. Test suites and frameworks set these, and give up if
                they can't

An option is a parameter if its declaration has a Redis name (foundation/options.py), so a new
option needs no code here. Every option of `marram serve` is also a parameter by its own name, such
as max_bytes or max-bytes, and then has marram's syntax for its values.

* set() validates all its pairs before it applies any, so an error changes nothing.
* No changeable parameter names a file or a program.

Not here: what a setting does. The node is notified of changes through `on_change`.
Threading: the thread that owns the node.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final, NamedTuple, Protocol

from marram.commands.glob import Glob
from marram.commands.spec import CommandError
from marram.foundation.options import (
    INT32_MAX,
    INT64_MAX,
    SIZE,
    SWITCH,
    TEXT,
    Declaration,
    Options,
    declarations,
    eviction_reach,
    read_size,
)
from marram.foundation.thresholds import Thresholds
from marram.server.node.access.passwords import Password
from marram.server.node.features.notifications import LETTERS, normal_form
from marram.server.node.settings import OutputLimit, ReplicationSettings, Settings
from marram.storage.store.room.policy import Rules
from marram.storage.store.store import Store


class _Refused(Exception):
    """A value is refused. The text follows Redis's "CONFIG SET failed (...) - " in the reply."""


# -- how Redis writes values -----------------------------------------------------------------------


class _Format(NamedTuple):
    """How CONFIG reads and shows one type of value. parse() raises _Refused."""

    parse: Callable[[bytes], Any]
    show: Callable[[Any], bytes]


_UNITS: Final = {
    b"": 1,
    b"b": 1,
    b"k": 10**3,
    b"kb": 1 << 10,
    b"m": 10**6,
    b"mb": 1 << 20,
    b"g": 10**9,
    b"gb": 1 << 30,
}


def _parse_integer(text: bytes) -> int:
    if re.fullmatch(rb"-?[0-9]{1,20}", text) is None:
        raise _Refused("argument couldn't be parsed into an integer")
    return int(text)


def _parse_memory(text: bytes) -> int:
    """Parse a size such as 100mb. k, m and g are powers of 1000; kb, mb and gb of 1024."""
    match = re.fullmatch(rb"([0-9]{1,20})([a-z]*)", text.lower())
    if match is None or match[2] not in _UNITS:
        raise _Refused("argument must be a memory value")
    return int(match[1]) * _UNITS[match[2]]


def _parse_size(text: bytes) -> int:
    """Parse a size as `marram serve` does: k, kb and kib all mean 1024."""
    try:
        return read_size(text.decode())
    except ValueError:
        raise _Refused("argument must be a memory value") from None


def _parse_memory_or_percent(text: bytes) -> int:
    """Parse a size, or a share of maxmemory such as 10%, which is kept as a negative number."""
    if re.fullmatch(rb"[0-9]{1,18}%", text) is None:
        return int(_SIZE.parse(text))
    if int(text[:-1]) > 100:
        raise _Refused("percentage argument must be less or equal to 100")
    return -int(text[:-1])


def _parse_switch(text: bytes) -> bool:
    if text.lower() not in (b"yes", b"no"):
        raise _Refused("argument must be 'yes' or 'no'")
    return text.lower() == b"yes"


def _parse_events(text: bytes) -> str:
    """Parse classes of keyspace notifications, a letter each."""
    letters = text.decode("latin-1")
    if not LETTERS.issuperset(letters):
        raise _Refused("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")
    return letters


def _number(least: int, most: int, read: Callable[[bytes], int] = _parse_integer) -> _Format:
    def parse(text: bytes) -> int:
        number = read(text)
        if not least <= number <= most:
            raise _Refused(f"argument must be between {least} and {most} inclusive")
        return number

    return _Format(parse, lambda value: b"%d" % value)


def _translated(ours: dict[str, str]) -> _Format:
    """Return the format of a choice. ours: maps each of Redis's words to marram's."""
    theirs = {word: redis_word for redis_word, word in ours.items()}

    def parse(text: bytes) -> str:
        word = text.lower().decode("utf-8", "replace")
        if word not in ours:
            raise _Refused(f"argument(s) must be one of the following: {', '.join(ours)}")
        return ours[word]

    return _Format(parse, lambda value: theirs[value].encode())


def _choice(*words: str) -> _Format:
    return _translated({word: word for word in words})


def _words(pattern: bytes, refusal: str, step: int = 1) -> _Format:
    """Return the format of words that match `pattern`, and whose number is a multiple of `step`."""

    def parse(text: bytes) -> bytes:
        words = text.split()
        if len(words) % step or not all(re.fullmatch(pattern, word) for word in words):
            raise _Refused(refusal)
        return b" ".join(words)

    return _Format(parse, bytes)


_TEXT: Final = _Format(
    lambda text: text.decode("utf-8", "surrogateescape"),
    lambda value: value.encode("utf-8", "surrogateescape"),
)
_NUMBER: Final = _number(0, INT64_MAX)
_SIZE: Final = _number(0, INT64_MAX, _parse_memory)
_SWITCH: Final = _Format(_parse_switch, lambda value: b"yes" if value else b"no")
_EVENTS: Final = _Format(_parse_events, lambda value: normal_form(value).encode())


# -- parameters ------------------------------------------------------------------------------------

Apply = Callable[[], None]
"""Applies a validated value. It must not fail, or set() would be left half done."""


class _Parameter(Protocol):
    def get(self) -> bytes:
        """Return the current value as text."""
        ...

    def prepare(self, text: bytes) -> Apply:
        """Validate a new value, and return the function that applies it. Raises _Refused."""
        ...


class _Changeable:
    """An option that CONFIG SET can change. read and write access a field by its name."""

    def __init__(
        self,
        field: str,
        read: Callable[[str], Any],
        write: Callable[[str, Any], None],
        form: _Format,
    ) -> None:
        self.field = field
        self.form = form
        self._read = read
        self._write = write

    def get(self) -> bytes:
        return self.form.show(self._read(self.field))

    def prepare(self, text: bytes) -> Apply:
        return partial(self._write, self.field, self.form.parse(text))


_RESTART: Final = "this option needs a restart: change it where the server's options are given"
_IMMUTABLE: Final = "can't set immutable config"


class _FixedLookup:
    """A value that CONFIG SET can't change, but that changes by itself or is known only later.

    `why` is the error for any other valid value.
    """

    def __init__(self, value: Callable[[], Any], form: _Format, why: str = _IMMUTABLE) -> None:
        self._value = value
        self._form = form
        self._why = why

    def get(self) -> bytes:
        return self._form.show(self._value())

    def prepare(self, text: bytes) -> Apply:
        if self._value() != self._form.parse(text):
            raise _Refused(self._why)
        return lambda: None


class _Fixed(_FixedLookup):
    """Like _FixedLookup, for a constant."""

    def __init__(self, value: Any, form: _Format, why: str = _IMMUTABLE) -> None:
        super().__init__(lambda: value, form, why)


class _Compat:
    """A value that is kept and returned, but has no effect."""

    def __init__(self, value: Any, form: _Format) -> None:
        self._value = value
        self._form = form

    def get(self) -> bytes:
        return self._form.show(self._value)

    def prepare(self, text: bytes) -> Apply:
        value = self._form.parse(text)

        def apply() -> None:
            self._value = value

        return apply


class _Password:
    """requirepass. CONFIG GET never shows it.

    If this server uses the same password to log in to other servers, that one changes with it.
    """

    def __init__(self, settings: Settings, keep: Callable[[bytes], Password]) -> None:
        self._settings = settings
        self._keep = keep

    def get(self) -> bytes:
        return b"" if self._settings.password is None else b"(hidden)"

    def prepare(self, text: bytes) -> Apply:
        password = self._keep(text) if text else None

        def apply() -> None:
            settings, own = self._settings, self._settings.password
            presented = settings.replication.password
            if own.matches(presented) if own else not presented:
                settings.replication = replace(settings.replication, password=text)
            settings.password = password

        return apply


class _PrimaryPassword:
    """masterauth: the password for logging in to other servers. CONFIG GET never shows it."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings

    def get(self) -> bytes:
        return b"(hidden)" if self._settings.replication.password else b""

    def prepare(self, text: bytes) -> Apply:
        def apply() -> None:
            self._settings.replication = replace(self._settings.replication, password=text)

        return apply


class _OutputLimits:
    """client-output-buffer-limit: "class hard soft seconds", once or more."""

    _FIELDS: Final = {b"normal": "normal_output", b"pubsub": "pubsub_output"}
    _NO_REPLICAS: Final = (b"slave", b"replica")

    def __init__(self, settings: Settings) -> None:
        self._settings = settings

    def get(self) -> bytes:
        normal, pubsub = self._settings.normal_output, self._settings.pubsub_output
        return b"normal %d %d %d slave 0 0 0 pubsub %d %d %d" % (*normal, *pubsub)

    def prepare(self, text: bytes) -> Apply:
        words = text.split()
        if not words or len(words) % 4:
            raise _Refused("Wrong number of arguments in buffer limit configuration.")
        found: dict[str, OutputLimit] = {}
        for at in range(0, len(words), 4):
            kind = words[at].lower()
            if kind not in self._FIELDS and kind not in self._NO_REPLICAS:
                raise _Refused("Invalid client class specified in buffer limit configuration.")
            try:
                limit = OutputLimit(
                    _SIZE.parse(words[at + 1]),
                    _SIZE.parse(words[at + 2]),
                    _NUMBER.parse(words[at + 3]),
                )
            except _Refused:
                raise _Refused(
                    "Error in hard, soft or soft_seconds setting in buffer limit configuration."
                ) from None
            if kind in self._FIELDS:
                found[self._FIELDS[kind]] = limit

        def apply() -> None:
            for field, limit in found.items():
                setattr(self._settings, field, limit)

        return apply


class Parameters:
    """The CONFIG parameters of one node and its store."""

    on_change: Callable[[], None] | None
    """Called after each successful set()."""

    def __init__(
        self,
        settings: Settings,
        store: Store,
        keep: Callable[[bytes], Password],
        upstream: Callable[[], str],
        shows_cluster: Callable[[], bool],
        cluster_mode: Callable[[], str],
    ) -> None:
        """Build the table.

        keep: turns a password into the digests that are kept of it.
        upstream: returns the server that the node follows, in the form that `replicaof` has.
        shows_cluster: returns whether the client that asks sees a node of Redis Cluster.
        cluster_mode: returns the mode that is in force, which the option `auto` does not tell.
        """
        self.on_change = None
        self._store = store
        self._agreed: Rules | None = None
        self._table: dict[bytes, _Parameter] = {
            **_needing_restart(settings),
            **_declared(settings, store),
            **dict.fromkeys((b"requirepass", b"password"), _Password(settings, keep)),
            **dict.fromkeys((b"masterauth", b"primary_password"), _PrimaryPassword(settings)),
            b"client-output-buffer-limit": _OutputLimits(settings),
            **_fixed(settings),
            **_from_start(settings),
            **_compat(),
            b"cluster-enabled": _FixedLookup(shows_cluster, _SWITCH),
            b"cluster_mode": _FixedLookup(cluster_mode, _TEXT, _RESTART),
            b"dir": _FixedLookup(lambda: store.directory, _TEXT, "can't set protected config"),
            b"replicaof": _FixedLookup(upstream, _TEXT),
        }
        self._table |= {old.encode(): self._table[new.encode()] for old, new in _OLD_NAMES.items()}

    def get(self, patterns: Sequence[bytes]) -> dict[bytes, bytes]:
        """Return the names and values of the parameters that match any of the glob patterns.

        Case is ignored. A name without wildcards is returned as the client spelled it.
        """
        found: dict[bytes, bytes] = {}
        for pattern in patterns:
            glob = Glob(pattern.lower())
            if glob.literal is None:
                names = [name for name in self._table if glob.matches(name)]
                found.update((name, self._table[name].get()) for name in names)
            elif (parameter := self._find(glob.literal)) is not None:
                found[pattern] = parameter.get()
        return found

    def set(self, pairs: Sequence[tuple[bytes, bytes]]) -> None:
        """Set all of the parameters, or raise CommandError and set none."""
        prepared: dict[bytes, Apply] = {}
        rules = self._store.room.rules
        for given, text in pairs:
            name = given.lower()
            shown = given.decode("utf-8", "surrogateescape")
            parameter = self._find(name)
            if parameter is None:
                raise CommandError(
                    f"ERR Unknown option or number of arguments for CONFIG SET - '{shown}'"
                )
            try:
                if name in prepared:
                    raise _Refused("duplicate parameter")
                prepared[name] = parameter.prepare(text)
                if isinstance(parameter, _Changeable) and parameter.field in Rules._fields:
                    rules = rules._replace(**{parameter.field: parameter.form.parse(text)})
                    self._check_eviction(rules)
            except _Refused as error:
                raise CommandError(
                    f"ERR CONFIG SET failed (possibly related to argument '{shown}') - {error}"
                ) from None
        for apply in prepared.values():
            apply()
        if self.on_change is not None:
            self.on_change()

    def keep_terms(self) -> None:
        """From now on, refuse to evict keys that the store keeps now (rule no-weaker-terms)."""
        self._agreed = self._store.room.rules

    def can_set(self, option: str) -> bool:
        """Whether an option of `marram serve` can change while the server runs."""
        return isinstance(self._table[option.encode()], _Changeable | _Password | _PrimaryPassword)

    def set_options(self, values: Mapping[str, Any]) -> None:
        """Like set(), for typed values of options that can_set(). Raises CommandError."""
        self.set([(name.encode(), _option_text(value).encode()) for name, value in values.items()])

    def _check_eviction(self, rules: Rules) -> None:
        if self._agreed is not None and _reach(rules) > _reach(self._agreed):
            raise _Refused(
                "the programs that share this directory have not agreed to this eviction: open it "
                f'with store={{"max_bytes": {rules.max_bytes}, "eviction": "{rules.eviction}"}}'
            )

    def _find(self, name: bytes) -> _Parameter | None:
        return self._table.get(name) or self._table.get(name.replace(b"-", b"_"))


def _reach(rules: Rules) -> int:
    # Without a limit, no policy evicts anything.
    return eviction_reach(rules.eviction) if rules.max_bytes else 0


# -- the parameters that options declare -----------------------------------------------------------

_POLICY: Final = _translated(
    {
        "volatile-lru": "volatile-lru",
        "volatile-lfu": "volatile-lfu",
        "volatile-random": "volatile-random",
        "volatile-ttl": "ttl",
        "allkeys-lru": "lru",
        "allkeys-lfu": "lfu",
        "allkeys-random": "random",
        "noeviction": "none",
    }
)

_SPECIAL_FORMATS: Final[dict[str, _Format]] = {
    "notify-keyspace-events": _EVENTS,
    "maxmemory-policy": _POLICY,
    "appendfsync": _translated({"everysec": "interval", "always": "sync", "no": "none"}),
}
"""The parameters for whose values Redis has a special format."""

_WHY_FIXED: Final = {
    "appendfsync": "durability is chosen when the server starts",
    "min-replicas-to-write": "set --min-acks at the start",
    "min-slaves-to-write": "set --min-acks at the start",
}
"""The parameters that Redis can change and marram can't, with the reason that a client gets."""


def policy_name(eviction: str) -> str:
    """Return Redis's name for an eviction policy."""
    return _POLICY.show(eviction).decode()


def _declared(settings: Settings, store: Store) -> dict[bytes, _Parameter]:
    """Return a parameter for each Redis name of an option, and for each changeable option."""

    def read_part(part: str, field: str) -> Any:
        return getattr(getattr(settings, part), field)

    def write_part(part: str, field: str, value: Any) -> None:
        setattr(settings, part, replace(getattr(settings, part), **{field: value}))

    def read_store(field: str) -> Any:
        return getattr(store.room.rules if field in Rules._fields else store.options, field)

    def write_store(field: str, value: Any) -> None:
        if field in Rules._fields:
            store.limit(store.room.rules._replace(**{field: value}))
        else:
            store.options = replace(store.options, **{field: value})

    table: dict[bytes, _Parameter] = {}
    for cls, read, write in (
        (Settings, partial(getattr, settings), partial(setattr, settings)),
        (
            ReplicationSettings,
            partial(read_part, "replication"),
            partial(write_part, "replication"),
        ),
        (Thresholds, partial(read_part, "thresholds"), partial(write_part, "thresholds")),
        (Options, read_store, write_store),
    ):
        for field, declared in declarations(cls).items():
            if declared.changeable and declared.has_flag:
                table[declared.name.encode()] = _Changeable(
                    field, read, write, _own_format(declared)
                )
            for name in declared.redis.split():
                form = _SPECIAL_FORMATS.get(name) or _redis_format(declared)
                table[name.encode()] = (
                    _Changeable(field, read, write, form)
                    if declared.changeable
                    else _Fixed(read(field), form, _WHY_FIXED.get(name, _IMMUTABLE))
                )
    return table


def _redis_format(declared: Declaration) -> _Format:
    """Return the format that an option has under its Redis name."""
    if declared.syntax is SWITCH:
        return _SWITCH
    if declared.syntax is TEXT:
        return _choice(*declared.choices) if declared.choices else _TEXT
    default = declared.to_field(declared.default)
    assert isinstance(default, int), "CONFIG has no format for this type of option"
    least, most = declared.redis_bounds or (int(declared.minimum), int(declared.maximum))
    if not declared.changeable:
        # Widen the bounds, so that a different number is refused as immutable, not as out of
        # bounds.
        least, most = min(least, 0), INT64_MAX
    return _number(least, most, _parse_memory if declared.syntax is SIZE else _parse_integer)


def _own_format(declared: Declaration) -> _Format:
    """Return the format that an option has under its own name, with `marram serve`'s bounds."""
    if declared.redis == "notify-keyspace-events":
        return _EVENTS
    if not declared.is_number:
        return _redis_format(declared)
    read = _parse_size if declared.syntax is SIZE else _parse_integer
    return _number(int(declared.minimum), int(declared.server_maximum), read)


def _needing_restart(settings: Settings) -> dict[bytes, _Parameter]:
    """Return every option of `marram serve` as it was at the start, under its own name."""
    started_with = settings.started_with.items()
    return {
        name.encode(): _Fixed(_option_text(value), _TEXT, _RESTART) for name, value in started_with
    }


def _option_text(value: Any) -> str:
    if isinstance(value, bool):
        return "yes" if value else "no"
    return ",".join(value) if isinstance(value, tuple) else str(value)


# -- the parameters that are not options -----------------------------------------------------------


def _fixed(settings: Settings) -> dict[bytes, _Parameter]:
    """Return the read-only parameters: constants, and values taken from the node's settings."""

    no_file = _Fixed("", _TEXT, "can't set protected config")
    limits = "set client-output-buffer-limit and client-query-buffer-limit instead"
    return {
        b"appendonly": _Fixed(True, _SWITCH, "marram's log cannot be turned off"),
        b"databases": _Fixed(16, _NUMBER),
        b"port": _FixedLookup(lambda: settings.port, _NUMBER),
        b"tls-port": _FixedLookup(lambda: settings.port if settings.tls_cert else 0, _NUMBER),
        b"tls-replication": _Fixed(bool(settings.tls_cert), _SWITCH),
        b"tls-cluster": _Fixed(bool(settings.tls_cert), _SWITCH),
        b"bind": _FixedLookup(lambda: settings.host, _TEXT),
        b"aclfile": _Fixed(settings.users_file, _TEXT),
        b"acl-pubsub-default": _Fixed("resetchannels", _choice("allchannels", "resetchannels")),
        b"masteruser": _Fixed("", _TEXT, "a replica logs in as the user 'default'"),
        b"replica-read-only": _Fixed(True, _SWITCH, "a replica never accepts writes"),
        b"replica-serve-stale-data": _Fixed(True, _SWITCH, "use WAITPOS to read fresh data"),
        b"replica-ignore-maxmemory": _Fixed(True, _SWITCH, "a replica evicts nothing by itself"),
        b"cluster-node-timeout": _Fixed(settings.replication.election_timeout_ms, _NUMBER),
        b"cluster-require-full-coverage": _Fixed(False, _SWITCH),
        b"maxmemory-clients": _Fixed(0, _Format(_parse_memory_or_percent, _SIZE.show), limits),
        b"io-threads": _Fixed(1, _NUMBER),
        b"io-threads-do-reads": _Fixed(False, _SWITCH),
        b"daemonize": _Fixed(False, _SWITCH),
        b"supervised": _Fixed("no", _choice("no", "upstart", "systemd", "auto")),
        b"syslog-enabled": _Fixed(False, _SWITCH),
        b"enable-module-command": _Fixed(False, _SWITCH),
        b"enable-protected-configs": _Fixed(False, _SWITCH),
        # marram has none of these files, and logs to standard error.
        **dict.fromkeys((b"dbfilename", b"appendfilename", b"appenddirname"), no_file),
        **dict.fromkeys((b"logfile", b"pidfile", b"unixsocket"), _Fixed("", _TEXT)),
    }


_LOG_LEVEL: Final = _translated(
    {
        "debug": "debug",
        "verbose": "info",
        "notice": "info",
        "warning": "warning",
        "nothing": "error",
    }
)


def _from_start(settings: Settings) -> dict[bytes, _Parameter]:
    """Return Redis's names for the options of the listeners. A node without a server has none."""
    given = settings.started_with
    if not given:
        return {}
    return {
        b"loglevel": _Fixed(given["log_level"], _LOG_LEVEL, "set --log-level at the start"),
        b"protected-mode": _Fixed(not given["allow_network_without_password"], _SWITCH),
        b"tcp-backlog": _Fixed(given["tcp_backlog"], _NUMBER),
        b"shutdown-timeout": _Fixed(round(given["shutdown_timeout_s"]), _NUMBER),
        b"replica-announce-ip": _Fixed(given["announce"], _TEXT),
        b"slave-announce-ip": _Fixed(given["announce"], _TEXT),
        b"cluster-announce-ip": _Fixed(given["announce"], _TEXT),
        b"tls-cert-file": _Fixed(given["tls_cert"], _TEXT),
        b"tls-key-file": _Fixed(given["tls_key"], _TEXT),
        b"tls-ca-cert-file": _Fixed(given["tls_client_ca"] or given["tls_ca"], _TEXT),
        b"tls-auth-clients": _Fixed(bool(given["tls_client_ca"]), _SWITCH),
    }


_OLD_NAMES: Final = {
    "slaveof": "replicaof",
    "slave-read-only": "replica-read-only",
    "slave-ignore-maxmemory": "replica-ignore-maxmemory",
    "slave-lazy-flush": "replica-lazy-flush",
    "slave-priority": "replica-priority",
    "slave-serve-stale-data": "replica-serve-stale-data",
    "min-slaves-max-lag": "min-replicas-max-lag",
    "repl-ping-slave-period": "repl-ping-replica-period",
    "list-max-ziplist-size": "list-max-listpack-size",
}
"""Maps the parameter names of older Redis versions, which are still accepted, to current names."""

_COMPAT_NUMBERS: Final = {
    "active-defrag-cycle-max": 25,
    "active-defrag-cycle-min": 1,
    "active-defrag-max-scan-fields": 1000,
    "active-defrag-threshold-lower": 10,
    "active-defrag-threshold-upper": 100,
    "active-expire-effort": 1,
    "auto-aof-rewrite-percentage": 100,
    "hz": 10,
    "list-compress-depth": 0,
    "maxmemory-eviction-tenacity": 10,
    "min-replicas-max-lag": 10,
    "repl-backlog-ttl": 3600,
    "repl-diskless-sync-delay": 5,
    "repl-ping-replica-period": 10,
    "repl-timeout": 60,
    "replica-priority": 100,
    "set-max-listpack-entries": 128,
}
_COMPAT_SIZES: Final = {
    "active-defrag-ignore-bytes": 100 << 20,
    "auto-aof-rewrite-min-size": 64 << 20,
    "repl-backlog-size": 1 << 20,
    "set-max-listpack-value": 64,
}
_COMPAT_SWITCHES: Final = {
    "activedefrag": False,
    "activerehashing": True,
    "aof-load-truncated": True,
    "aof-rewrite-incremental-fsync": True,
    "aof-use-rdb-preamble": True,
    "dynamic-hz": True,
    "jemalloc-bg-thread": True,
    "latency-tracking": True,
    "lazyfree-lazy-eviction": False,
    "lazyfree-lazy-expire": False,
    "lazyfree-lazy-server-del": False,
    "lazyfree-lazy-user-del": False,
    "lazyfree-lazy-user-flush": False,
    "no-appendfsync-on-rewrite": False,
    "rdb-save-incremental-fsync": True,
    "rdbchecksum": True,
    "rdbcompression": True,
    "repl-diskless-sync": True,
    "replica-lazy-flush": False,
    "stop-writes-on-bgsave-error": True,
}


def _compat() -> dict[bytes, _Parameter]:
    table: dict[bytes, _Parameter] = {
        # No effect: checkpoints are triggered by the size of the log.
        b"save": _Compat(b"", _words(rb"[0-9]{1,10}", "Invalid save parameters", step=2)),
        b"list-max-listpack-size": _Compat(-2, _number(-(1 << 31), INT32_MAX)),
        # No effect: RESTORE always checks all of a payload.
        b"sanitize-dump-payload": _Compat("yes", _choice("no", "yes", "clients")),
        b"latency-tracking-info-percentiles": _Compat(
            b"50 99 99.9",
            _words(rb"[0-9]{1,3}(\.[0-9]{1,9})?", "Invalid latency percentiles"),
        ),
    }
    formats: list[tuple[dict[str, Any], _Format]] = [
        (dict(_COMPAT_NUMBERS), _number(0, INT32_MAX)),
        (dict(_COMPAT_SIZES), _SIZE),
        (dict(_COMPAT_SWITCHES), _SWITCH),
    ]
    for values, form in formats:
        table |= {name.encode(): _Compat(value, form) for name, value in values.items()}
    return table

"""`marram serve`: the command line of the server, with a flag for each of its options.

It uses argparse, while the other commands use click, so that serving RESP and the framed protocol
needs no third-party package.

Not here: the options themselves (server/config.py), and a directory that programs share
(shared/takeover.py).
Threading: the main thread.
"""

from __future__ import annotations

import os
import re
import sys
from argparse import SUPPRESS, ArgumentParser, BooleanOptionalAction, RawDescriptionHelpFormatter
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Final, NoReturn

from marram.errors import InvalidArgument
from marram.foundation.env import posix_env
from marram.foundation.env.current import system
from marram.foundation.env.paths import without_password
from marram.foundation.options import SIZE, SWITCH, Declaration, as_flag
from marram.server.config import ALIASES, OFF, OPTIONS, PORT, PreferredPort, ServerConfig, load

if TYPE_CHECKING:
    from marram.api.client.tls import Tls

_WITH_ONE_DASH: Final = {
    "-dir": "--dir",
    "-data": "--dir",
    "-create": "--create",
    "-replica-of": "--replica-of",
    "-backup-of": "--replica-of",
}

_GROUPS: Final = {
    "Store": (
        "dir",
        "engine",
        "durability",
        "interval_",
        "create",
        "max_key_",
        "max_value_",
        "checkpoint_",
        "compression",
        "mapped_log",
    ),
    "Memory and eviction": ("max_bytes", "memory_", "evict", "lfu_"),
    "The lsm engine": ("memtable_", "filter_", "blob_", "compaction_", "max_open_tables"),
    "Network": ("host", "resp_port", "http_port", "frame_port", "grpc_port", "tcp_", "announce"),
    "Security": ("password", "allow", "tls_", "users_", "acl_", "debug_"),
    "Clients": (
        "maxclients",
        "max_request_",
        "handshake_",
        "idle_",
        "output_",
        "pubsub_",
        "http_",
        "notify_",
        "busy_script_",
        "max_tracked_",
    ),
    "Backups": ("backup_", "restore_"),
    "Cluster": ("cluster", "shard", "election_", "read_lease_"),
    "Replication": ("replica_", "primary_", "min_acks", "ack_", "max_replicas", "sync_rate"),
    "Logging": ("log_", "slowlog_", "latency_"),
    "Process": ("",),
}
"""The headings of the help. An option is under the first one that has a prefix of its name."""

_PLACEHOLDERS: Final = {
    "dir": "DIR",
    "backup_dir": "DIR",
    "host": "ADDRESS",
    "announce": "ADDRESS",
    "allowed_hosts": "NAME,...",
    "cluster": "NODES|new",
    "shard": "NODES|new",
    "replica_of": "HOST:FRAMEPORT|URL|none",
    "backup_to": "URL",
    "restore_from": "URL",
}

_USUAL: Final = (
    "dir",
    "engine",
    "durability",
    "max_bytes",
    "host",
    "resp_port",
    "http_port",
    "password_file",
    "tls_cert",
    "tls_key",
    "backup_to",
    "cluster",
)
"""The options that --help describes; it only names the others. --help-all describes every one."""

_ABOUT: Final = """Usage: marram serve [OPTIONS]

Run the server. It speaks RESP (Redis's protocol), HTTP + JSON, gRPC, and the framed protocol.

Options come from, in ascending order of precedence: defaults, the file, the environment
(MARRAM_RESP_PORT=...), flags. A port of 0 picks a free one, "off" disables the listener.
Defaults are in [brackets]. Sizes may be written as 64mb.

If programs share the directory (shared=True), the server takes it over and serves them too. Where
it can't serve them, as with a password, it waits until they have closed the directory.
"""

_EXIT_USAGE: Final = 2
_PR_SET_THP_DISABLE: Final = 41


def serve(arguments: Sequence[str]) -> int:
    """Run a server with these arguments until it is asked to stop, and return the exit code."""
    parser = _parser()
    try:
        flags, unknown = parser.parse_known_args([*map(_with_two_dashes, arguments)])
        if flags.help or flags.help_all:
            print(_parser(shows_all=flags.help_all).format_help(), end="")
            return 0
        values = {option.name: getattr(flags, option.name) for option in OPTIONS}
        if unknown:
            values |= _unknown_flag(unknown[0], arguments)
        host, _, port = flags.addr.rpartition(":")
        if values["http_port"] is None and flags.addr:
            values["http_port"] = port
        ports = _preferred_ports() if flags.addr else {}
        config = load(values, os.environ, flags.config, defaults=ports)
        if host.strip("[]") not in ("", config.host, config.host.replace("127.0.0.1", "localhost")):
            raise InvalidArgument(f"-addr sets only the HTTP port: also give --host {host}")
        if flags.probe:
            return _probe(config, flags.probe, flags.processes)
    except InvalidArgument as error:
        return _refused(" ".join(str(error).split()))
    if flags.processes < 1:
        return _refused("--processes must be at least 1")
    if flags.processes > 1:
        system.require("a cluster", "leave out --processes")
        if not isinstance(config.resp_port, int) or not config.resp_port:
            return _refused("--processes needs a --resp-port to count from")
        if config.restore_from:
            way = "`marram restore` each server, and then `marram cluster recover` it"
            return _refused(f"--processes can't use --restore-from: {way}")
        if os.environ.get("LISTEN_PID") == str(posix_env().pid()):
            return _refused("--processes can't use sockets from systemd: disable the .socket units")
        return _serve_local_cluster(config, config.resp_port, flags.processes, arguments)
    if not config.huge_pages:
        _refuse_huge_pages()
    from marram.shared.takeover import serve_directory

    return serve_directory(
        config,
        lambda defaults: load(values, os.environ, flags.config, defaults={**ports, **defaults}),
    )


def _preferred_ports() -> dict[str, PreferredPort]:
    """Return the default ports as ones that give way, so that a second server needs only -addr."""
    return {each.name: PreferredPort(each.default) for each in OPTIONS if each.syntax is PORT}


def _probe(config: ServerConfig, route: str, processes: int) -> int:
    """Check the running server, or the first of several; return the exit code."""
    from marram.cli.probe import probe

    if processes > 1 and config.http_port != OFF and isinstance(config.resp_port, int):
        config = replace(config, http_port=config.resp_port + 1)
    if why_not := probe(config, route):
        print(f"Error: {why_not.strip()}", file=sys.stderr)
    return 1 if why_not else 0


def _refuse_huge_pages() -> None:
    """Turn off transparent huge pages for this process. Does nothing except on Linux."""
    import ctypes

    with suppress(AttributeError, TypeError):
        ctypes.CDLL(None).prctl(_PR_SET_THP_DISABLE, 1, 0, 0, 0)


def _serve_local_cluster(
    config: ServerConfig, port: int, count: int, arguments: Sequence[str]
) -> int:
    """Run `count` servers as the shards of one cluster, each in a subdirectory of config.dir."""
    import signal
    from pathlib import Path

    from marram.cli.cluster.local_cluster import LocalCluster
    from marram.server import systemd

    host = "127.0.0.1" if config.host in ("", "0.0.0.0", "::") else config.host
    ports = {"http": config.http_port, "grpc": config.grpc_port}
    cluster = LocalCluster(
        Path(config.dir),
        port,
        count,
        1,
        [*arguments, "--processes", "1"],
        host,
        config.password,
        _tls(config),
        {"--backup-dir": config.backup_dir, "--backup-to": config.backup_to},
        [name for name, port in ports.items() if port == OFF],
    )
    why_not = cluster.why_not()
    with suppress(KeyboardInterrupt):
        if not why_not:
            with cluster.run():
                why_not = cluster.await_ready()
                if not why_not:
                    signal.signal(signal.SIGHUP, lambda number, _: cluster.send_signal(number))
                    print(f"marram ready dir={config.dir} nodes={cluster.nodes}", flush=True)
                    systemd.notify(os.environ, "READY=1")
                    why_not = cluster.wait_for_one()
                    systemd.notify(os.environ, "STOPPING=1")
    if why_not := why_not or cluster.failed_stop():
        print(f"Error: {why_not}", file=sys.stderr)
    return 1 if why_not else 0


def _tls(config: ServerConfig) -> Tls | None:
    """Return the TLS settings for connecting to the servers: those they use among themselves."""
    from marram.api.client.tls import Tls

    if not config.tls_cert:
        return None
    return Tls(config.tls_ca or config.tls_client_ca or None, config.tls_cert, config.tls_key)


def _refused(line: str) -> int:
    print(f"Error: {line} (see 'marram serve --help')", file=sys.stderr)
    return _EXIT_USAGE


class _Parser(ArgumentParser):
    def error(self, message: str) -> NoReturn:
        """Raise InvalidArgument instead of exiting, so that the caller reports the error."""
        raise InvalidArgument(message)


def _with_two_dashes(word: str) -> str:
    """Return the usual form of a flag. Raises InvalidArgument if it lacks a dash that it needs."""
    flag, equals, value = word.partition("=")
    if flag in _WITH_ONE_DASH:
        return _WITH_ONE_DASH[flag] + equals + value
    if any(f"-{flag}" in flags_of(option) for option in OPTIONS):
        raise InvalidArgument(f"{flag} needs two dashes: -{flag}")
    return word


def _unknown_flag(word: str, arguments: Sequence[str]) -> dict[str, str]:
    """Return an unknown flag as a value for load(), whose error suggests the closest name."""
    if not word.startswith("--"):
        if any(each.partition("=")[0].endswith("-password") for each in arguments):
            raise InvalidArgument("unexpected argument; put a password with blanks in quotes")
        raise InvalidArgument(f"unexpected argument {without_password(word)!r}")
    return {word[2:].partition("=")[0].replace("-", "_"): ""}


def _parser(*, shows_all: bool = True) -> ArgumentParser:
    parser = _Parser(
        usage=SUPPRESS,
        description=_ABOUT,
        add_help=False,
        allow_abbrev=False,
        formatter_class=RawDescriptionHelpFormatter,
        epilog=None if shows_all else _other_flags(),
    )
    parser.add_argument("-h", "--help", action="store_true", help="Show this message and exit.")
    parser.add_argument("--help-all", action="store_true", help="Show every option and exit.")
    parser.add_argument("--config", metavar="FILE", help="Options, as TOML [marram.toml].")
    one_dash = (
        "Like --http-port PORT, and a default port that is taken gives way to a free one. "
        f"{', '.join(_WITH_ONE_DASH)} work, too."
    )
    parser.add_argument(
        "-addr", metavar=":PORT", default="", help=one_dash if shows_all else SUPPRESS
    )
    parser.add_argument(
        "--processes",
        metavar="N",
        type=int,
        default=1,
        help="Run N servers that share the keys, to use N cores; RESP ports are 10 apart. [1]",
    )
    parser.add_argument(
        "--probe",
        metavar="ROUTE",
        choices=("/livez", "/readyz", "/readyz?reads=true"),
        help="Start nothing, but ask the server that has these options for /livez, /readyz or "
        "/readyz?reads=true. The exit code is 1 if that fails.",
    )
    for title, options in grouped_options().items():
        group = parser.add_argument_group(title)
        for option in options:
            flags = flags_of(option)
            is_shown = shows_all or option.name in _USUAL
            text = _help(option).replace("%", "%%") if is_shown else SUPPRESS
            if option.syntax is SWITCH:
                group.add_argument(*flags, action=BooleanOptionalAction, help=text)
            else:
                group.add_argument(*flags, dest=option.name, metavar=_metavar(option), help=text)
    return parser


def flags_of(option: Declaration) -> tuple[str, ...]:
    """Return an option's flag, and then its aliases."""
    aliases = [as_flag(alias) for alias, name in ALIASES.items() if name == option.name]
    return (option.flag, *aliases)


def _other_flags() -> str:
    """Return the end of the short help: the names of the flags that it does not describe."""
    from shutil import get_terminal_size
    from textwrap import fill

    flags: list[str] = []
    for option in OPTIONS:
        if option.name not in _USUAL:
            flags += flags_of(option)
            flags += [f"--no-{option.flag[2:]}"] if option.syntax is SWITCH else []
    flags.sort(key=lambda flag: flag.removeprefix("--").removeprefix("no-"))
    names = fill(
        " ".join(flags),
        get_terminal_size().columns,
        initial_indent="  ",
        subsequent_indent="  ",
        break_long_words=False,
        break_on_hyphens=False,
    )
    return f"Other options, which --help-all describes:\n{names}"


def grouped_options() -> dict[str, list[Declaration]]:
    """Return all options by their heading, in the order of the help."""
    groups: dict[str, list[Declaration]] = {title: [] for title in _GROUPS}
    for option in OPTIONS:
        title = next(title for title, starts in _GROUPS.items() if option.name.startswith(starts))
        groups[title].append(option)
    return groups


def _metavar(option: Declaration) -> str:
    if option.name in _PLACEHOLDERS:
        return _PLACEHOLDERS[option.name]
    if option.server_choices:
        return "|".join(filter(None, option.server_choices))
    if option.syntax is PORT:
        return "PORT"
    if option.is_file:
        return "FILE"
    return (option.unit or option.syntax.name.split()[-1]).upper()


def _help(option: Declaration) -> str:
    text = re.sub(r"`(\w+)`", lambda name: "--" + name[1].replace("_", "-"), option.help)
    text = text[:1].upper() + text[1:] + "."
    default = shown_default(option, option.server_default)
    return f"{text} [{default}]" if default else text


def shown_default(option: Declaration, value: object) -> str:
    """Return a default as a user would write it, such as 64mb; "" if there is none."""
    if option.secret or value in ("", ()):
        return ""
    if option.syntax is SIZE and isinstance(value, int) and value:
        for shift, unit in (30, "gb"), (20, "mb"), (10, "kb"):
            if value % (1 << shift) == 0:
                return f"{value >> shift}{unit}"
    return str(value).lower() if option.syntax is SWITCH else str(value)

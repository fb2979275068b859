"""Options that commands share: which store to use, how bytes are encoded, and JSON output.

Owns the options' names and help texts, and opens the store that they name.
Not here: what a command does with the store, and how a shared directory is reached (sharing.py).

Threading: the main thread.
"""

from __future__ import annotations

import binascii
import os
import re
import sys
from base64 import b64decode, b64encode
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import wraps
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, TypeVar

import click

from marram.cli.sharing import connect_to_owner, directly_or_shared
from marram.cli.shell.parse import unquote
from marram.errors import InvalidArgument
from marram.foundation.env import layout
from marram.foundation.env.password_file import read_password
from marram.foundation.env.paths import directory_path, expand_home, is_url, refuse_address
from marram.foundation.options import ENGINES

if TYPE_CHECKING:
    from marram.api.client.remote import RemoteDB
    from marram.api.client.url import Target
    from marram.api.embedded.db import DB

P = ParamSpec("P")
R = TypeVar("R")
Decorator = Callable[[Callable[..., Any]], Callable[..., Any]]

KEYSPACES = 16
ENGINE_IS_THE_SERVERS = "--engine is for a directory; a server has its engine already"
NO_KEYSPACES = "PostgreSQL has no keyspaces, nor has etcd; name another schema or prefix in the URL"
_NO_DIRECTORY = "the store's directory can't be a URL; for a server, give --connect"
_BACKUP_SCHEMES = ("s3://", "gs://", "az://", "file://")  # verify and doctor take these as --dir


@dataclass(frozen=True, slots=True)
class Location:
    """A keyspace of a store that is either in a directory or on a server.

    Exactly one of directory and address is set. address: HOST:PORT or a marram:// URL.
    """

    directory: str | None
    address: str | None
    keyspace: int
    password: str = ""

    def open(
        self, *, create: bool = False, engine: str | None = None, read_only: bool = False
    ) -> DB | RemoteDB:
        """Open the directory, or connect to the server.

        create: create the store if the directory, or the schema of PostgreSQL, has none.
        engine: the engine of a new store; an existing store must have it. None: any.
        read_only: change nothing in the directory, which may be on a read-only file system.
        """
        if self.directory is None:
            if engine is not None:
                raise click.UsageError(ENGINE_IS_THE_SERVERS)
            return self.connect(create=create)
        db = self.open_directory(create=create, engine=engine, read_only=read_only)
        return db.keyspace(self.keyspace)

    def inspect(self) -> DB | RemoteDB:
        """Like open(read_only=True), but the directory may have only one of several shards."""
        from marram.api.embedded.db import open_to_inspect

        directory = self.directory
        if directory is None or is_url(directory):
            return self.open(read_only=True)
        return directly_or_shared(directory, lambda: open_to_inspect(directory), connect_to_owner)

    def open_directory(
        self, *, create: bool = False, engine: str | None = None, read_only: bool = False
    ) -> DB | RemoteDB:
        """Open the store in the directory, or connect to its owner if programs share it."""
        from marram.api.embedded.db import open_db

        directory = self.directory
        assert directory is not None
        if is_url(directory):
            raise click.UsageError(_NO_DIRECTORY)
        return directly_or_shared(
            directory,
            lambda: open_db(directory, create=create, engine=engine, read_only=read_only),
            connect_to_owner,
            engine,
        )

    def connect(self, *, create: bool = False) -> RemoteDB:
        """Connect to the server. create: as for open()."""
        from marram.api.client.schemes import is_foreign
        from marram.api.client.sync import connect

        if self.address is None or not is_foreign(self.address):
            return connect(self.target().url)
        from marram.foreign.handle import parse_url
        from marram.foreign.postgres_url import PostgresTarget

        if self.keyspace:
            raise click.UsageError(NO_KEYSPACES)
        target = parse_url(self.address)
        if not (target.password or target.password_file):
            target = replace(target, password=self.password)
        if isinstance(target, PostgresTarget) and not create:
            target = replace(target, creates=False)
        return connect(target.url)

    def chosen_keyspace(self, given: int | None) -> int | None:
        """The keyspace that an option or the URL names, if any. Raises click.UsageError."""
        named = self._keyspace_of_url()
        if named and given not in (None, named):
            raise click.UsageError(f"the URL names keyspace {named}, and --keyspace another one")
        return named or given

    def check_has_all_keyspaces(self, other_way: str = "") -> None:
        """Raise click.UsageError if the URL names one keyspace."""
        if named := self._keyspace_of_url():
            raise click.UsageError(
                f"the URL names keyspace {named}, but this command would work on all keyspaces: "
                f"remove /{named} from the URL{other_way}"
            )

    def _keyspace_of_url(self) -> int:
        if self.address is None:
            return 0
        from marram.api.client.schemes import is_foreign

        return 0 if is_foreign(self.address) else replace(self, keyspace=0).target().keyspace

    def target(self) -> Target:
        """The server's parsed address. Raises click.BadParameter."""
        from marram.api.client.url import parse_address

        assert self.address is not None
        try:
            return parse_address(self.address, self.keyspace, self.password)
        except InvalidArgument as error:
            raise click.BadParameter(str(error), param_hint="'--connect'") from None


class UserPath(click.Path):
    """A path in which ~ is expanded. A shell does not do that in --to=~/x, or within quotes."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Expand the path, and then check it."""
        return super().convert(expand_home(os.fspath(value)), param, ctx)


def location_options(function: Callable[Concatenate[Location, P], R]) -> Callable[..., R]:
    """Give a command --dir, --connect and --keyspace; its first argument is a Location."""
    decorated = click.option(
        "-n",
        "--keyspace",
        type=click.IntRange(0, KEYSPACES - 1),
        default=0,
        help="Which of the 16 keyspaces [0].",
    )(_with_location(function))
    return _connect_options(_directory_option(decorated))


def store_options(function: Callable[Concatenate[Location, P], R]) -> Callable[..., R]:
    """Like location_options(), without --keyspace: for commands that work on the whole store."""
    return _connect_options(_directory_option(_with_location(function)))


def directory_options(function: Callable[Concatenate[Location, P], R]) -> Callable[..., R]:
    """Give a command only --dir; its first argument is a Location."""
    return _directory_option(_with_location(function))


def server_options(function: Callable[Concatenate[Location, P], R]) -> Callable[..., R]:
    """Give a command a required --connect; its first argument is a Location."""

    @wraps(function)
    def wrapper(address: str, ask_password: bool, *args: P.args, **kwargs: P.kwargs) -> R:
        return function(make_location(None, address, 0, ask_password), *args, **kwargs)

    return _connect_options(wrapper, required=True)


def _with_location(function: Callable[Concatenate[Location, P], R]) -> Callable[..., R]:
    @wraps(function)
    def wrapper(
        directory: str | None,
        address: str | None = None,
        keyspace: int = 0,
        ask_password: bool = False,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> R:
        location = make_location(directory, address, keyspace, ask_password)
        return function(location, *args, **kwargs)

    return wrapper


def _directory_option(function: Callable[..., R]) -> Callable[..., R]:
    return click.option(
        "--dir",
        "directory",
        metavar="DIR",
        help="The store's directory [MARRAM_DIR, or dir in marram.toml, or ./data].",
    )(function)


def _connect_options(function: Callable[..., R], *, required: bool = False) -> Callable[..., R]:
    which = "The server" if required else "Use a server instead of a directory"
    decorated = click.option(
        "--connect",
        "address",
        metavar="HOST:PORT",
        required=required,
        help=f"{which} (or a marram:// URL).",
    )(function)
    return click.option(
        "--ask-password",
        is_flag=True,
        help="Ask for the password, unless the URL has one "
        "[MARRAM_PASSWORD, or the file in MARRAM_PASSWORD_FILE].",
    )(decorated)


def make_location(
    directory: str | None, address: str | None, keyspace: int = 0, ask_password: bool = False
) -> Location:
    """The Location that the options name. Raises click.UsageError."""
    if address is None:
        if ask_password:
            raise click.UsageError("--ask-password needs --connect")
        if directory is None:
            directory = _unnamed_directory()
        if is_url(directory) and not directory.startswith(_BACKUP_SCHEMES):
            raise click.UsageError(_NO_DIRECTORY)
        directory = expand_home(directory)
        if not is_url(directory):
            refuse_address(directory)
        return Location(directory, None, keyspace)
    if directory is not None:
        raise click.UsageError("give --dir or --connect, not both")
    # A bare port number would be parsed as a host.
    if re.fullmatch(r"[1-9]\d{0,4}", address):
        raise click.UsageError(f"--connect takes HOST:PORT, such as 127.0.0.1:{address}")
    if ask_password:
        password = click.prompt("Password", hide_input=True, err=True)
    else:
        password = password_from_environment()
    return Location(None, address, keyspace, password)


def _unnamed_directory() -> str:
    """Return the directory of a command without --dir or --connect. Raises click.UsageError."""
    from marram.server.config import DEFAULT_DIR, named_directory

    if directory := named_directory(os.environ):
        return directory
    url = os.environ.get("MARRAM_URL")
    is_elsewhere = url and os.path.abspath(url) != os.path.abspath(DEFAULT_DIR)
    if is_elsewhere and not os.path.exists(os.path.join(DEFAULT_DIR, layout.VERSION)):
        raise click.UsageError(
            f"MARRAM_URL is set, but commands don't read it, and {DEFAULT_DIR} has no store: give "
            '--connect "$MARRAM_URL" for a server, or --dir for a directory'
        )
    return DEFAULT_DIR


def password_from_environment() -> str:
    """Return MARRAM_PASSWORD, or else the password in the file MARRAM_PASSWORD_FILE."""
    password, path = os.environ.get("MARRAM_PASSWORD", ""), os.environ.get("MARRAM_PASSWORD_FILE")
    if password or not path:
        return password
    try:
        return read_password(expand_home(path), "MARRAM_PASSWORD_FILE")
    except InvalidArgument as error:
        # Only warn: the variable may be meant for a server, and the URL may have a password.
        click.echo(f"Warning: {error}", err=True)
        return ""


def new_directory(path: str) -> str:
    """Return the absolute path for a copy of a store. Raises click.UsageError for a URL."""
    if is_url(path):
        raise click.UsageError("the new store's directory can't be a URL; give a local path")
    return directory_path(path)


# -- bytes in and out ------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Coding:
    """How bytes are written on the command line: as text, as hexadecimal or as base64."""

    name: str = "text"

    def read(self, given: str) -> bytes:
        """The bytes of an argument. Raises click.UsageError."""
        try:
            if self.name == "hex":
                return bytes.fromhex(given)
            if self.name == "base64":
                return b64decode(given, validate=True)
        except (ValueError, binascii.Error):
            raise click.UsageError(f"{given!r} is not {self.name}") from None
        return os.fsencode(given)

    def read_bound(self, given: str) -> bytes:
        """Like read(), for a prefix or an end of a range. It may be quoted, as keys are printed."""
        return unquote(given) if self.name == "text" else self.read(given)

    def read_key(self, given: str) -> bytes:
        """Like read_bound(), but an empty key is refused."""
        key = self.read_bound(given)
        if not key:
            raise click.UsageError("the key is empty")
        return key

    def write(self, data: bytes) -> bytes:
        """Encode bytes for output."""
        if self.name == "hex":
            return data.hex().encode()
        return b64encode(data) if self.name == "base64" else data


def coding_options(function: Callable[..., R]) -> Callable[..., R]:
    """Give a command --hex and --base64, as `coding`."""

    @wraps(function)
    def wrapper(*args: Any, as_hex: bool, as_base64: bool, **kwargs: Any) -> R:
        if as_hex and as_base64:
            raise click.UsageError("give --hex or --base64, not both")
        coding = Coding("hex" if as_hex else "base64" if as_base64 else "text")
        return function(*args, coding=coding, **kwargs)

    decorated = click.option(
        "--base64", "as_base64", is_flag=True, help="Keys and values are base64, in and out."
    )(wrapper)
    return click.option(
        "--hex", "as_hex", is_flag=True, help="Keys and values are hexadecimal, in and out."
    )(decorated)


engine_option: Decorator = click.option(
    "--engine",
    type=click.Choice(ENGINES),
    metavar="|".join(ENGINES),
    help="The storage engine of a new store: in memory, or sorted tables on disk [memory]. "
    "An existing store must already use this engine.",
)

json_option: Decorator = click.option("--json", "as_json", is_flag=True, help="Print JSON.")


def print_json(value: Any) -> None:
    """One line of JSON on stdout, in UTF-8 whatever the locale."""
    from marram.storage.interchange.dump import json_text

    write_bytes(json_text(value).encode() + b"\n")


def write_bytes(data: bytes) -> None:
    """Bytes on stdout, as they are."""
    sys.stdout.flush()
    write_unflushed(data)
    sys.stdout.buffer.flush()


def write_unflushed(data: bytes) -> None:
    """Like write_bytes(), but the bytes may stay in the buffer."""
    # With PYTHONUNBUFFERED, write() may take only a part of the data.
    while data:
        data = data[sys.stdout.buffer.write(data) :]

"""Functions: libraries in Lua that stay, and who calls what is in them.

Owns which libraries there are, where they are kept, and their interpreter; what a function may do
while it runs is scripts.py's.

F1  the libraries are a row in the store (coding/batch.py OWN_KEYSPACE), as FUNCTION DUMP gives
    them: they are as durable as data, every replica has them, and so has a backup.
F2  every command looks at that row first, and its reply waits for the row as for data. So each
    server has the functions whose libraries it holds at that moment, and no others.
F3  a library is taken as a whole, or with CommandError not at all.
F4  what a library keeps in its own variables stays until the library is changed, the interpreter
    has to be given up, or the server ends.

Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from math import inf
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from marram.commands.spec import Args, CommandError
from marram.foundation.coding.batch import OWN_KEYSPACE, delete, put
from marram.foundation.coding.entry import string_of
from marram.foundation.protocol.replies import ErrorReply, Reply, wire_to_text
from marram.foundation.protocol.resp import split_inline
from marram.server.commands.connection import COMPATIBLE_VERSION
from marram.server.lua.runtime import (
    BAD_NAME,
    FUNCTION_NAME,
    Function,
    Host,
    Lua,
    ScriptError,
)
from marram.server.node.scripts import Running, Scripts
from marram.storage.engines.contract import Pin
from marram.storage.interchange.rdb import NotWhole, libraries_of, libraries_payload

if TYPE_CHECKING:
    from marram.server.node.node import Node

_ROW: Final = b"functions"
_LOAD_NS: Final = 500_000_000
"""How long a new library may take to name its functions."""


class Library(NamedTuple):
    """text: with its first line, "#!lua name=..."."""

    name: bytes
    text: bytes
    functions: tuple[Function, ...]


class Libraries:
    """All of them, in the order in which they came."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._view = node.store.view(OWN_KEYSPACE)
        self._seen = b""  # the row that these are of:
        self._by_name: dict[bytes, Library] = {}
        self._functions: dict[bytes, Function] = {}  # by their names in lower case
        self._lua: Lua | None = None
        self._load_ends_ns = 0.0  # while one is loaded

    def __iter__(self) -> Iterator[Library]:
        return iter(self._look().values())

    def dump(self) -> bytes:
        """FUNCTION DUMP."""
        return self._row() or libraries_payload([])

    def texts_at(self, pin: Pin) -> list[bytes]:
        """The texts of those that a pinned state has."""
        held = pin.get(OWN_KEYSPACE, _ROW)
        return [] if held is None else libraries_of(string_of(held))

    # -- changing ----------------------------------------------------------------------------------

    def load(self, text: bytes, *, replaces: bool) -> bytes:
        """Add a library, or put it in the place of one; its name. Raises CommandError (F3)."""
        there = self._look()
        name, code = _read_head(text)
        if name in there and not replaces:
            raise CommandError(f"ERR Library '{wire_to_text(name)}' already exists")
        library = self._compiled(name, text, code, is_new=True)
        self._keep(_joined(there.values(), [library]))
        return name

    def remove(self, name: bytes) -> None:
        """Remove a library. Raises CommandError: there is none."""
        there = self._look()
        if name not in there:
            raise CommandError("ERR Library not found")
        self._keep([library for library in there.values() if library.name != name])

    def flush(self) -> None:
        """Remove them all."""
        if self._row():
            self._keep([])

    def restore(self, payload: bytes, policy: bytes) -> None:
        """Add what dump() gave. Raises CommandError (F3).

        policy: FLUSH removes all others, REPLACE those of the same names; APPEND wants none.
        """
        try:
            texts = libraries_of(payload)
        except NotWhole:
            raise CommandError("ERR DUMP payload version or checksum are wrong") from None
        except ValueError as error:
            raise CommandError(f"ERR {error}") from None
        there = {} if policy == b"FLUSH" else self._look()
        new: list[Library] = []
        for text in texts:
            name, code = _read_head(text)
            if any(name == other.name for other in new):
                raise CommandError(f"ERR Library '{wire_to_text(name)}' already exists")
            new = _joined(new, [self._compiled(name, text, code, is_new=True)])
        for library in new:
            if library.name in there and policy != b"REPLACE":
                raise CommandError(f"ERR Library {wire_to_text(library.name)} already exists")
        self._keep(_joined(there.values(), new))

    # -- running -----------------------------------------------------------------------------------

    def find(self, name: bytes) -> Function:
        """The function of a name, in any case. Raises CommandError."""
        self._look()
        function = self._functions.get(name.lower())
        if function is None:
            raise CommandError("ERR Function not found")
        return function

    def call(self, function: Function, command: Args, num_keys: int, *, reads_only: bool) -> Reply:
        """Run a function that find() gave. command: FCALL's, whole. Raises CommandError."""
        scripts, lua = self._node.scripts, self._lua
        assert lua is not None
        flags = frozenset(function.flags)
        scripts.check_flags(flags, reads_only=reads_only)
        running = Running(function.name, flags, command)
        return scripts.run_function(running, lua, function.body, command, num_keys, reads_only)

    def running(self) -> dict[bytes, Any] | None:
        """The function that runs, as FUNCTION STATS tells of it. Raises CommandError: a script."""
        scripts = self._node.scripts
        running = scripts.running
        if running is None:
            return None
        if not running.command:
            raise CommandError(scripts.busy_refusal)
        elapsed_ns = self._node.env.monotonic_ns() - scripts.began_ns
        return {
            b"name": running.name,
            b"command": list(running.command),
            b"duration_ms": elapsed_ns // 1_000_000,
        }

    # -- private -----------------------------------------------------------------------------------

    def _row(self) -> bytes:
        """What the store has now (F2)."""
        self._view.begin(self._node.now_ms)
        row = self._view.string(_ROW)
        self._node.depend_on(self._view.reads_at)
        return row or b""

    def _look(self) -> dict[bytes, Library]:
        """The libraries by their names (F2). Raises CommandError: there is no Lua here."""
        row = self._row()
        if self._lua is not None and self._lua.is_spent:
            self._lua = None
            self._become([], b"")
        if row != self._seen:
            known = {library.text: library for library in self._by_name.values()}
            texts = libraries_of(row) if row else []
            found = [
                known.get(text) or self._compiled(*_named(text), is_new=False) for text in texts
            ]
            self._become(found, row)
        self._seen = row  # the same object: comparing takes no time then
        return self._by_name

    def _keep(self, libraries: list[Library]) -> None:
        """Have these, durably."""
        row = libraries_payload([library.text for library in libraries]) if libraries else b""
        change = put(OWN_KEYSPACE, _ROW, row) if row else delete(OWN_KEYSPACE, _ROW)
        self._node.append(self._node.session, [change])
        self._become(libraries, row)

    def _become(self, libraries: Iterable[Library], row: bytes) -> None:
        self._by_name = {library.name: library for library in libraries}
        self._functions = {
            function.name.lower(): function
            for library in self._by_name.values()
            for function in library.functions
        }
        self._seen = row

    def _compiled(self, name: bytes, text: bytes, code: bytes, *, is_new: bool) -> Library:
        """A library with what it registers. Raises CommandError."""
        now_ns = self._node.env.monotonic_ns()
        self._load_ends_ns = now_ns + _LOAD_NS if is_new else inf
        try:
            if self._lua is None:
                self._lua = Lua(_Host(self, self._node.scripts), COMPATIBLE_VERSION)
            functions = self._lua.load_library(code)
        except ScriptError as error:
            raise CommandError(str(error)) from None
        finally:
            self._load_ends_ns = 0
        if not functions:
            raise CommandError("ERR No functions registered")
        return Library(name, text, tuple(functions))

    def look(self) -> str:
        """Called by Lua now and then: why what runs has to end, or ""."""
        if not self._load_ends_ns:
            return self._node.scripts.look()
        is_over = self._node.env.monotonic_ns() > self._load_ends_ns
        return "FUNCTION LOAD timeout" if is_over else ""


class _Host(Host):
    """What functions can reach: what scripts can."""

    def __init__(self, libraries: Libraries, scripts: Scripts) -> None:
        self._libraries = libraries
        self._scripts = scripts

    def call(self, protocol: int, words: list[bytes]) -> Reply:
        return self._scripts.call(protocol, words)

    def look(self) -> str:
        return self._libraries.look()

    def allows(self, words: list[bytes]) -> bool | ErrorReply:
        return self._scripts.allows(words)


def _joined(there: Iterable[Library], new: list[Library]) -> list[Library]:
    """All of them, the new ones for those of the same names. Raises CommandError: two functions
    have one name.
    """
    names = {library.name for library in new}
    others = [library for library in there if library.name not in names]
    taken = {function.name.lower() for library in others for function in library.functions}
    for library in new:
        for function in library.functions:
            if function.name.lower() in taken:
                raise CommandError(f"ERR Function {wire_to_text(function.name)} already exists")
    return [*others, *new]


def _named(text: bytes) -> tuple[bytes, bytes, bytes]:
    name, code = _read_head(text)
    return name, text, code


def _read_head(text: bytes) -> tuple[bytes, bytes]:
    """(the name, what Lua compiles) of a library: its first line says "#!lua name=...".

    Raises CommandError.
    """
    if not text.startswith(b"#!"):
        raise CommandError("ERR Missing library metadata")
    head, end, code = text.partition(b"\n")
    words = split_inline(head)
    if not end or not words:
        raise CommandError("ERR Invalid library metadata")
    name = None
    for word in words[1:]:
        if word[:5].lower() != b"name=":
            raise CommandError(f"ERR Invalid metadata value given: {wire_to_text(word)}")
        if name is not None:
            raise CommandError("ERR Invalid metadata value, name argument was given multiple times")
        name = word[5:]
    if name is None:
        raise CommandError("ERR Library name was not given")
    if not FUNCTION_NAME.fullmatch(name):
        raise CommandError(f"ERR {BAD_NAME}")
    engine = words[0][2:]
    if engine.lower() != b"lua":
        raise CommandError(f"ERR Engine '{wire_to_text(engine)}' not found")
    return name, end + code

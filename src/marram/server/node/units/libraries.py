"""Redis Functions: the persistent Lua libraries behind FUNCTION and FCALL.

All libraries are stored in one row of the store's internal keyspace (OWN_KEYSPACE), in the format
of FUNCTION DUMP. So they are as durable as data, and replicas and backups have them too.

Every command first reads that row, and recompiles what has changed. Its reply waits for the row to
be committed, as for any other read. So a server always runs exactly the libraries in its store.

A library is loaded completely, or not at all (CommandError). Its Lua variables keep their values
until the library is replaced, the interpreter has to be discarded, or the server stops.

To the other shards, libraries are Definitions (features/definitions.py). Two shards may each have
accepted a library with the same function. Then all run that of the library whose name sorts last.

Not here: what a function may do while it runs (scripts.py).
Threading: the node's thread.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from math import inf
from typing import Final, NamedTuple

from marram.commands.spec import Args, CommandError
from marram.foundation.coding.batch import OWN_KEYSPACE, Change, delete, put
from marram.foundation.coding.entry import string_of
from marram.foundation.protocol.replies import ErrorReply, Reply, wire_to_text
from marram.foundation.protocol.resp import split_inline
from marram.server.lua.runtime import (
    BAD_NAME,
    FUNCTION_NAME,
    Function,
    Host,
    Lua,
    ScriptError,
)
from marram.server.node.features.definitions import Versioning
from marram.server.node.runner import Runner
from marram.server.node.settings import COMPATIBLE_VERSION
from marram.server.node.units.scripts import Running, Scripts
from marram.storage.engines.contract import Pin
from marram.storage.interchange.rdb import libraries_payload
from marram.storage.interchange.rdb_reading import BadFooter, libraries_of

_ROW: Final = b"functions"
_LOAD_NS: Final = 500_000_000
"""The time limit for a new library's code to register its functions."""


class Library(NamedTuple):
    """A compiled library. text: its source, including the first line, "#!lua name=..."."""

    name: bytes
    text: bytes
    functions: tuple[Function, ...]


class Libraries:
    """All libraries, in the order in which they were loaded, and their Lua interpreter."""

    def __init__(self, node: Runner, scripts: Scripts) -> None:
        self._node = node
        self._scripts = scripts
        self._reader = node.store.reader(OWN_KEYSPACE)
        self._seen = b""  # the stored row that the next two fields were built from
        self._by_name: dict[bytes, Library] = {}
        self._functions: dict[bytes, Function] = {}  # by their names in lower case
        self._texts: tuple[bytes, dict[bytes, bytes]] = (b"", {})  # a row, and its texts()
        self._lua: Lua | None = None
        self._load_ends_ns = 0.0  # the deadline of the load in progress; 0 if there is none

    def __iter__(self) -> Iterator[Library]:
        return iter(self._refresh().values())

    def dump(self) -> bytes:
        """FUNCTION DUMP."""
        return self._row() or libraries_payload([])

    def texts_at(self, pin: Pin) -> list[bytes]:
        """Return the source of each library in a snapshot."""
        stored = pin.get(OWN_KEYSPACE, _ROW)
        return [] if stored is None else libraries_of(string_of(stored))

    # -- changing ----------------------------------------------------------------------------------

    def load(self, text: bytes, versioning: Versioning, *, replaces: bool) -> bytes:
        """Add or replace a library; return its name. Raises CommandError, and changes nothing."""
        existing = self._refresh()
        name, code = _read_head(text)
        if name in existing and not (replaces or versioning.is_repeat(name, text)):
            raise CommandError(f"ERR Library '{wire_to_text(name)}' already exists")
        library = self._compiled(name, text, code, is_new=True)
        self._store(_merged(existing.values(), [library]), {name: text}, versioning)
        return name

    def remove(self, name: bytes, versioning: Versioning) -> None:
        """Remove a library. Raises CommandError: there is none."""
        existing = self._refresh()
        if name not in existing and not versioning.is_repeat(name, b""):
            raise CommandError("ERR Library not found")
        others = [library for library in existing.values() if library.name != name]
        self._store(others, {name: b""}, versioning)

    def flush(self, versioning: Versioning) -> None:
        """Remove all libraries."""
        if self._row():
            self._store([], dict.fromkeys(self.texts(), b""), versioning)

    def restore(self, payload: bytes, policy: bytes, versioning: Versioning) -> None:
        """Add the libraries of a dump(). Raises CommandError, and changes nothing.

        policy: FLUSH removes all existing libraries, REPLACE those with the same names, and APPEND
        refuses a name that exists.
        """
        try:
            texts = libraries_of(payload)
        except BadFooter:
            raise CommandError("ERR DUMP payload version or checksum are wrong") from None
        except ValueError as error:
            raise CommandError(f"ERR {error}") from None
        existing = {} if policy == b"FLUSH" else self._refresh()
        new: list[Library] = []
        for text in texts:
            name, code = _read_head(text)
            if any(name == other.name for other in new):
                raise CommandError(f"ERR Library '{wire_to_text(name)}' already exists")
            new = _merged(new, [self._compiled(name, text, code, is_new=True)])
        for library in new:
            replaces = policy == b"REPLACE" or versioning.is_repeat(library.name, library.text)
            if library.name in existing and not replaces:
                raise CommandError(f"ERR Library {wire_to_text(library.name)} already exists")
        changed = dict.fromkeys(self.texts() if policy == b"FLUSH" else (), b"")
        changed |= {library.name: library.text for library in new}
        self._store(_merged(existing.values(), new), changed, versioning)

    # -- as Definitions ----------------------------------------------------------------------------

    @property
    def are_stored(self) -> bool:
        """See Definitions."""
        return True

    @property
    def are_current(self) -> bool:
        """See Definitions."""
        return True

    def texts(self) -> dict[bytes, bytes]:
        """See Definitions. Nothing is compiled."""
        stored = self._node.store.engine.spaces[OWN_KEYSPACE].get(_ROW)
        row = b"" if stored is None else string_of(stored)
        if row != self._texts[0]:
            found = libraries_of(row) if row else []
            self._texts = row, {_read_head(text)[0]: text for text in found}
        return self._texts[1]

    def text_of(self, name: bytes) -> bytes:
        """See Definitions."""
        return self.texts().get(name, b"")

    def is_rewritten(self, name: bytes) -> bool:
        """See Definitions."""
        return False

    def changes_for(self, texts: Mapping[bytes, bytes]) -> list[Change]:
        """See Definitions."""
        kept = [text for name, text in self.texts().items() if name not in texts]
        return [_change_to(_row_of([*kept, *filter(None, texts.values())]))]

    def row_changed(self) -> None:
        """See Definitions. There is nothing to do, because every command reads the row."""

    def command_for(self, name: bytes) -> list[bytes]:
        """See Definitions."""
        text = self.text_of(name)
        return [b"FUNCTION", b"LOAD", b"REPLACE", text] if text else [b"FUNCTION", b"DELETE", name]

    # -- running -----------------------------------------------------------------------------------

    def find(self, name: bytes) -> Function:
        """Return the function with this name, ignoring case. Raises CommandError."""
        self._refresh()
        function = self._functions.get(name.lower())
        if function is None:
            raise CommandError("ERR Function not found")
        return function

    def only_reads(self, name: bytes) -> bool:
        """Whether a function with this name exists, and has the flag no-writes."""
        try:
            return "no-writes" in self.find(name).flags
        except CommandError:
            return False

    def call(self, function: Function, command: Args, num_keys: int, *, reads_only: bool) -> Reply:
        """Run a function from find(). command: all arguments of FCALL. Raises CommandError."""
        scripts, lua = self._scripts, self._lua
        assert lua is not None
        flags = frozenset(function.flags)
        scripts.check_flags(flags, reads_only=reads_only)
        running = Running(function.name, flags, command)
        return scripts.run_function(running, lua, function.body, command, num_keys, reads_only)

    def running(self) -> dict[bytes, Reply] | None:
        """Describe the running function, or None. Raises CommandError (BUSY) if a script runs."""
        scripts = self._scripts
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
        """Read the libraries' row from the store, and make the reply wait for it."""
        self._reader.begin(self._node.now_ms)
        row = self._reader.string(_ROW)
        self._node.depend_on(self._reader.reads_at)
        return row or b""

    def _refresh(self) -> dict[bytes, Library]:
        """Catch up with the store; return the libraries by name. Raises CommandError: no Lua."""
        row = self._row()
        if self._lua is not None and self._lua.is_spent:
            self._lua = None
            self._adopt([], b"")
        if row != self._seen:
            known = {library.text: library for library in self._by_name.values()}
            texts = libraries_of(row) if row else []
            found = [
                known.get(text) or self._compiled(*_named(text), is_new=False) for text in texts
            ]
            self._adopt(found, row)
        # Keep the store's own bytes object, so that the next comparison succeeds by identity.
        self._seen = row
        return self._by_name

    def _store(
        self, libraries: list[Library], changed: Mapping[bytes, bytes], versioning: Versioning
    ) -> None:
        """Write these libraries to the store, and use them. changed: the new texts, by name."""
        row = _row_of([library.text for library in libraries])
        self._node.append(self._node.session, [_change_to(row), *versioning.rows_for(changed)])
        self._adopt(libraries, row)

    def _adopt(self, libraries: Iterable[Library], row: bytes) -> None:
        self._by_name = {library.name: library for library in libraries}
        self._functions = {
            function.name.lower(): function
            for _, library in sorted(self._by_name.items())
            for function in library.functions
        }
        self._seen = row

    def _compiled(self, name: bytes, text: bytes, code: bytes, *, is_new: bool) -> Library:
        """Compile a library and collect the functions that it registers. Raises CommandError."""
        now_ns = self._node.env.monotonic_ns()
        self._load_ends_ns = now_ns + _LOAD_NS if is_new else inf
        try:
            if self._lua is None:
                self._lua = Lua(_Host(self, self._scripts), COMPATIBLE_VERSION)
            functions = self._lua.load_library(code)
        except ScriptError as error:
            raise CommandError(str(error)) from None
        finally:
            self._load_ends_ns = 0
        if not functions:
            raise CommandError("ERR No functions registered")
        return Library(name, text, tuple(functions))

    def look(self) -> str:
        """Called periodically by Lua. Return why the running code must stop, or ""."""
        if not self._load_ends_ns:
            return self._scripts.look()
        is_over = self._node.env.monotonic_ns() > self._load_ends_ns
        return "FUNCTION LOAD timeout" if is_over else ""


class _Host(Host):
    """The callbacks for functions: those of scripts, plus the time limit for loading."""

    def __init__(self, libraries: Libraries, scripts: Scripts) -> None:
        self._libraries = libraries
        self._scripts = scripts

    def call(self, protocol: int, words: list[bytes]) -> Reply:
        return self._scripts.call(protocol, words)

    def look(self) -> str:
        return self._libraries.look()

    def allows(self, words: list[bytes]) -> bool | ErrorReply:
        return self._scripts.allows(words)


def _row_of(texts: list[bytes]) -> bytes:
    return libraries_payload(texts) if texts else b""


def _change_to(row: bytes) -> Change:
    return put(OWN_KEYSPACE, _ROW, row) if row else delete(OWN_KEYSPACE, _ROW)


def _merged(existing: Iterable[Library], new: list[Library]) -> list[Library]:
    """Merge two lists of libraries; a new one replaces an existing one with the same name.

    Raises CommandError if two functions would have the same name.
    """
    names = {library.name for library in new}
    others = [library for library in existing if library.name not in names]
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
    """Parse a library's first line, "#!lua name=..."; return (its name, the code to compile).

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

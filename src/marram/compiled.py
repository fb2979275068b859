"""Which modules Cython compiles, and whether they run compiled in this process.

The modules in MODULES are on hot paths. Each is plain Python that Cython also compiles (setup.py
reads the list). The C types of its inner loops are in a .pxd file of the same name, which the
interpreter never sees. So there is one source with one behaviour, and it is tested both ways. The
exception is foundation/native/, where a .pyx is compiled and the .py is its pure-Python fallback.

A module without a .pxd is here only if compiling it makes a common call a tenth faster, or if
no signal handler may run in it (foundation/env/uninterrupted.py).

The modules use each other's C types, so either all of them run compiled or none does. They are
linked into one library (_library.c), and run interpreted if that could not be built. In a checkout
they also run interpreted, with a warning, if a source has changed since the build.

Two environment variables are read when this module is imported:

    MARRAM_PURE=1               run interpreted, even if the compiled modules are there
    MARRAM_REQUIRE_COMPILED=1   raise ImportError unless all of them run compiled

Rule one-release-per-process: many modules are imported on first use, and a deploy may have replaced
or removed their files by then. Such an import raises ImportError, unless the files are of the same
release again.

The import also warns if Python runs without its GIL, which marram does not support yet.

Not here: what any of the modules does.
Threading: constants. The choice is made once, before any of the modules is imported.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from importlib.machinery import ExtensionFileLoader, ModuleSpec, SourceFileLoader
from types import ModuleType
from typing import Final

from marram.former_names import alias_spec

MODULES: Final = (
    "marram.api.client.conditional",
    "marram.api.client.connection",
    "marram.api.client.direct",
    "marram.api.client.near_cache",
    "marram.api.client.owner_calls",
    "marram.api.client.pool",
    "marram.api.client.step_calls",
    "marram.api.codecs.auto",
    "marram.api.codecs.columns",
    "marram.api.codecs.plain_bytes",
    "marram.api.embedded.conditional",
    "marram.api.embedded.db",
    "marram.api.embedded.key_methods",
    "marram.api.embedded.shields",
    "marram.api.embedded.snapshot",
    "marram.api.embedded.transaction",
    "marram.api.handles.conditional",
    "marram.api.handles.counting",
    "marram.api.handles.loading",
    "marram.api.handles.operations",
    "marram.api.handles.operators",
    "marram.api.handles.pending",
    "marram.api.handles.writes",
    "marram.api.memo.checks",
    "marram.commands.bitfield",
    "marram.commands.bitmaps",
    "marram.commands.conditional",
    "marram.commands.counters",
    "marram.commands.elements",
    "marram.commands.expiry",
    "marram.commands.geo",
    "marram.commands.geohash",
    "marram.commands.glob",
    "marram.commands.hashes",
    "marram.commands.hll_registers",
    "marram.commands.hyperloglog",
    "marram.commands.keys",
    "marram.commands.lcs",
    "marram.commands.lists",
    "marram.commands.lock_steps",
    "marram.commands.long_double",
    "marram.commands.queue_steps",
    "marram.commands.scan",
    "marram.commands.scores",
    "marram.commands.sets",
    "marram.commands.sorted_sets",
    "marram.commands.sorting",
    "marram.commands.spec",
    "marram.commands.steps",
    "marram.commands.stream_ids",
    "marram.commands.stream_info",
    "marram.commands.streams",
    "marram.commands.strings",
    "marram.commands.values",
    "marram.diskcache.items",
    "marram.diskcache.key_methods",
    "marram.diskcache.rows",
    "marram.foundation.arguments",
    "marram.foundation.coding.batch",
    "marram.foundation.coding.checksum",
    "marram.foundation.coding.collections",
    "marram.foundation.coding.entry",
    "marram.foundation.coding.fields",
    "marram.foundation.coding.live",
    "marram.foundation.coding.queue_keys",
    "marram.foundation.coding.streams",
    "marram.foundation.env.descriptors",
    "marram.foundation.env.file",
    "marram.foundation.env.key_versions",
    "marram.foundation.env.shared_values",
    "marram.foundation.env.sync_note",
    "marram.foundation.env.ticks",
    "marram.foundation.native.brief",
    "marram.foundation.native.bulks",
    "marram.foundation.native.bytewise",
    "marram.foundation.native.digits",
    "marram.foundation.native.elements",
    "marram.foundation.native.entries",
    "marram.foundation.native.fork_flag",
    "marram.foundation.native.freeing",
    "marram.foundation.native.gate",
    "marram.foundation.native.grpc_messages",
    "marram.foundation.native.guard",
    "marram.foundation.native.json_text",
    "marram.foundation.native.key_hashes",
    "marram.foundation.native.lua",
    "marram.foundation.native.packed",
    "marram.foundation.native.pages",
    "marram.foundation.native.queue",
    "marram.foundation.native.rdb_items",
    "marram.foundation.native.requests",
    "marram.foundation.native.sockets",
    "marram.foundation.native.stack",
    "marram.foundation.protocol.frames",
    "marram.foundation.protocol.resp",
    "marram.foundation.protocol.resp_client",
    "marram.server.assembly",
    "marram.server.commit",
    "marram.server.control.context",
    "marram.server.control.pubsub",
    "marram.server.control.scripting",
    "marram.server.control.transactions",
    "marram.server.listeners.calls",
    "marram.server.listeners.connection",
    "marram.server.listeners.frames",
    "marram.server.listeners.grpc.http2",
    "marram.server.listeners.grpc.rpc",
    "marram.server.listeners.grpc.wire",
    "marram.server.listeners.resp",
    "marram.server.lua.runtime",
    "marram.server.node.access.rights",
    "marram.server.node.command_table",
    "marram.server.node.features.blocked",
    "marram.server.node.features.watches",
    "marram.server.node.pipeline",
    "marram.server.node.pubsub",
    "marram.server.node.runner",
    "marram.server.node.session",
    "marram.server.node.state",
    "marram.server.node.units.scripts",
    "marram.server.node.units.transactions",
    "marram.shared.key_methods",
    "marram.storage.engines.engine",
    "marram.storage.engines.lsm.batches",
    "marram.storage.engines.lsm.files.large_collections",
    "marram.storage.engines.lsm.files.window",
    "marram.storage.engines.lsm.map",
    "marram.storage.engines.lsm.memtable.memtable",
    "marram.storage.engines.lsm.memtable.tally",
    "marram.storage.engines.lsm.ranges.coverage",
    "marram.storage.engines.lsm.ranges.key_ranges",
    "marram.storage.engines.lsm.read.cache",
    "marram.storage.engines.lsm.read.chain",
    "marram.storage.engines.lsm.read.descriptors",
    "marram.storage.engines.lsm.read.emptied",
    "marram.storage.engines.lsm.read.snapshot",
    "marram.storage.engines.lsm.read.tables",
    "marram.storage.engines.lsm.space",
    "marram.storage.engines.lsm.versions.version",
    "marram.storage.engines.lsm.weights",
    "marram.storage.engines.memory.engine",
    "marram.storage.engines.memory.hashes",
    "marram.storage.engines.memory.old_versions",
    "marram.storage.engines.memory.pins",
    "marram.storage.engines.memory.rows",
    "marram.storage.engines.memory.space",
    "marram.storage.engines.sstable.block",
    "marram.storage.engines.sstable.filter",
    "marram.storage.engines.sstable.format",
    "marram.storage.engines.sstable.frozen",
    "marram.storage.engines.sstable.packing",
    "marram.storage.engines.sstable.table",
    "marram.storage.interchange.rdb",
    "marram.storage.interchange.rdb_reading",
    "marram.storage.log.decoder",
    "marram.storage.log.figures",
    "marram.storage.log.tail",
    "marram.storage.log.writer",
    "marram.storage.store.access",
    "marram.storage.store.clock",
    "marram.storage.store.commit.group",
    "marram.storage.store.commit.group_commit",
    "marram.storage.store.commit.positions",
    "marram.storage.store.commit.wait_queue",
    "marram.storage.store.expiry",
    "marram.storage.store.keyspace_reader",
    "marram.storage.store.room.eviction",
    "marram.storage.store.room.key_usage",
    "marram.storage.store.room.random_numbers",
    "marram.storage.store.room.room",
    "marram.storage.store.write.invalidation",
    "marram.storage.store.write.write_lock",
    "marram.storage.store.write.writer",
)
"""The names of all compiled modules."""

SHARED: Final = "marram._cython"
"""Cython's runtime support, compiled once for all modules. It has no source file here."""

VARIABLES: Final = ("MARRAM_PURE", "MARRAM_REQUIRE_COMPILED", "MARRAM_KNOBS")
"""The MARRAM_ variables that are not options: this module's, and that of foundation/knobs.py."""

_COMPILED: Final = frozenset((SHARED, *MODULES))
_PACKAGE: Final = os.path.dirname(__file__)


def _path(module: str) -> str:
    """The path of a module's file, without its suffix."""
    return _PACKAGE + module.removeprefix("marram").replace(".", os.sep)


def state() -> str:
    """How the modules run: "compiled" or "interpreted"."""
    return "interpreted" if _library is None else "compiled"


def outdated() -> list[str]:
    """The sources that changed after the library was built, as paths below the package.

    Only a checkout is examined, because an installer gives files arbitrary modification times.
    """
    if _built is None or not os.path.exists(os.path.join(_PACKAGE, "..", "..", "setup.py")):
        return []
    # If there is a .pyx, that is the source; the .py is only its pure-Python fallback.
    stems = [_path(module) for module in MODULES]
    sources = [stem + (".pyx" if os.path.exists(f"{stem}.pyx") else ".py") for stem in stems]
    # Search the folders, because some .pxd files have no module of the same name.
    for folder in {os.path.dirname(stem) for stem in stems}:
        sources += [f"{folder}{os.sep}{name}" for name in os.listdir(folder) if name[-4:] == ".pxd"]
    built_s = os.path.getmtime(_built.__file__ or "")
    changed = [path for path in sources if os.path.getmtime(path) > built_s]
    return sorted(os.path.relpath(path, _PACKAGE) for path in changed)


class _Release:
    """The release that this process has started with, as its version.py names it."""

    def __init__(self) -> None:
        self._file = _path("marram.version") + ".py"
        # The stamp is None if marram runs from a zip archive, or has no source files.
        self._stamp = self._present_stamp()
        self._text = self._stamp and self._present_text()

    def check(self, module: str) -> None:
        """Raise ImportError if the package's folder no longer has this release."""
        if self._stamp is None or (stamp := self._present_stamp()) == self._stamp:
            return
        if stamp is None or self._present_text() != self._text:
            raise ImportError(
                f"cannot load {module}: the files in {_PACKAGE} were removed, or replaced by "
                "another release of marram, after this process started. Restart it",
                name=module,
            )
        self._stamp = stamp

    def _present_stamp(self) -> tuple[int, int] | None:
        try:
            status = os.stat(self._file)
        except (FileNotFoundError, NotADirectoryError):
            return None
        return status.st_ino, status.st_ctime_ns

    def _present_text(self) -> bytes:
        with open(self._file, "rb") as file:
            return file.read()


class _LibraryLoader(ExtensionFileLoader):
    """Loads a module from the library. Its __file__ is the source that it was compiled from."""

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        assert _library is not None
        module: ModuleType = _library.create(spec.name, spec)
        module.__file__ = spec.origin
        return module


class _Finder:
    """Finds marram's modules, in the library or as sources, without listing any folder."""

    @staticmethod
    def find_spec(
        name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """The finder protocol of sys.meta_path."""
        if not name.startswith("marram."):
            return None
        _release.check(name)
        stem = _path(name)
        source, package = f"{stem}.py", f"{stem}{os.sep}__init__.py"
        if _library is not None and name in _COMPILED:
            # Leave has_location unset, or Python would compute the path of a .pyc file.
            return ModuleSpec(name, _LibraryLoader(name, source), origin=source)
        if os.access(source, os.F_OK):
            spec = ModuleSpec(name, SourceFileLoader(name, source), origin=source)
        elif os.access(package, os.F_OK):
            spec = ModuleSpec(name, SourceFileLoader(name, package), origin=package)
            spec.submodule_search_locations = [stem]
        else:
            # Try the aliases of moved modules. Any other name, as in a zip archive, is left to
            # Python's own finders.
            return alias_spec(name)
        spec.has_location = True
        return spec


def _switch(name: str) -> bool:
    return os.environ.get(name, "") not in ("", "0")


def _import_library() -> ModuleType | None:
    """Return the library, or None if there is none, or MARRAM_PURE is set."""
    if _switch("MARRAM_PURE"):
        return None
    try:
        import marram._library as library  # type: ignore[import-not-found,unused-ignore]
    except ModuleNotFoundError:
        return None
    return library  # type: ignore[no-any-return]


def _checked_library() -> ModuleType | None:
    """Return the library if it was built from these sources; otherwise they run interpreted."""
    if _built is None:
        why = "MARRAM_PURE is set" if _switch("MARRAM_PURE") else "nothing was compiled"
    elif missing := _COMPILED.difference(_built.names().split()):
        # A checkout has gained compiled modules since its last build.
        why = f"not built: {', '.join(sorted(missing))}"
    elif changed := outdated():
        others = f" and {len(changed) - 1} more" if len(changed) > 1 else ""
        why = f"changed since the last build: {changed[0]}{others}"
    else:
        return _built
    if _switch("MARRAM_REQUIRE_COMPILED"):
        raise ImportError(f"MARRAM_REQUIRE_COMPILED: {why}")
    if _built is not None:
        _warn(f"marram runs interpreted ({why}): run `make build`, or set MARRAM_PURE=1")
    return None


def _check_gil() -> None:
    is_gil_enabled = getattr(sys, "_is_gil_enabled", None)  # from Python 3.13 on
    if is_gil_enabled is not None and not is_gil_enabled():
        _warn(
            "marram does not support free-threaded Python yet: set PYTHON_GIL=1, or use a Python "
            "with the GIL"
        )


def _warn(text: str) -> None:
    import warnings

    warnings.warn(text, RuntimeWarning, stacklevel=5)  # the line that imports marram


_check_gil()
_release: Final = _Release()
_built: Final = _import_library()
_library: Final = _checked_library()
sys.meta_path.insert(0, _Finder)

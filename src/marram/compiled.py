"""Which modules Cython compiles, and whether they run compiled in this process.

The modules in MODULES are on hot paths. Each is plain Python that Cython also compiles (setup.py
reads the list). The C types of its inner loops are in a .pxd file of the same name, which the
interpreter never sees. So there is one source with one behaviour, and it is tested both ways. The
exception is foundation/native/, where a .pyx is compiled and the .py is its pure-Python fallback.

The modules use each other's C types, so either all of them run compiled or none does. They run
interpreted if there was no compiler, or if one of them could not be built.

Two environment variables are read when this module is imported:

    MARRAM_PURE=1               run interpreted, even if the compiled modules are there
    MARRAM_REQUIRE_COMPILED=1   raise ImportError unless all of them run compiled

The import also warns if Python runs without its GIL, which marram does not support yet.

Not here: what any of the modules does.
Threading: constants. The choice is made once, before any of the modules is imported.
"""

from __future__ import annotations

import os
import sys
from importlib.machinery import EXTENSION_SUFFIXES, ModuleSpec, SourceFileLoader

TYPE_CHECKING = False  # without importing typing, which is slow
if TYPE_CHECKING:
    from collections.abc import Sequence
    from types import ModuleType
    from typing import Final

MODULES: Final = (
    "marram.api.client.conditional",
    "marram.api.client.connection",
    "marram.api.client.direct",
    "marram.api.client.near_cache",
    "marram.api.client.pooling",
    "marram.api.embedded.conditional",
    "marram.api.embedded.db",
    "marram.api.embedded.key_methods",
    "marram.api.embedded.snapshot",
    "marram.api.embedded.transaction",
    "marram.api.handles.conditional",
    "marram.api.handles.loading",
    "marram.api.handles.mapping",
    "marram.api.recipes.columns",
    "marram.api.recipes.counting",
    "marram.api.recipes.plain_bytes",
    "marram.commands.conditional",
    "marram.commands.counters",
    "marram.commands.elements",
    "marram.commands.expiry",
    "marram.commands.hashes",
    "marram.commands.keys",
    "marram.commands.lists",
    "marram.commands.registers",
    "marram.commands.scores",
    "marram.commands.sets",
    "marram.commands.sorted_sets",
    "marram.commands.spec",
    "marram.commands.stream_ids",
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
    "marram.foundation.coding.streams",
    "marram.foundation.env.file",
    "marram.foundation.env.key_versions",
    "marram.foundation.env.shared_values",
    "marram.foundation.env.ticks",
    "marram.foundation.native.bulks",
    "marram.foundation.native.digits",
    "marram.foundation.native.elements",
    "marram.foundation.native.entries",
    "marram.foundation.native.gate",
    "marram.foundation.native.guard",
    "marram.foundation.native.json_text",
    "marram.foundation.native.lua",
    "marram.foundation.native.marks",
    "marram.foundation.native.packed",
    "marram.foundation.native.pages",
    "marram.foundation.native.queue",
    "marram.foundation.native.rdb_items",
    "marram.foundation.native.requests",
    "marram.foundation.native.sockets",
    "marram.foundation.protocol.replies",
    "marram.foundation.protocol.resp",
    "marram.foundation.protocol.resp_client",
    "marram.server.commands.scripting",
    "marram.server.commit",
    "marram.server.listeners.connection",
    "marram.server.listeners.frames",
    "marram.server.listeners.resp",
    "marram.server.lua.runtime",
    "marram.server.node.node",
    "marram.server.node.pipeline",
    "marram.server.node.rows",
    "marram.server.node.scripts",
    "marram.server.node.session",
    "marram.server.node.transactions",
    "marram.shared.key_methods",
    "marram.storage.engines.engine",
    "marram.storage.engines.lsm.blob",
    "marram.storage.engines.lsm.cache",
    "marram.storage.engines.lsm.chain",
    "marram.storage.engines.lsm.engine",
    "marram.storage.engines.lsm.memtable",
    "marram.storage.engines.lsm.merge",
    "marram.storage.engines.lsm.order",
    "marram.storage.engines.lsm.overlay",
    "marram.storage.engines.lsm.pin",
    "marram.storage.engines.lsm.recent",
    "marram.storage.engines.lsm.space",
    "marram.storage.engines.lsm.tables",
    "marram.storage.engines.lsm.version",
    "marram.storage.engines.lsm.window",
    "marram.storage.engines.memory.engine",
    "marram.storage.engines.memory.keyspace",
    "marram.storage.engines.memory.pins",
    "marram.storage.engines.memory.space",
    "marram.storage.engines.sstable.block",
    "marram.storage.engines.sstable.filter",
    "marram.storage.engines.sstable.format",
    "marram.storage.engines.sstable.frozen",
    "marram.storage.engines.sstable.packing",
    "marram.storage.engines.sstable.reader",
    "marram.storage.engines.sstable.sorting",
    "marram.storage.log.figures",
    "marram.storage.log.format",
    "marram.storage.log.reader",
    "marram.storage.log.tail",
    "marram.storage.log.writer",
    "marram.storage.store.clock",
    "marram.storage.store.eviction",
    "marram.storage.store.expiry",
    "marram.storage.store.group",
    "marram.storage.store.group_commit",
    "marram.storage.store.invalidation",
    "marram.storage.store.key_usage",
    "marram.storage.store.positions",
    "marram.storage.store.random_numbers",
    "marram.storage.store.store",
    "marram.storage.store.uncommitted",
    "marram.storage.store.view",
    "marram.storage.store.wait_queue",
    "marram.storage.store.write_lock",
    "marram.storage.store.writer",
)
"""The names of all compiled modules."""

SHARED: Final = "marram._cython"
"""Cython's runtime support, compiled once for all modules. It has no source file here."""

VARIABLES: Final = ("MARRAM_PURE", "MARRAM_REQUIRE_COMPILED")
"""The environment variables that this module reads."""

_PACKAGE: Final = os.path.dirname(__file__)


def _path(module: str) -> str:
    """The path of a module's file, without its suffix."""
    return _PACKAGE + module.removeprefix("marram").replace(".", os.sep)


def is_built(module: str) -> bool:
    """Whether a compiled form of the module is there."""
    return any(os.access(_path(module) + suffix, os.F_OK) for suffix in EXTENSION_SUFFIXES)


def state() -> str:
    """How the modules run: "compiled" or "interpreted"."""
    return "compiled" if _runs_compiled else "interpreted"


def outdated() -> list[str]:
    """The modules whose source changed after they were compiled.

    Only a checkout is examined, because an installer gives files arbitrary modification times.
    """
    if not os.path.exists(os.path.join(_PACKAGE, "..", "..", "setup.py")):
        return []
    found = []
    for module in MODULES:
        # If there is a .pyx, that is the source; the .py is only its pure-Python fallback.
        source = ".pyx" if os.path.exists(f"{_path(module)}.pyx") else ".py"
        sources = [_path(module) + suffix for suffix in (source, ".pxd")]
        built = [_path(module) + suffix for suffix in EXTENSION_SUFFIXES]
        changed = max(os.path.getmtime(path) for path in sources if os.path.exists(path))
        if any(os.path.exists(path) and os.path.getmtime(path) < changed for path in built):
            found.append(module)
    return found


class _SourceFinder:
    """Makes the import system load a module's .py, although it would prefer the compiled form."""

    @staticmethod
    def find_spec(
        name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """The finder protocol of sys.meta_path."""
        if name not in MODULES:
            return None
        source = _path(name) + ".py"
        spec = ModuleSpec(name, SourceFileLoader(name, source), origin=source)
        spec.has_location = True
        return spec


def _switch(name: str) -> bool:
    return os.environ.get(name, "") not in ("", "0")


def _choose() -> bool:
    """Return whether the modules run compiled. If not all of them can, make sure none does."""
    missing = [module for module in (SHARED, *MODULES) if not is_built(module)]
    pure = _switch("MARRAM_PURE")
    if _switch("MARRAM_REQUIRE_COMPILED") and (pure or missing):
        why = "MARRAM_PURE is set" if pure else f"not built: {', '.join(missing)}"
        raise ImportError(f"MARRAM_REQUIRE_COMPILED: {why}")
    if pure or missing:
        sys.meta_path.insert(0, _SourceFinder)
        return False
    return True


def _warn_without_gil() -> None:
    is_gil_enabled = getattr(sys, "_is_gil_enabled", None)  # from Python 3.13 on
    if is_gil_enabled is not None and not is_gil_enabled():
        import warnings

        warnings.warn(
            "marram does not support free-threaded Python yet: set PYTHON_GIL=1, or use a Python "
            "with the GIL",
            RuntimeWarning,
            stacklevel=4,  # the line that imports marram
        )


_warn_without_gil()
_runs_compiled: Final = _choose()

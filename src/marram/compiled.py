"""The compiled leaves: which modules they are, and whether they run compiled.

The modules in MODULES are hot. Each is plain Python that Cython also compiles (setup.py), with the
types of its inner loops in a .pxd file beside it, which the interpreter never sees: one source,
equal behaviour, tested both ways. They know each other's C types, so all of them run compiled or
none: where no compiler was at hand, or one could not be built, they run interpreted.

Importing this module obeys the environment:

    MARRAM_PURE=1               run them interpreted, also where compiled ones are there
    MARRAM_REQUIRE_COMPILED=1   ImportError where one of them is not compiled

It warns of a Python that runs without its GIL, which marram does not support yet.

Owns that choice and the list, which setup.py reads; not what any of the modules does.

Threading: constants; the choice is made once, before any of the modules is imported.
"""

from __future__ import annotations

import os
import sys
import warnings
from collections.abc import Sequence
from importlib.machinery import EXTENSION_SUFFIXES, ModuleSpec, SourceFileLoader
from types import ModuleType
from typing import Final

MODULES: Final = (
    "marram.api.embedded.db",
    "marram.api.embedded.key_methods",
    "marram.api.embedded.snapshot",
    "marram.api.embedded.transaction",
    "marram.api.handles.mapping",
    "marram.commands.counters",
    "marram.commands.elements",
    "marram.commands.expiry",
    "marram.commands.hashes",
    "marram.commands.keys",
    "marram.commands.lists",
    "marram.commands.scores",
    "marram.commands.sets",
    "marram.commands.sorted_sets",
    "marram.commands.spec",
    "marram.commands.stream_ids",
    "marram.commands.streams",
    "marram.commands.strings",
    "marram.commands.values",
    "marram.foundation.arguments",
    "marram.foundation.coding.batch",
    "marram.foundation.coding.checksum",
    "marram.foundation.coding.collections",
    "marram.foundation.coding.entry",
    "marram.foundation.coding.fields",
    "marram.foundation.coding.live",
    "marram.foundation.coding.streams",
    "marram.foundation.env.file",
    "marram.foundation.env.ticks",
    "marram.foundation.native.bulks",
    "marram.foundation.native.digits",
    "marram.foundation.native.elements",
    "marram.foundation.native.entries",
    "marram.foundation.native.gate",
    "marram.foundation.native.guard",
    "marram.foundation.native.lua",
    "marram.foundation.native.marks",
    "marram.foundation.native.packed",
    "marram.foundation.native.pages",
    "marram.foundation.native.queue",
    "marram.foundation.native.requests",
    "marram.foundation.native.sockets",
    "marram.foundation.protocol.replies",
    "marram.foundation.protocol.resp",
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
    "marram.storage.store.key_usage",
    "marram.storage.store.positions",
    "marram.storage.store.random_numbers",
    "marram.storage.store.store",
    "marram.storage.store.uncommitted",
    "marram.storage.store.view",
    "marram.storage.store.wait_queue",
    "marram.storage.store.writer",
)
"""Every compiled leaf by its name."""

SHARED: Final = "marram._cython"
"""What all compiled leaves need of Cython itself, compiled once. It has no source here."""

VARIABLES: Final = ("MARRAM_PURE", "MARRAM_REQUIRE_COMPILED")
"""What this module reads of the environment."""

_PACKAGE: Final = os.path.dirname(__file__)


def _path(module: str) -> str:
    """Where a module's file is, without its ending."""
    return os.path.join(_PACKAGE, *module.split(".")[1:])


def is_built(module: str) -> bool:
    """Whether a compiled form of the module is there."""
    return any(os.path.exists(_path(module) + suffix) for suffix in EXTENSION_SUFFIXES)


def state() -> str:
    """How the leaves run: "compiled" or "interpreted"."""
    return "compiled" if _runs_compiled else "interpreted"


def outdated() -> list[str]:
    """The leaves that were changed after they were compiled: in a checkout, for an installer gives
    files any time.
    """
    if not os.path.exists(os.path.join(_PACKAGE, "..", "..", "setup.py")):
        return []
    found = []
    for module in MODULES:
        # Where there is a .pyx, that is compiled, and the .py beside it is its plain twin.
        source = ".pyx" if os.path.exists(f"{_path(module)}.pyx") else ".py"
        sources = [_path(module) + suffix for suffix in (source, ".pxd")]
        built = [_path(module) + suffix for suffix in EXTENSION_SUFFIXES]
        changed = max(os.path.getmtime(path) for path in sources if os.path.exists(path))
        if any(os.path.exists(path) and os.path.getmtime(path) < changed for path in built):
            found.append(module)
    return found


class _SourceFinder:
    """Finds the .py of a leaf where the import system would prefer the compiled form."""

    @staticmethod
    def find_spec(
        name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """What sys.meta_path asks for."""
        if name not in MODULES:
            return None
        source = _path(name) + ".py"
        spec = ModuleSpec(name, SourceFileLoader(name, source), origin=source)
        spec.has_location = True
        return spec


def _switch(name: str) -> bool:
    return os.environ.get(name, "") not in ("", "0")


def _choose() -> bool:
    """Whether they run compiled; sees to it that none does where not all can."""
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
        warnings.warn(
            "marram does not support free-threaded Python yet: set PYTHON_GIL=1, or use a Python "
            "with the GIL",
            RuntimeWarning,
            stacklevel=4,  # the line that imports marram
        )


_warn_without_gil()
_runs_compiled: Final = _choose()

"""One source, two ways to run: the list of leaves is whole, and the environment decides."""

from __future__ import annotations

import ast
import json
import os
import re
import shutil
import subprocess
import sys
import zipfile
from importlib.util import find_spec
from pathlib import Path

import pytest

from marram import compiled

# Types, and what goes with them, that are inlined into leaves: its module serves the others.
INLINED = {
    "marram.api.codecs.objects",
    "marram.foundation.coding.folding",
    "marram.foundation.coding.raw",
}

SOURCE = Path(__file__).parents[2] / "src"

# How each leaf was loaded, by a process that only imports them.
_FILES = """
import importlib.util, json, sys
from marram import compiled
has_grpc = importlib.util.find_spec("ngh2") is not None
names = [name for name in compiled.MODULES if has_grpc or ".listeners.grpc." not in name]
loaders = {type(importlib.import_module(name).__loader__).__name__ for name in names}
json.dump([compiled.state(), *loaders], sys.stdout)
"""


def run(code: str, source: Path = SOURCE, **switches: str) -> subprocess.CompletedProcess[str]:
    environ = {k: v for k, v in os.environ.items() if k not in compiled.VARIABLES}
    environ |= {"PYTHONPATH": str(source), **switches}
    return subprocess.run(
        [sys.executable, "-c", code], env=environ, capture_output=True, text=True, check=False
    )


def loaded(source: Path = SOURCE, **switches: str) -> list[str]:
    done = run(_FILES, source, **switches)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def built() -> bool:
    return find_spec("marram._library") is not None


needs_a_build = pytest.mark.skipif(not built(), reason="the leaves were not compiled here")


def test_every_leaf_is_a_module() -> None:
    for module in compiled.MODULES:
        assert (SOURCE / module.replace(".", "/")).with_suffix(".py").exists(), module


def test_every_file_of_types_belongs_to_a_leaf() -> None:
    typed = {
        ".".join(path.relative_to(SOURCE).with_suffix("").parts)
        for path in SOURCE.rglob("*.pxd")
        if path.with_suffix(".py").exists()  # else it is a part of a .pyx, which includes it
    }
    assert typed <= {*compiled.MODULES} | INLINED


def test_only_leaves_ask_the_compiler() -> None:
    # Anywhere else the answer is always no: those ask compiled.state().
    asking = {
        ".".join(path.relative_to(SOURCE).with_suffix("").parts)
        for path in SOURCE.rglob("*.py")
        if "cython.compiled" in path.read_text()
    }
    assert asking <= {*compiled.MODULES} | {"marram.foundation.interpreted"}


def test_the_list_is_sorted_and_has_no_twins() -> None:
    assert list(compiled.MODULES) == sorted(set(compiled.MODULES))


def test_a_python_without_the_gil_is_warned_of_once() -> None:
    without = "import sys; sys._is_gil_enabled = lambda: False"
    done = run(f"{without}\nimport marram; import marram.storage.store.store")
    assert done.stderr.count("RuntimeWarning: marram does not support free-threaded Python") == 1
    assert done.stderr.startswith("<string>:2: ")  # the line that imports marram
    assert not run("import marram").stderr


@pytest.mark.slow
@needs_a_build
def test_what_was_compiled_is_used() -> None:
    assert loaded() == ["compiled", "_LibraryLoader"]


@pytest.mark.slow
def test_marram_pure_runs_the_sources() -> None:
    assert loaded(MARRAM_PURE="1") == ["interpreted", "SourceFileLoader"]


def test_a_switch_of_0_is_none() -> None:
    assert loaded(MARRAM_PURE="0")[0] == ("compiled" if built() else "interpreted")


def test_marram_require_compiled_accepts_nothing_less(tmp_path: Path) -> None:
    plain = tmp_path / "plain"
    shutil.copytree(SOURCE, plain, ignore=shutil.ignore_patterns("*.so", "__pycache__"))
    done = run("import marram", plain, MARRAM_REQUIRE_COMPILED="1")
    assert done.returncode == 1
    assert "MARRAM_REQUIRE_COMPILED: nothing was compiled" in done.stderr
    done = run("import marram", MARRAM_PURE="1", MARRAM_REQUIRE_COMPILED="1")
    assert "ImportError: MARRAM_REQUIRE_COMPILED: MARRAM_PURE is set" in done.stderr


@pytest.mark.slow
@needs_a_build
def test_where_one_is_missing_none_is_used(tmp_path: Path) -> None:
    partly = tmp_path / "partly"
    shutil.copytree(SOURCE, partly, ignore=shutil.ignore_patterns("__pycache__"))
    listing = partly / "marram" / "compiled.py"
    opening = "MODULES: Final = ("
    listing.write_text(listing.read_text().replace(opening, f"{opening}'marram.version',"))
    assert loaded(partly) == ["interpreted", "SourceFileLoader"]
    done = run("import marram", partly, MARRAM_REQUIRE_COMPILED="1")
    assert "not built: marram.version" in done.stderr


@pytest.mark.slow
@needs_a_build
def test_an_edit_in_a_checkout_never_runs_stale(tmp_path: Path) -> None:
    source = shutil.copytree(SOURCE, tmp_path / "src", ignore=shutil.ignore_patterns("__pycache__"))
    (library,) = source.glob("marram/_library.*.so")
    library.touch()
    later_s = library.stat().st_mtime + 1
    show = "import marram; print(marram.compiled.state())"
    os.utime(source / "marram/commands/lists.py", (later_s, later_s))
    assert run(show, source).stdout == "compiled\n"  # a wheel's files have arbitrary times
    os.utime(source / "marram/commands/lists.py", (0, 0))
    (tmp_path / "setup.py").touch()
    assert run(show, source).stdout == "compiled\n"
    for edited in (
        "commands/lists.py",
        "commands/lists.pxd",
        "foundation/native/packed.pyx",
        "foundation/native/tree.pxd",  # which is no module's
    ):
        os.utime(source / "marram" / edited, (later_s, later_s))
        done = run(show, source)
        assert done.stdout == "interpreted\n"
        assert done.stderr.startswith("<string>:1: RuntimeWarning: marram runs interpreted")
        assert f"{edited}): run `make build`" in done.stderr
        assert not run(show, source, MARRAM_PURE="1").stderr
        assert edited in run(show, source, MARRAM_REQUIRE_COMPILED="1").stderr.splitlines()[-1]
        os.utime(source / "marram" / edited, (0, 0))


@pytest.mark.slow
def test_marram_runs_from_a_zip_file(tmp_path: Path) -> None:
    with zipfile.ZipFile(tmp_path / "app.zip", "w") as archive:
        for path in SOURCE.rglob("*.py"):
            archive.write(path, path.relative_to(SOURCE))
    program = "import marram, sys; marram.open({!r}).close(); print(marram.compiled.__file__)"
    done = run(program.format(str(tmp_path / "data")), tmp_path / "app.zip")
    assert "app.zip" in done.stdout, done.stderr


def _declared(pxd: str) -> dict[str, set[str]]:
    """Class -> the names its `cdef class` declares, and those of the classes it derives from."""
    found: dict[str, set[str]] = {}
    name = ""
    for written in pxd.splitlines():
        line = written.partition("#")[0].rstrip()
        opened = re.match(r"cdef class (\w+)(?:\((\w+)\))?:", line)
        if opened:
            name = opened[1]
            found[name] = {f"<{opened[2]}>"} if opened[2] else set()
        elif line and not line.startswith((" ", "\t")):
            name = ""
        elif name and line.strip():
            found[name] |= set(re.findall(r"\w+", line))
    return found


@pytest.mark.slow
def test_a_leaf_declares_every_attribute_it_sets() -> None:
    """The interpreter would not mind; the compiled class has no room for what is not declared."""
    classes: dict[str, set[str]] = {}
    for path in SOURCE.rglob("*.pxd"):
        for name, declared in _declared(path.read_text()).items():
            classes.setdefault(name, set()).update(declared)  # there are two Connections
    for path in SOURCE.rglob("*.pxd"):
        if path.with_suffix(".pyx").exists() or not path.with_suffix(".py").exists():
            continue  # it has C alone; the plain form may be made otherwise
        mine = _declared(path.read_text())
        for node in ast.walk(ast.parse(path.with_suffix(".py").read_text())):
            if not isinstance(node, ast.ClassDef) or node.name not in mine:
                continue
            known = set(mine[node.name])
            bases = [name for name in known if name.startswith("<")]
            while bases:
                inherited = classes.get(bases.pop().strip("<>"), set())
                bases += [name for name in inherited if name.startswith("<")]
                known |= inherited
            known |= {item.name for item in node.body if isinstance(item, ast.FunctionDef)}
            for target in ast.walk(node):
                if (
                    isinstance(target, ast.Attribute)
                    and isinstance(target.ctx, ast.Store)
                    and isinstance(target.value, ast.Name)
                    and target.value.id == "self"
                ):
                    assert target.attr in known, f"{path.name}: {node.name}.{target.attr}"

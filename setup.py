"""Build the compiled modules, which src/marram/compiled.py lists, where that is possible.

Everything else about the package is in pyproject.toml. Environment:

    MARRAM_PURE=1               build none of them
    MARRAM_REQUIRE_COMPILED=1   fail where one cannot be built; without it the package is installed
                                in plain Python, which is slower and the same in all else
    CC, CFLAGS, ...             the compiler and its flags, as for any package

In a checkout, `python setup.py build_ext --inplace` builds what has changed (`make build`).
"""

import ast
import os
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from setuptools import Extension, setup
from setuptools.command.build_ext import build_ext


def _constant(name: str) -> Any:
    """A constant of compiled.py, which is read and not run."""
    for node in ast.parse(Path("src/marram/compiled.py").read_text("utf-8")).body:
        if isinstance(node, ast.AnnAssign) and ast.unparse(node.target) == name:
            assert node.value is not None
            return ast.literal_eval(node.value)
    raise SystemExit(f"src/marram/compiled.py has no {name}")


_C_FILES = Path("build/cython")
_MADE_BY = _C_FILES / "made-by"  # what the files there were made with; if that changes, all are

_DIRECTIVES = {
    "language_level": 3,
    # What is written for mypy is no promise to C: bytes may be a memoryview, int may be a bool.
    "annotation_typing": False,
    # A fifth of the C otherwise, which the C compiler only reads: nobody pickles a store.
    "auto_pickle": False,
    "emit_code_comments": False,
}

# GCC: -O1, and what -O2 has beyond it that is worth its time: as fast as -O2, half as long to
# compile. The functions that make a module, which Cython marks as small code, run once and are
# among the longest: they are not optimized at all. What dominators find saves 0.3 % of a put, a get
# or a scan, for a fifteenth of the time. What Python's API has is called without a jump in between,
# as all of it is found when a module is loaded anyway. -w: warnings about generated C are noise.
_GCC_FLAGS = [
    "-O1", "-fstrict-aliasing", "-finline-small-functions", "-finline-functions-called-once",
    "-fexpensive-optimizations", "-foptimize-sibling-calls", "-fcaller-saves", "-fpeephole2",
    "-fthread-jumps", "-fcrossjumping", "-fcse-follow-jumps", "-fipa-ra", "-freorder-functions",
    "-fno-tree-dominator-opts", "-fno-plt",
    '-DCYTHON_SMALL_CODE=__attribute__((cold, optimize("O0")))', "-g0", "-w",
]  # fmt: skip
# clang refuses some of these.
_OTHER_FLAGS = [
    "-O2", "-DCYTHON_SMALL_CODE=__attribute__((cold, optnone, noinline))", "-g0", "-w",
]  # fmt: skip


def _source_of(module: str) -> str:
    """What is compiled: the .pyx beside the plain form where there is one
    (marram.foundation.native).
    """
    path = Path("src", *module.split("."))
    compiled = path.with_suffix(".pyx")
    return str(compiled if compiled.exists() else path.with_suffix(".py"))


def _switch(name: str) -> bool:
    return os.environ.get(name, "") not in ("", "0")


def _extensions() -> list[Extension]:
    must_compile = _switch("MARRAM_REQUIRE_COMPILED")
    # The C of marram.foundation.native includes headers that only Linux has.
    if _switch("MARRAM_PURE") or not (must_compile or sys.platform.startswith("linux")):
        return []
    sources = {module: _source_of(module) for module in _constant("MODULES")}
    shared = _constant("SHARED")
    sources[shared] = f"src/{shared.replace('.', '/')}.c"  # which Cython makes, below _C_FILES
    return [
        Extension(name, [source], optional=not must_compile) for name, source in sources.items()
    ]


class _Impossible(Exception):
    """Nothing can be compiled here, and why."""


class _Build(build_ext):
    """build_ext, on all processors; it looks for a working compiler before Cython runs."""

    def finalize_options(self) -> None:
        super().finalize_options()
        self.parallel = os.cpu_count() or 1

    def build_extensions(self) -> None:
        try:
            self._make_c(self._working_flags())
        except _Impossible as error:
            if _switch("MARRAM_REQUIRE_COMPILED"):
                raise SystemExit(f"marram: MARRAM_REQUIRE_COMPILED is set, but {error}") from None
            print(f"marram: {error}; going on in plain Python, which is slower", file=sys.stderr)
            self.extensions = []
        super().build_extensions()

    def _working_flags(self) -> list[str]:
        """The flags that suit the compiler, which setuptools has chosen. Raises _Impossible."""
        includes = [f"-I{path}" for path in self.compiler.include_dirs]
        command = [*self.compiler.compiler_so, *includes]
        with TemporaryDirectory() as folder:
            source = Path(folder, "probe.c")
            source.write_text("#include <Python.h>\n")
            for flags in (_GCC_FLAGS, _OTHER_FLAGS):
                tried = [*command, *flags, "-c", str(source), "-o", f"{source}.o"]
                try:
                    done = subprocess.run(tried, capture_output=True, text=True, check=False)
                except OSError:
                    raise _Impossible(f"there is no C compiler: {command[0]} not found") from None
                if done.returncode == 0:
                    return flags
        errors = [line for line in done.stderr.splitlines() if "error" in line]
        raise _Impossible(f"{command[0]} fails: {(errors or [done.stderr])[0].strip()}")

    def _make_c(self, flags: list[str]) -> None:
        """Have Cython make the C of all extensions. Raises _Impossible."""
        try:
            from Cython import __version__ as version
            from Cython.Build import cythonize
        except ImportError:
            raise _Impossible("Cython is missing") from None
        made_by = repr((version, _DIRECTIVES, flags))
        if _MADE_BY.exists() and _MADE_BY.read_text() != made_by:
            shutil.rmtree(_C_FILES)
        _C_FILES.mkdir(parents=True, exist_ok=True)
        _MADE_BY.write_text(made_by)
        made = cythonize(
            [Extension(extension.name, extension.sources) for extension in self.extensions],
            build_dir=str(_C_FILES),
            shared_utility_qualified_name=_constant("SHARED"),
            compiler_directives=_DIRECTIVES,
            nthreads=self.parallel,
            quiet=True,
        )
        sources = {extension.name: extension.sources for extension in made}
        for extension in self.extensions:
            extension.sources, extension.extra_compile_args = sources[extension.name], flags
        # The longest first, so that no processor is alone with one in the end.
        self.extensions.sort(key=lambda extension: -Path(extension.sources[0]).stat().st_size)


if __name__ == "__main__":
    setup(ext_modules=_extensions(), cmdclass={"build_ext": _Build})

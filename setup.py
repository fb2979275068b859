"""Build the compiled modules, which src/marram/compiled.py lists, where that is possible.

Everything else about the package is in pyproject.toml. Environment:

    MARRAM_PURE=1               build none of them
    MARRAM_REQUIRE_COMPILED=1   fail where one cannot be built; without it the package is installed
                                in plain Python, which is slower and the same in all else
    CC, CFLAGS, ...             the compiler and its flags, as for any package

In a checkout, `python setup.py build_ext --inplace` builds what has changed (`make build`). A
build may be killed at any point, and the next one continues its work. Two builds take turns.
The sdist carries the C that Cython makes, so that a build from it only runs the C compiler.
"""

import ast
import gc
import hashlib
import math
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import Executor, ProcessPoolExecutor, ThreadPoolExecutor, as_completed
from contextlib import suppress
from functools import cache, partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from setuptools import Extension, setup
from setuptools.command.build_ext import build_ext
from setuptools.command.sdist import sdist


def _constant(name: str) -> Any:
    """A constant of compiled.py, which is read and not run."""
    for node in ast.parse(Path("src/marram/compiled.py").read_text("utf-8")).body:
        if isinstance(node, ast.AnnAssign) and ast.unparse(node.target) == name:
            assert node.value is not None
            return ast.literal_eval(node.value)
    raise SystemExit(f"src/marram/compiled.py has no {name}")


_C_FILES = Path("build/cython")
_MADE_BY = _C_FILES / "made-by"  # what the files there were made with; if that changes, all are
_END_OF_C = b"#endif /* Py_PYTHON_H */\n"
_LOCK = Path("build/lock")
_SHIPPED_C = Path("c")  # only in an sdist
_MADE_FROM = _SHIPPED_C / "made-from"  # a digest of the sources; patched ones need new C

_PROCESSORS = os.cpu_count() or 1

# Processor time for all modules, on a Xeon of 2 GHz.
_CYTHON_S = 230
_COMPILER_S = 880

_REPORT_EVERY_S = 15

_DIRECTIVES = {
    "language_level": 3,
    # What is written for mypy is no promise to C: bytes may be a memoryview, int may be a bool.
    "annotation_typing": False,
    # A fifth of the C otherwise, which the C compiler only reads: nobody pickles a store.
    "auto_pickle": False,
    "emit_code_comments": False,
    # What follows `if cython.compiled: return ...` is there for the interpreter.
    "warn.unreachable": False,
    # These advise leaving out checks of bounds, which stay on purpose.
    "show_performance_hints": False,
}

# GCC: -O1, and what -O2 has beyond it that is worth its time: as fast as -O2, half as long to
# compile. The functions that make a module, which Cython marks as small code, run once and are
# among the longest: they are not optimized at all. What dominators find saves 0.3 % of a put, a get
# or a scan, for a fifteenth of the time. What Python's API has is called without a jump in between,
# as all of it is found when a module is loaded anyway. -w: warnings about generated C are noise.
_GCC_FLAGS = [
    "-O1",
    "-fstrict-aliasing",
    "-finline-small-functions",
    "-finline-functions-called-once",
    "-fexpensive-optimizations",
    "-foptimize-sibling-calls",
    "-fcaller-saves",
    "-fpeephole2",
    "-fthread-jumps",
    "-fcrossjumping",
    "-fcse-follow-jumps",
    "-fipa-ra",
    "-freorder-functions",
    "-fno-tree-dominator-opts",
    "-fno-plt",
    '-DCYTHON_SMALL_CODE=__attribute__((cold, optimize("O0")))',
    "-g0",
    "-w",
]
# clang refuses some of these.
_OTHER_FLAGS = [
    "-O2",
    "-DCYTHON_SMALL_CODE=__attribute__((cold, optnone, noinline))",
    "-g0",
    "-w",
]
# On ARM, compilers would round a * b + c once, and a distance would differ from the interpreter's.
_NO_FUSED_MULTIPLY_ADD = "-ffp-contract=off"


# Unpacking each module's strings would take a thirtieth of a short program's time.
_MACROS = [("CYTHON_COMPRESS_STRINGS", "0")]


def _sources() -> dict[str, Path]:
    """What each module is compiled from: its .pyx if it has one, else its .py."""
    sources = {}
    for module in _constant("MODULES"):
        pyx = Path("src", *module.split(".")).with_suffix(".pyx")
        sources[module] = pyx if pyx.exists() else pyx.with_suffix(".py")
    shared = _constant("SHARED")
    sources[shared] = Path("src", *shared.split(".")).with_suffix(".c")  # which Cython makes
    return sources


def _digest() -> str:
    """A digest of everything that the C is made from."""
    written = [path for path in _sources().values() if path.suffix != ".c"]
    paths = sorted([*written, *Path("src").rglob("*.pxd")])
    return hashlib.sha256(b"".join(path.read_bytes() for path in paths)).hexdigest()


def _switch(name: str) -> bool:
    return os.environ.get(name, "") not in ("", "0")


def _say(text: str) -> None:
    """Tell the user. pip and uv hide a build's output, so it goes to the terminal as well."""
    print(f"marram: {text}", file=sys.stderr, flush=True)
    if not sys.stderr.isatty():
        with suppress(OSError), open("/dev/tty", "w") as terminal:
            print(f"\nmarram: {text}", file=terminal)


def _run_all(step: str, pool: Executor, jobs: dict[Path, Callable[[], Any]]) -> list[Any]:
    """Run the job of each file, and say now and then how far they are. Returns their results."""
    sizes = {path: path.stat().st_size if path.exists() else 0 for path in jobs}
    # The longest first, so that no processor is alone with one in the end.
    order = sorted(jobs, key=sizes.__getitem__, reverse=True)
    running = {pool.submit(jobs[path]): sizes[path] for path in order}
    reported, done_bytes = time.monotonic(), 0
    try:
        for count, future in enumerate(as_completed(running), 1):
            future.result()
            done_bytes += running[future]
            if time.monotonic() - reported >= _REPORT_EVERY_S:
                reported = time.monotonic()
                percent = 100 * done_bytes // max(1, sum(sizes.values()))
                _say(f"{step}: {percent} %, {count} of {len(jobs)} modules")
    finally:
        pool.shutdown(cancel_futures=True)
    return [future.result() for future in running]


@cache
def _lock_checkout() -> float:
    """Keep other builds out until this process ends. Returns the time, as new files are dated."""
    import fcntl

    _LOCK.parent.mkdir(exist_ok=True)
    lock = os.open(_LOCK, os.O_WRONLY | os.O_CREAT, 0o666)
    # Cython's workers can outlive a killed build. They would inherit a lock of flock().
    try:
        fcntl.lockf(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        _say("waiting for another build, such as that of `make serve`")
        fcntl.lockf(lock, fcntl.LOCK_EX)
    os.utime(lock)
    return _LOCK.stat().st_mtime


def _extensions() -> list[Extension]:
    must_compile = _switch("MARRAM_REQUIRE_COMPILED")
    # The C of marram.foundation.native includes headers that only Linux has.
    if _switch("MARRAM_PURE") or not (must_compile or sys.platform.startswith("linux")):
        return []
    return [Extension("marram._library", ["src/marram/_library.c"], optional=not must_compile)]


def _init_function(module: str) -> str:
    """What PyInit_NAME is called in the library, where the last part of a name is not unique."""
    return "init_" + module.replace(".", "__")


class _Impossible(Exception):
    """Nothing can be compiled here, and why."""


def _make_c(flags: list[str]) -> None:
    """Have Cython bring the C below _C_FILES up to date. Raises _Impossible."""
    try:
        from Cython import __version__ as version
        from Cython.Build import cythonize
    except ImportError:
        raise _Impossible("Cython is missing") from None
    made_by = repr((version, _DIRECTIVES, flags, _MACROS))
    if _MADE_BY.exists() and _MADE_BY.read_text() != made_by:
        shutil.rmtree(_C_FILES)
    _C_FILES.mkdir(parents=True, exist_ok=True)
    last_began_s = _MADE_BY.stat().st_mtime if _MADE_BY.exists() else math.inf
    for path in _C_FILES.rglob("*.c"):
        # Cython would take a file for current that a killed build has cut short.
        if not path.read_bytes().endswith(_END_OF_C):
            path.unlink()
        # A source that was edited while Cython translated it must count as newer than its C.
        elif path.stat().st_mtime > last_began_s:
            os.utime(path, (last_began_s, last_began_s))
    _MADE_BY.write_text(made_by)
    translate = partial(
        cythonize,
        build_dir=str(_C_FILES),
        shared_utility_qualified_name=_constant("SHARED"),
        compiler_directives=_DIRECTIVES,
        quiet=True,
    )
    jobs = {
        source: partial(translate, [Extension(name, [str(source)])])
        for name, source in _sources().items()
    }
    # With the usual threshold, Cython spends a quarter of its time in the garbage collector.
    pool = ProcessPoolExecutor(_PROCESSORS, initializer=gc.set_threshold, initargs=(100_000,))
    _run_all("translating to C", pool, jobs)


class _Build(build_ext):
    """build_ext, on all processors; it looks for a working compiler before Cython runs."""

    def build_extensions(self) -> None:
        try:
            self._flags = self._working_flags()
            self._began_s = _lock_checkout()
            self._c_files = self._prepare()
        except _Impossible as error:
            if _switch("MARRAM_REQUIRE_COMPILED"):
                raise SystemExit(f"marram: MARRAM_REQUIRE_COMPILED is set, but {error}") from None
            _say(f"{error}; going on in plain Python, which is slower")
            self.extensions = []
        super().build_extensions()

    def build_extension(self, library: Extension) -> None:
        """Compile the modules that have changed, and link all of them into the library."""
        # A killed build may have left half a library, which would look current.
        linked = Path(self.get_ext_fullpath(library.name))
        linked.unlink(missing_ok=True)
        jobs = {source: partial(self._compile, module) for module, source in self._c_files.items()}
        library.extra_objects = sorted(
            _run_all("compiling the C", ThreadPoolExecutor(_PROCESSORS), jobs)
        )
        each = " ".join(f'DO("{module}", {_init_function(module)})' for module in self._c_files)
        library.define_macros = [("EACH_MODULE(DO)", each)]
        super().build_extension(library)
        # A source that was edited during the build must count as newer than the library.
        os.utime(linked, (self._began_s, self._began_s))

    def copy_file(self, infile: str, outfile: str, **_: object) -> None:
        """Put the library beside the sources in one step, so that no process imports half of it."""
        os.replace(shutil.copy2(infile, f"{outfile}.new.so"), outfile)

    def _compile(self, module: str) -> str:
        """Bring a module's object file up to date, and return its path."""
        source = self._c_files[module]
        (made,) = self.compiler.object_filenames([str(source)], output_dir=self.build_temp)
        if self.force or not Path(made).exists() or os.path.getmtime(made) < source.stat().st_mtime:
            macros = [*_MACROS, (f"PyInit_{module.rpartition('.')[2]}", _init_function(module))]
            # The file gets its name only when it is whole, because the build may be killed.
            flags = [*self._flags, _NO_FUSED_MULTIPLY_ADD]
            (new,) = self.compiler.compile(
                [str(source)], f"{self.build_temp}/new", macros=macros, extra_postargs=flags
            )
            Path(made).parent.mkdir(parents=True, exist_ok=True)
            os.replace(new, made)
        return str(made)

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
                    return [*flags, "-O0"] if "-O0" in command else flags  # CFLAGS of a debug build
        errors = [line for line in done.stderr.splitlines() if "error" in line]
        raise _Impossible(f"{command[0]} fails: {(errors or [done.stderr])[0].strip()}")

    def _prepare(self) -> dict[str, Path]:
        """Return the C of each module. Raises _Impossible."""
        shipped = _MADE_FROM.exists() and _MADE_FROM.read_text() == _digest()
        if not Path(self.build_temp).exists():  # otherwise only what has changed is compiled
            _announce(_COMPILER_S + (0 if shipped else _CYTHON_S))
        if not shipped:
            _make_c(self._flags)
        folder = _SHIPPED_C if shipped else _C_FILES
        return {module: folder / source.with_suffix(".c") for module, source in _sources().items()}


def _announce(processor_s: int) -> None:
    minutes = math.ceil(processor_s / _PROCESSORS / 60)
    _say(
        f"compiling {len(_sources())} modules, which takes about {minutes} min on "
        f"{_PROCESSORS} processors of 2 GHz. "
        "With MARRAM_PURE=1 marram installs in seconds, and runs interpreted."
    )


class _Sdist(sdist):
    """sdist, with the C. It is the same for every Python and every processor."""

    def make_release_tree(self, base_dir: str, files: list[str]) -> None:
        super().make_release_tree(base_dir, files)
        if _switch("MARRAM_PURE"):
            return
        _lock_checkout()
        try:
            _make_c(_GCC_FLAGS)
        except _Impossible as error:
            raise SystemExit(f"marram: the sdist needs its C, but {error}") from None
        for source in _sources().values():
            shipped = base_dir / _SHIPPED_C / source.with_suffix(".c")
            shipped.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(_C_FILES / source.with_suffix(".c"), shipped)
        (base_dir / _MADE_FROM).write_text(_digest())


if __name__ == "__main__":
    setup(ext_modules=_extensions(), cmdclass={"build_ext": _Build, "sdist": _Sdist})

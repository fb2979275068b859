"""`make serve` compiles beside its server, and a build that is killed or doubled does no harm.

The checkout has the real Makefile, setup.py and Cython, but only one small module. The compiler is
the real one behind a script, which can stall after it has written half of a file.
"""

import os
import shutil
import signal
import subprocess
import sys
import sysconfig
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

from marram import compiled
from tests.machine import is_alive, linux_only

ROOT = Path(__file__).parents[2]

pytestmark = [
    pytest.mark.slow,
    linux_only("only there marram is compiled"),
    pytest.mark.skipif(not shutil.which("gcc"), reason="gcc is not installed"),
]

FILES = {
    "src/marram/__init__.py": "",
    "src/marram/a.py": "",
    "src/marram/_library.c": "",
    "src/marram/compiled.py": """\
import ctypes, glob, os
MODULES: tuple = ("marram.a",)
SHARED: str = "marram._cython"
(library,) = glob.glob("src/marram/_library.cpython*-gnu.so")
ctypes.CDLL(library).init_marram__a
assert not os.environ.get("MARRAM_PURE")
""",
    "pyproject.toml": '[project]\nname = "marram"\nversion = "0"',
    "tests/constraints.txt": "",
    ".venv/.made": "",
    ".venv/.compiles": "",
    ".venv/.has-server,scripts,cli": "",
    ".venv/bin/python": f'#!/bin/sh\nPYTHONPATH=src exec "{sys.executable}" "$@"',
    ".venv/bin/marram": '#!/bin/sh\necho "serving $$ pure=$MARRAM_PURE" >&2; exec sleep 600',
    "cc": """\
#!/bin/sh
echo "$*" >> calls
case "$*" in *"${STALLS_AT:-no file}"*)
    while [ "$1" != -o ]; do shift; done
    echo half > "$2"; echo $$ > pid; mv pid stalled; exec sleep 600
esac
exec gcc "$@"
""",
}


class Checkout:
    def __init__(self, root, stack):
        self.root, self._stack = root, stack
        for name, text in FILES.items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_text(text)
            (root / name).chmod(0o755)
        for name in ("Makefile", "tests/system/targets.mk", "setup.py", "tools/serve.py"):
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, root / name)
        # In a session of the lowest priority, the compiler would stand still while other tests run.
        serve = root / "tools/serve.py"
        serve.write_text(serve.read_text().replace("/proc/self/autogroup", "autogroup"))

    def make(self, target, **variables):
        dropped = (*compiled.VARIABLES, "MAKEFLAGS", "MAKELEVEL", "PREPARED", "ARGS")
        environ = {name: text for name, text in os.environ.items() if name not in dropped}
        environ |= {"CC": f"{self.root}/cc", "CFLAGS": "-O0"} | variables
        make = subprocess.Popen(
            ["make", "--silent", target],
            cwd=self.root,
            env=environ,
            stderr=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        self._stack.enter_context(make)
        self._stack.callback(lambda: make.poll() is None and os.killpg(make.pid, signal.SIGKILL))
        return make

    def stalled_compiler(self):
        while not (self.root / "stalled").exists():
            time.sleep(0.02)
        pid = int((self.root / "stalled").read_text())
        (self.root / "stalled").unlink()
        return pid

    def compilations_of(self, name):
        return (self.root / "calls").read_text().count(f"/{name} ")

    def is_compiled(self):
        return self.make("serve").stderr.readline().endswith("pure=\n")


@pytest.fixture
def checkout(tmp_path):
    with ExitStack() as stack:
        yield Checkout(tmp_path, stack)


def line_with(text, make):
    return next(line for line in make.stderr if text in line)


def server_of(make):
    return int(line_with("pure=1", make).split()[1])


def test_the_compiler_ends_with_the_server_and_the_next_one_continues(checkout):
    make = checkout.make("serve", STALLS_AT="/a.c ")
    server = server_of(make)
    assert "compiling in the background" in make.stderr.readline()
    compiler = checkout.stalled_compiler()
    assert os.getpriority(os.PRIO_PROCESS, compiler) == 19
    assert (checkout.root / "autogroup").read_text() == "19"
    assert os.getpriority(os.PRIO_PROCESS, server) == os.nice(0)
    os.kill(server, signal.SIGKILL)
    while is_alive(compiler):
        time.sleep(0.02)

    # A second build waits for the first. It takes over when that one is killed while it links.
    first = checkout.make("build", STALLS_AT="-shared")
    checkout.stalled_compiler()
    second = checkout.make("build")
    assert "waiting for another build" in second.stderr.readline()
    os.killpg(first.pid, signal.SIGKILL)
    assert second.wait() == 0
    assert checkout.compilations_of("a.c") == 2
    assert checkout.is_compiled()

    # This is what a build leaves that is killed while Cython writes.
    os.truncate(checkout.root / "build/cython/src/marram/a.c", 1000)
    assert checkout.make("build", MARRAM_REQUIRE_COMPILED="1").wait() == 0
    assert checkout.is_compiled()


def test_a_failed_compilation_is_reported_and_the_server_goes_on(checkout):
    (checkout.root / "src/marram/a.py").write_text("def (")
    make = checkout.make("serve")
    server = server_of(make)
    assert "build/compiler.log says why" in line_with("has failed", make)
    assert "a.py" in (checkout.root / "build/compiler.log").read_text()
    assert is_alive(server)


@pytest.mark.parametrize("variables", [{"CC": "/none/gcc"}, {"MARRAM_PURE": "1"}])
def test_without_a_compiler_or_with_marram_pure_it_only_serves(checkout, variables):
    make = checkout.make("serve", **variables)
    assert "running interpreted" in make.stderr.readline()
    os.kill(server_of(make), signal.SIGTERM)
    assert "compiling" not in make.stderr.read()
    assert not (checkout.root / "build").exists()


def test_a_finished_compilation_asks_for_a_restart_and_is_dated_at_its_start(checkout):
    make = checkout.make("serve")
    server = server_of(make)
    assert "restart `make serve`" in line_with("compiled;", make)
    assert is_alive(server)
    library = checkout.root / f"src/marram/_library{sysconfig.get_config_var('EXT_SUFFIX')}"
    c_file = checkout.root / "build/cython/src/marram/a.c"
    assert library.stat().st_mtime < c_file.stat().st_mtime
    assert checkout.is_compiled()

    # Date an edit between Cython's reading of the source and its writing of the C.
    edited_ns = c_file.stat().st_mtime_ns - 1_000_000
    os.utime(checkout.root / "src/marram/a.py", ns=(edited_ns, edited_ns))
    assert checkout.make("build").wait() == 0
    assert checkout.compilations_of("a.c") == 2


def test_the_workers_of_a_killed_build_do_not_keep_the_next_one_waiting(checkout):
    source = checkout.root / "src/marram/a.py"
    source.unlink()
    os.mkfifo(source)
    first = checkout.make("build")
    try:
        # Opening waits for a worker of Cython. make passes the signal on to setup.py alone.
        with source.open("w"):
            first.terminate()
            first.wait()
            source.unlink()
            source.touch()
            second = checkout.make("build")
            assert not any("waiting for another build" in line for line in second.stderr)
            assert second.wait() == 0
    finally:
        os.killpg(first.pid, signal.SIGKILL)


def test_the_path_of_a_checkout_may_have_spaces(tmp_path):
    with ExitStack() as stack:
        checkout = Checkout(tmp_path / "my projects", stack)
        (checkout.root / ".venv/.compiles").unlink()
        assert checkout.make(".venv/.compiles", PYTHON="echo").wait() == 0

"""marram as a process: the entry point, what it loads, how it ends."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

import marram
from tests.cli.running import DEADLINE_S, process
from tests.machine import counts_imports

HIDE = "import sys; sys.modules[{!r}] = None; sys.argv = ['marram'] + {!r}; "
SOURCE = Path(marram.__file__).parents[1]
RUN = "from marram.cli.main import main; main()"
ANY_PORTS = [word for name in ("resp", "http", "frame", "grpc") for word in (f"--{name}-port", "0")]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("module", "arguments", "extra"),
    [
        ("click", ["stats"], "cli"),
        ("click", ["get", "k"], "cli"),
        ("prompt_toolkit", ["shell"], "cli"),
        ("starlette", ["serve", *ANY_PORTS], "server"),
    ],
)
def test_without_an_extra_one_line_says_which(tmp_path, module, arguments, extra):
    code = HIDE.format(module, arguments) + RUN
    if module == "prompt_toolkit":
        code = (
            HIDE.format(module, arguments)
            + "sys.stdin.isatty = sys.stdout.isatty = lambda: True; "
            + RUN
        )
    done = subprocess.run(
        [sys.executable, "-c", code],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
        stdin=subprocess.DEVNULL,
    )
    assert done.returncode == 1
    assert done.stderr.count("\n") == 1, done.stderr
    assert f"marram[{extra}]" in done.stderr
    assert "pip install" in done.stderr


def test_the_version_needs_no_package():
    done = subprocess.run(
        [sys.executable, "-S", "-m", "marram", "--version"],
        capture_output=True,
        text=True,
        env={**os.environ, "PYTHONPATH": str(SOURCE)},
        check=True,
    )
    assert done.stdout == f"{marram.__version__}\n"


@pytest.mark.slow
def test_serve_needs_no_package(tmp_path):
    with subprocess.Popen(
        # -S: nothing that was installed
        [
            sys.executable,
            "-S",
            "-m",
            "marram",
            "serve",
            "--dir",
            str(tmp_path / "d"),
            "--resp-port",
            "0",
            "--frame-port",
            "0",
        ],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env={**os.environ, "PYTHONPATH": str(SOURCE), "MARRAM_LOG_LEVEL": "warning"},
    ) as running:
        assert running.stdout is not None
        ready = dict(word.split("=", 1) for word in running.stdout.readline().split()[2:])
        assert {"resp", "frame"} <= set(ready)
        assert "http" not in ready
        assert process("put", "--connect", ready["resp"], "k", "v").code == 0
        running.send_signal(signal.SIGTERM)
        _, errors = running.communicate(timeout=DEADLINE_S)
        assert running.returncode == 0
        assert errors.count("\n") == 1, errors
        assert "HTTP is off" in errors
        assert "marram[server]" in errors


@counts_imports
def test_get_loads_neither_an_event_loop_nor_a_server(tmp_path):
    with marram.open(tmp_path / "d") as db:
        db.put(b"k", b"v")
    code = (
        f"import sys; sys.argv = ['marram', 'get', '--dir', {str(tmp_path / 'd')!r}, 'k']\n"
        "from marram.cli.main import main\n"
        "try:\n    main()\nexcept SystemExit:\n    pass\n"
        "print('\\n'.join(sys.modules), file=sys.stderr)\n"
    )
    done = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, timeout=DEADLINE_S, check=True
    )
    assert done.stdout == "v"
    loaded = {name.split(".")[0] for name in done.stderr.split()}
    assert not loaded & {
        "asyncio",
        "socket",
        "ssl",
        "http",
        "rich",
        "prompt_toolkit",
        "starlette",
        "uvicorn",
        "uvloop",
    }
    assert not {name for name in done.stderr.split() if name.startswith("marram.server")}


@pytest.mark.slow
def test_the_exit_codes_reach_the_shell(tmp_path):
    place = ("--dir", tmp_path / "d")
    assert process("put", *place, "k", "v").code == 0
    done = process("get", *place, "k")
    assert (done.code, done.out, done.err) == (0, b"v", b"")
    done = process("get", *place, "nope")
    assert (done.code, done.out, done.err) == (1, b"", b"key not found\n")
    assert process("get").code == 2
    done = process("shell", *place, stdin=b"PUT a 1\nGET a\n")
    assert (done.code, done.out, done.err) == (0, b"OK\n1\n", b"")


@pytest.mark.slow
def test_what_the_locale_cannot_write_is_escaped(tmp_path):
    process("put", "--dir", tmp_path / "d", "ü", "☃\x9b")
    ascii_only = {"PYTHONIOENCODING": "ascii", "PYTHONUTF8": "0"}
    done = process("scan", "--dir", tmp_path / "d", **ascii_only)
    assert (done.code, done.out, done.err) == (0, b'\\xfc\t"\\u2603\\xc2\\x9b"\n', b"")
    done = process("scan", "--dir", tmp_path / "d", "--json", **ascii_only)
    assert done.out == '{"key": "ü", "value": "☃\\u009b"}\n'.encode()
    latin = {"PYTHONIOENCODING": "latin-1", "PYTHONUTF8": "0"}
    done = process("shell", "--dir", tmp_path / "d", "-c", "GET ü", **latin)
    assert (done.code, done.out, done.err) == (0, b'"\\u2603\\xc2\\x9b"\n', b"")


@pytest.mark.slow
@pytest.mark.parametrize("unbuffered", ["", "1"])
def test_a_full_output_is_reported_once(tmp_path, unbuffered):
    for words in (["--version"], ["serve", "--help"], ["put", "--dir", str(tmp_path), "k", "v"]):
        with open("/dev/full", "wb") as full:
            done = subprocess.run(
                [sys.executable, "-m", "marram.cli.main", *words],
                stdout=full,
                stderr=subprocess.PIPE,
                timeout=DEADLINE_S,
                check=False,
                env={**os.environ, "PYTHONUNBUFFERED": unbuffered},
            )
        assert (done.returncode, done.stderr) == (1, b"Error: No space left on device\n")


@pytest.mark.slow
@pytest.mark.parametrize("words", ["get k", "scan", "scan --json", "scan --json --keys"])
def test_an_unbuffered_output_that_takes_only_a_part_is_an_error(tmp_path, words):
    with marram.open(tmp_path / "d") as db:
        db.put(b"k", b"v" * 100)
    limit = 1 << 20
    program = f"import resource as r; r.setrlimit(r.RLIMIT_FSIZE, ({limit}, {limit})); {RUN}"
    with (tmp_path / "out").open("wb") as out:
        out.seek(limit - 5)
        done = subprocess.run(
            [sys.executable, "-u", "-c", program, *words.split(), "--dir", str(tmp_path / "d")],
            stdout=out,
            stderr=subprocess.PIPE,
            timeout=DEADLINE_S,
            check=False,
        )
    assert (done.returncode, done.stderr) == (1, b"Error: File too large\n")


def test_a_reader_that_stops_reading_is_no_error_message(tmp_path):
    with marram.open(tmp_path / "d") as db:
        db.put_many({b"%06d" % number: b"v" * 100 for number in range(20_000)})
    with subprocess.Popen(
        [sys.executable, "-m", "marram.cli.main", "scan", "--dir", str(tmp_path / "d")],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    ) as running:
        assert running.stdout is not None
        assert running.stderr is not None
        assert running.stdout.readline().startswith(b"000000\t")
        running.stdout.close()
        assert running.stderr.read() == b""
        assert running.wait(DEADLINE_S) == 1


@pytest.mark.slow
@pytest.mark.parametrize("closed", ["<&-", ">&-", "<&- >&- 2>&-"])
def test_the_shell_works_with_a_closed_standard_stream(tmp_path, closed):
    line = f'exec "$0" -m marram shell --dir d {closed}'
    done = subprocess.run(
        ["sh", "-c", line, sys.executable],
        cwd=tmp_path,
        input=b"SET k v\nGET k\n",
        env={**os.environ, "PYTHONPATH": str(SOURCE)},
        capture_output=True,
        timeout=DEADLINE_S,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, b"")


@pytest.mark.slow
def test_an_interrupt_ends_a_piped_shell_quietly(tmp_path):
    with subprocess.Popen(
        [sys.executable, "-m", "marram.cli.main", "shell", "--dir", str(tmp_path / "d")],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    ) as running:
        assert running.stdin is not None
        assert running.stdout is not None
        assert running.stderr is not None
        running.stdin.write(b"PUT test recovery_works\n")
        running.stdin.flush()
        assert running.stdout.readline() == b"OK\n"
        running.send_signal(signal.SIGINT)
        assert running.wait(DEADLINE_S) == 130
        assert running.stderr.read().strip() == b""
    done = process("get", "--dir", tmp_path / "d", "test")
    assert done.out == b"recovery_works"


@pytest.mark.slow
def test_what_was_put_survives_sigkill(tmp_path):
    with subprocess.Popen(
        [sys.executable, "-m", "marram.cli.main", "shell", "--dir", str(tmp_path / "d")],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    ) as running:
        assert running.stdin is not None
        assert running.stdout is not None
        running.stdin.write(b"PUT foo bar\n")
        running.stdin.flush()
        assert running.stdout.readline() == b"OK\n"
        running.kill()
    assert process("get", "--dir", tmp_path / "d", "foo").out == b"bar"


@pytest.mark.slow
def test_serve_prints_its_address_and_stops_on_a_signal(tmp_path):
    with subprocess.Popen(
        [
            sys.executable,
            "-m",
            "marram.cli.main",
            "serve",
            "--dir",
            str(tmp_path / "d"),
            "--resp-port",
            "0",
            "--http-port",
            "off",
            "--frame-port",
            "off",
            "--grpc-port",
            "off",
        ],
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        text=True,
        env={**os.environ, "MARRAM_LOG_LEVEL": "error"},
    ) as running:
        assert running.stdout is not None
        ready = running.stdout.readline().split()
        assert ready[:2] == ["marram", "ready"]
        address = dict(word.split("=", 1) for word in ready[2:])["resp"]
        assert process("put", "--connect", address, "k", "v").code == 0
        done = process(
            "bench",
            "--connect",
            address,
            "--requests",
            "500",
            "--clients",
            "5",
            "--pipeline",
            "4",
            "--keys",
            "50",
            "--json",
        )
        assert done.code == 0, done
        figures = json.loads(done.out)
        assert (figures["requests"], figures["errors"]) == (500, 0)
        running.send_signal(signal.SIGTERM)
        assert running.wait(DEADLINE_S) == 0


@pytest.mark.slow
def test_help_and_version_need_no_extra():
    def bare(*words: str) -> tuple[int, str]:
        done = subprocess.run(
            [sys.executable, "-S", "-m", "marram", *words],  # -S: without installed packages
            capture_output=True,
            text=True,
            timeout=DEADLINE_S,
            check=False,
            env={**os.environ, "PYTHONPATH": os.path.dirname(marram.__path__[0])},
        )
        return done.returncode, done.stdout + done.stderr

    code, text = bare("--help")
    assert (code, bare()) == (0, (2, text))
    assert all(part in text for part in ("\n  serve  ", "\n  load *  ", '"marram[cli]"'))
    assert bare("version") == (0, process("version").text)
    assert bare("version", "--help")[0] == 0
    assert bare("lod") == (2, process("lod").err.decode())
    code, text = bare("load")
    assert (code, 'needs the extra "cli"' in text) == (1, True)

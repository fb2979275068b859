"""The entry point `marram`.

`serve`, `run`, `version` and the help are handled here, so they work without any extra. If another
command needs an extra that is not installed, or the system is unsupported, the user gets a one-line
error.

Threading: the main thread.
"""

from __future__ import annotations

import io
import os
import sys

from marram.errors import UnsupportedSystem
from marram.version import __version__

# The extra that installs each package, by the name that its import fails with.
_EXTRAS = {
    "click": "cli",
    "prompt_toolkit": "cli",
    "rich": "cli",
    "starlette": "server",
    "uvicorn": "server",
    "prometheus_client": "server",
    "matplotlib": "bench",
    "uvloop": "bench",
}


def main() -> None:
    """Run the command line and exit."""
    _open_closed_streams()
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            # Don't fail on a key that the locale's encoding can't represent.
            stream.reconfigure(errors="backslashreplace")
    arguments = sys.argv[1:]
    try:
        if arguments[:1] == ["serve"]:
            from marram.cli.serve import serve

            code = serve(arguments[1:])
        elif arguments[:1] == ["run"]:
            from marram.cli.run import run_program

            code = run_program(arguments[1:])
        elif arguments == ["--version"]:
            print(__version__)
            code = 0
        else:
            code = _run(arguments)
    except ModuleNotFoundError as error:
        code = _missing(error)
    except KeyboardInterrupt:
        code = 130
    except UnsupportedSystem as error:
        print(f"Error: {error}", file=sys.stderr)
        code = 1
    except OSError as error:  # from printing here; the commands report their own errors
        code = _unwritten(error)
    sys.exit(_end_output(code))


def _run(arguments: list[str]) -> int:
    """Handle the help, `version` and unknown commands without click; pass it all the others."""
    from marram.cli import commands

    if arguments in ([], ["-h"], ["--help"]):
        print(commands.overview())
        return 0 if arguments else 2
    if arguments in (["version"], ["version", "--json"]):
        print(commands.version_line(as_json="--json" in arguments))
        return 0
    if arguments in (["version", "-h"], ["version", "--help"]):
        print(commands.VERSION_HELP)
        return 0
    if arguments[0] in (*commands.COMMANDS, "-h", "--help", "--version", "--"):
        from marram.cli.app import run

        return run(arguments)
    if arguments[0].startswith("-"):
        problem = commands.misplaced_flag(arguments)
    else:
        problem = commands.no_such_command(arguments[0])
    print(f"Error: {problem} (see 'marram --help')", file=sys.stderr)
    return 2


def _open_closed_streams() -> None:
    """Open /dev/null in place of stdin, stdout and stderr if they are closed.

    Otherwise the store's files would get descriptors 0 to 2, and uvloop aborts a process that
    closes one of those.
    """
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        # open() takes the lowest free descriptor, which is that of the closed stream.
        if getattr(sys, name) is None:
            setattr(sys, name, open(os.devnull, mode))  # noqa: SIM115 - for good


def _end_output(code: int) -> int:
    """Flush stdout and return the exit code: `code`, or 1 if it was 0 and the flush failed."""
    try:
        sys.stdout.flush()
    except OSError as error:
        # Redirect stdout to /dev/null, so that Python's flush at exit does not fail again.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())  # noqa: TID251 - no file
        return code or _unwritten(error)
    return code


def _unwritten(error: OSError) -> int:
    """Report that the output could not be written, unless its reader closed the pipe; return 1."""
    if not isinstance(error, BrokenPipeError):
        print(f"Error: {error.strerror or error}", file=sys.stderr)
    return 1


def _missing(error: ModuleNotFoundError) -> int:
    """Print which extra to install. Re-raises the error if no extra has that package."""
    package = (error.name or "").partition(".")[0]
    if package not in _EXTRAS:
        raise error
    from marram.foundation.env.installation import install_command

    extra = _EXTRAS[package]
    problem = f'this command needs the extra "{extra}", because {package} is not installed'
    print(f"Error: {problem}: {install_command(extra)}", file=sys.stderr)
    return 1


if __name__ == "__main__":
    main()

"""`marram run DIR -- PROGRAM`: runs a program with a directory as its Redis.

This process becomes the program (exec), so signals, the terminal and the exit code are the
program's own. Like `serve`, it uses argparse, so that it works without the extra "cli".

Not here: what keeps the directory's owner running (shared/keepalive.py).
Threading: the main thread.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import sys
from argparse import SUPPRESS, ArgumentParser, RawDescriptionHelpFormatter
from collections.abc import Mapping, Sequence
from typing import Final

from marram.errors import Error, InvalidArgument
from marram.foundation.env import posix_env
from marram.foundation.env.current import system
from marram.shared.keepalive import keep_for
from marram.shared.redis import Form, check_db, prepare, url_of

_VARIABLES: Final[dict[str, Form]] = {
    "REDIS_URL": "redis",
    "RQ_REDIS_URL": "redis",
    "DOCKET_URL": "redis",
    "CELERY_BROKER_URL": "celery",
    "CELERY_RESULT_BACKEND": "celery",
    "RATELIMIT_STORAGE_URL": "limits",
}
_REDIS_URL: Final = re.compile(r"(redis|valkey|unix|sentinel)[\w+]*://")

_ABOUT: Final = """Usage: marram run [OPTIONS] DIR -- PROGRAM [ARGUMENT ...]

Run a program with a directory as its Redis.

The program gets the directory's URL in these variables. One that is set, but not to a Redis URL,
keeps its value; only REDIS_URL is always replaced.

""" + "".join(f"  {name}\n" for name in _VARIABLES)

_EXIT_FAILED: Final = 1
_EXIT_USAGE: Final = 2
_EXIT_INTERRUPTED: Final = 130
_EXIT_NOT_FOUND: Final = 127  # as in a shell


def run_program(arguments: Sequence[str]) -> int:
    """Replace this process with the program. Returns an exit code only if that fails."""
    at = [*arguments, "--"].index("--")
    try:
        flags, unknown = _parser().parse_known_args(arguments[:at])
    except SystemExit as end:  # argparse has printed the help or an error
        return _EXIT_USAGE if end.code else 0
    command = list(arguments[at + 1 :])
    if not command:
        return _refuse(
            "name the program after --, as in: marram run data -- rq worker", _EXIT_USAGE
        )
    if unknown:
        return _refuse(f"no such option: {unknown[0]} (see 'marram run --help')", _EXIT_USAGE)
    system.require("`marram run`", "run `marram serve`, and give the program its URL")
    program = shutil.which(command[0])
    if program is None:
        return _refuse(f"{command[0]}: no such program", _EXIT_NOT_FOUND)
    try:
        check_db(flags.db)
        store = {"durability": flags.durability, "engine": flags.engine}
        path, options, linger_s = prepare(flags.directory, store)
        environment = _environment(os.environ, path, flags.db)
        keep_for(posix_env().pid(), path, options, linger_s)
        # Python ignores these signals, and the program would inherit that through exec.
        for number in (signal.SIGPIPE, signal.SIGXFSZ):
            signal.signal(number, signal.SIG_DFL)
        os.execve(program, command, environment)
    except InvalidArgument as error:
        return _refuse(str(error), _EXIT_USAGE)
    except (Error, OSError) as error:
        return _refuse(str(error), _EXIT_FAILED)
    except KeyboardInterrupt:
        return _EXIT_INTERRUPTED


def _environment(given: Mapping[str, str], path: str, db: int) -> dict[str, str]:
    urls = {
        name: url_of(path, form, db)
        for name, form in _VARIABLES.items()
        if name == "REDIS_URL" or name not in given or _REDIS_URL.match(given[name])
    }
    return {**given, **urls}


def _parser() -> ArgumentParser:
    parser = ArgumentParser(
        prog="marram run",
        usage=SUPPRESS,
        description=_ABOUT,
        allow_abbrev=False,
        formatter_class=RawDescriptionHelpFormatter,
    )
    parser.add_argument("directory", metavar="DIR", help="the store; created if it is missing")
    parser.add_argument("--db", type=int, default=0, help="the number of the database (0)")
    parser.add_argument("--durability", help="sync (the default), interval or none")
    parser.add_argument("--engine", help="the engine of a new store: memory (the default) or lsm")
    return parser


def _refuse(message: str, code: int) -> int:
    print(f"Error: {message}", file=sys.stderr)
    return code

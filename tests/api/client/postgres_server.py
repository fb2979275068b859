"""A PostgreSQL of our own, on a Unix socket in a temporary directory.

Its programs are those in $POSTGRES_BIN, or on the PATH, or the newest that Debian has installed.
"""

from __future__ import annotations

import itertools
import os
import pwd
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import psycopg

_DEADLINE_S = 60


def programs() -> Path | None:
    """The directory of initdb and postgres; None if they are not installed."""
    debian = sorted(Path("/usr/lib/postgresql").glob("[0-9][0-9]/bin"), reverse=True)
    path = os.environ.get("POSTGRES_BIN") or os.pathsep.join(
        map(str, [*os.get_exec_path(), *debian])
    )
    found = shutil.which("postgres", path=path)
    return None if found is None else Path(found).resolve().parent


class Postgres:
    """A server. The user `marram` needs no password; other users do.

    port: also listen on this port of loopback.
    """

    def __init__(self, directory: Path, *settings: str, port: int | None = None) -> None:
        found = programs()
        if found is None:
            import pytest

            pytest.skip("PostgreSQL is not installed (Debian: apt-get install postgresql)")
        self._programs, self._directory, self._settings = found, directory, settings
        self._address, self._port = ("", 5432) if port is None else ("127.0.0.1", port)
        self._process: subprocess.Popen[bytes] | None = None
        self._how: dict[str, Any] = {"cwd": directory}
        if os.geteuid() == 0:  # PostgreSQL refuses to run as root
            user = pwd.getpwnam("nobody")
            os.chown(directory, user.pw_uid, user.pw_gid)
            self._how |= {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []}
        command = [str(found / "initdb"), "-D", "data", "-U", "marram", "-A", "trust", "--no-sync"]
        command += ["--locale=C", "-E", "UTF8"]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL, **self._how)
        rules = "local all marram trust\nlocal all all scram-sha-256\n"
        rules += "host all marram 127.0.0.1/32 trust\n"
        (directory / "data" / "pg_hba.conf").write_text(rules)

    def url(self, schema: str, login: str = "marram") -> str:
        """The URL of a store."""
        where = f"host={self._directory}&port={self._port}"
        return f"postgresql://{login}@/postgres?{where}&schema={schema}"

    def session(self) -> psycopg.Connection[Any]:
        """A connection for SQL."""
        host = str(self._directory)
        return psycopg.connect(
            host=host, port=self._port, user="marram", dbname="postgres", autocommit=True
        )

    def start(self) -> None:
        """Start it, and wait until it accepts connections."""
        command = [str(self._programs / "postgres"), "-D", "data", "-k", str(self._directory)]
        for setting in (f"listen_addresses={self._address}", f"port={self._port}", *self._settings):
            command += ["-c", setting]
        with (self._directory / "log").open("ab") as log:
            self._process = subprocess.Popen(command, stdout=log, stderr=log, **self._how)
        for _ in range(_DEADLINE_S * 50):
            with suppress(psycopg.OperationalError), self.session():
                return
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(0.02)
                break
        raise RuntimeError(f"PostgreSQL does not start: {(self._directory / 'log').read_text()}")

    def kill(self) -> None:
        """End all its processes at once, without a checkpoint: the next start is crash recovery."""
        process, self._process = self._process, None
        if process is not None:
            process.send_signal(signal.SIGQUIT)
            process.wait(_DEADLINE_S)


@contextmanager
def postgres(*settings: str, port: int | None = None) -> Iterator[Postgres]:
    """A running one."""
    with tempfile.TemporaryDirectory(prefix="pg-") as directory:
        server = Postgres(Path(directory), *settings, port=port)
        try:
            server.start()
            yield server
        finally:
            server.kill()


_shared = ExitStack()
_running: list[Postgres] = []
_schemas = itertools.count()


def shared() -> Postgres:
    """One that runs until end_shared()."""
    if not _running:
        _running.append(_shared.enter_context(postgres("fsync=off", "shared_buffers=32MB")))
    return _running[0]


def new_schema() -> str:
    """The name of a schema that no test has used."""
    return f"test_{next(_schemas)}"


def end_shared() -> None:
    """End it, if it runs."""
    _running.clear()
    _shared.close()

"""A PostgreSQL of our own, on a Unix socket in a temporary directory.

Its programs are those in $POSTGRES_BIN, or on the PATH, or the newest that Debian has installed.
"""

from __future__ import annotations

import itertools
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import psycopg

from marram.errors import Unsupported
from marram.lab.prove.others import create_postgres, postgres_programs
from tests.ports import free_port

_DEADLINE_S = 60


class Postgres:
    """A server. The user `marram` needs no password; other users do.

    port: also listen on this port of loopback. primary: be a standby of that server.
    """

    def __init__(
        self,
        directory: Path,
        *settings: str,
        port: int | None = None,
        primary: Postgres | None = None,
    ) -> None:
        try:
            self._programs = postgres_programs()
        except Unsupported as error:
            import pytest

            pytest.skip(str(error))
        self._directory, self._settings = directory, settings
        self._address, self._port = ("", 5432) if port is None else ("127.0.0.1", port)
        self._process: subprocess.Popen[bytes] | None = None
        if primary is not None:
            self._how: dict[str, Any] = {**primary._how, "cwd": directory}
            os.chown(directory, self._how.get("user", -1), -1)
            source = ["-h", str(primary._directory), "-p", str(primary._port), "-U", "marram"]
            copying = [
                f"{self._programs}/pg_basebackup",
                "-NR",
                "-c",
                "fast",
                "-D",
                "data",
                *source,
            ]
            subprocess.run(copying, check=True, **self._how)
            return
        self._how = {"cwd": directory, **create_postgres(directory)}
        rules = "local all,replication marram trust\nlocal all all scram-sha-256\n"
        rules += "host all marram 127.0.0.1/32 trust\n"
        (directory / "data" / "pg_hba.conf").write_text(rules)

    def url(self, schema: str, login: str = "marram") -> str:
        """The URL of a store."""
        where = f"host={self._directory}&port={self._port}"
        return f"postgresql://{login}@/postgres?{where}&schema={schema}"

    def url_with(self, other: Postgres, schema: str) -> str:
        """The URL of a store on whichever of two servers is the primary."""
        where = f"host={self._directory},{other._directory}&port={self._port},{other._port}"
        return f"postgresql://marram@/postgres?{where}&schema={schema}"

    def log(self) -> str:
        """What it has logged so far."""
        return (self._directory / "log").read_text(errors="replace")

    def promote(self) -> None:
        """Make this standby a primary."""
        with self.session() as sql:
            assert sql.execute("SELECT pg_promote()").fetchone() == (True,)

    def demote(self) -> None:
        """Restart this primary as a standby that receives nothing."""
        self.kill()
        (self._directory / "data" / "standby.signal").touch()
        self.start()

    def dump(self, *options: str) -> bytes:
        """Its database as SQL, from pg_dump."""
        return self._client("pg_dump", *options, "postgres")

    def restore(self, dump: bytes, *, stops: bool = True, database: str = "postgres") -> None:
        """Run the SQL of a dump. stops: at the first error, which psql does not do by default."""
        self._client("psql", "-Xq", "-v", f"ON_ERROR_STOP={int(stops)}", database, given=dump)

    def _client(self, program: str, *options: str, given: bytes = b"") -> bytes:
        where = ["-h", str(self._directory), "-p", str(self._port), "-U", "marram"]
        command = [str(self._programs / program), *where, *options]
        return subprocess.run(command, input=given, stdout=subprocess.PIPE, check=True).stdout

    def session(self) -> psycopg.Connection[Any]:
        """A connection for SQL."""
        host = str(self._directory)
        return psycopg.connect(
            host=host, port=self._port, user="marram", dbname="postgres", autocommit=True
        )

    def start(self) -> None:
        """Start it, and wait until it accepts connections."""
        command = [str(self._programs / "postgres"), "-D", "data", "-k", str(self._directory)]
        command += ["-c", "password_encryption=scram-sha-256"]  # the default only from 14 on
        for setting in (f"listen_addresses={self._address}", f"port={self._port}", *self._settings):
            command += ["-c", setting]
        with (self._directory / "log").open("ab") as log:
            self._process = subprocess.Popen(command, stdout=log, stderr=log, **self._how)
        self._wait_until_open(self._process, self.session)

    @contextmanager
    def pooler(self, mode: str, clients: int = 100) -> Iterator[str]:
        """Run PgBouncer in front of it, in this pool mode. Yields its URL."""
        program = shutil.which("pgbouncer", path=f"{os.environ['PATH']}:/usr/sbin")
        if program is None:
            import pytest

            pytest.skip("there is no pgbouncer on this machine")
        port, settings = free_port(), self._directory / "pooler.ini"
        settings.write_text(
            f"[databases]\npostgres = host={self._directory} port={self._port} user=marram\n"
            f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\n"
            f"auth_type = any\npool_mode = {mode}\nmax_client_conn = {clients}\n"
            f"default_pool_size = {2 if mode == 'transaction' else 50}\n"
        )
        url = f"postgresql://marram@127.0.0.1:{port}/postgres"
        with (self._directory / "log").open("ab") as log:
            process = subprocess.Popen([program, settings], stdout=log, stderr=log, **self._how)
        try:
            self._wait_until_open(process, partial(psycopg.connect, url))
            yield url
        finally:
            process.kill()
            process.wait()

    def _wait_until_open(self, process: subprocess.Popen[bytes], connect: Any) -> None:
        for _ in range(_DEADLINE_S * 50):
            with suppress(psycopg.OperationalError), connect():
                return
            with suppress(subprocess.TimeoutExpired):
                process.wait(0.02)
                break
        raise RuntimeError(f"the server does not start: {(self._directory / 'log').read_text()}")

    def kill(self) -> None:
        """End all its processes at once, without a checkpoint: the next start is crash recovery."""
        process, self._process = self._process, None
        if process is not None:
            process.send_signal(signal.SIGQUIT)
            process.wait(_DEADLINE_S)


@contextmanager
def postgres(*settings: str, **how: Any) -> Iterator[Postgres]:
    """A running one."""
    with tempfile.TemporaryDirectory(prefix="pg-") as directory:
        server = Postgres(Path(directory), *settings, **how)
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

"""PostgreSQL, PgBouncer and etcd on test hosts, each on its default port.

Not here: the hosts and their faults (hosts.py).
"""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import psycopg
import pytest

import marram
from marram.lab.prove.others import create_postgres, etcd_command, postgres_programs
from tests.system.network.hosts import Host, Network, within

# A change of the user clears the signal that ends a process with its parent.
_AS_NOBODY = ("setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups", "--pdeathsig=KILL")
_SETTINGS = """listen_addresses = '*'
unix_socket_directories = ''
fsync = off
shared_buffers = 16MB
dynamic_shared_memory_type = mmap
wal_keep_size = 64MB
"""


class Postgres:
    """A primary on a host of its own. Any user may log in without a password."""

    def __init__(self, net: Network, folder: Path) -> None:
        self.net, self._folder = net, folder
        self.primary, self.standby = net.boot(), None
        self.url = _url(self.primary)
        create_postgres(folder)
        data = (folder / "data").rename(folder / self.primary.name)
        (data / "pg_hba.conf").write_text("host all,replication all all trust\n")
        (data / "postgresql.conf").write_text(_SETTINGS)
        self._start(self.primary)

    def session(self, host: Host | None = None) -> psycopg.Connection[Any]:
        """A connection for SQL, which no fault of the network affects."""
        with (host or self.primary).entered():
            return psycopg.connect("postgresql://marram@127.0.0.1/postgres", autocommit=True)

    def sql(self, *statements: str) -> int:
        """Run statements on the primary, and return how many rows the last one has."""
        with self.session() as session:
            return [session.execute(each).rowcount for each in statements][-1]

    def configure(self, setting: str) -> None:
        self.sql(f"ALTER SYSTEM SET {setting}", "SELECT pg_reload_conf()")

    def add_standby(self, host: Host | None = None) -> None:
        """Copy the primary to a synchronous standby. `url` then names both, the primary first."""
        self.standby = host = host or self.net.boot()
        shutil.rmtree(self._folder / host.name, ignore_errors=True)
        copying = "-NR", "-c", "fast", "-D", host.name, "-d", _url(self.primary)
        assert not self._spawn(host, f"{postgres_programs()}/pg_basebackup", *copying).wait()
        self._start(host)
        self.configure("synchronous_standby_names = '*'")
        within(60, lambda: self.sql("SELECT FROM pg_stat_replication WHERE sync_state = 'sync'"))
        self.url = _url(self.primary, host)

    def fail_over(self) -> Host:
        """The primary's host vanishes, and the standby is promoted. Returns the former."""
        lost, self.primary, self.standby = self.primary, self.standby, None
        self.net.power_off(lost)
        self.sql("SELECT pg_promote()")
        return lost

    def pooler(self) -> str:
        """Start PgBouncer beside the primary, in transaction mode, and return its URL."""
        (self._folder / "pooler.ini").write_text(
            "[databases]\npostgres = host=127.0.0.1 user=marram\n[pgbouncer]\nlisten_addr = *\n"
            "unix_socket_dir =\nauth_type = any\npool_mode = transaction\n"
        )
        self._spawn(self.primary, _installed("pgbouncer"), "pooler.ini")
        url = f"postgresql://marram@{self.primary.address}:6432/postgres"
        within(60, lambda: _opens(lambda: psycopg.connect(url)), "PgBouncer")
        return url

    def _start(self, host: Host) -> None:
        self._spawn(host, f"{postgres_programs()}/postgres", "-D", host.name)
        within(60, lambda: _opens(lambda: self.session(host)), "PostgreSQL")

    def _spawn(self, host: Host, *command: str) -> subprocess.Popen[bytes]:
        """With its own System V memory, which would outlast a killed server."""
        with (self.net.folder / f"{host}.log").open("a") as log:
            words = "unshare", "--ipc", *_AS_NOBODY, *command
            return host.spawn(*words, cwd=self._folder, stderr=log)


@pytest.fixture
def postgres(net: Network) -> Iterator[Postgres]:
    try:
        postgres_programs()
    except marram.Unsupported as error:
        pytest.skip(str(error))
    # In memory, private to this process, and not below a folder that only root may enter.
    with tempfile.TemporaryDirectory(dir="/run/netns", ignore_cleanup_errors=True) as folder:
        yield Postgres(net, Path(folder))


class Etcd:
    """Three members."""

    def __init__(self, net: Network) -> None:
        _installed("etcd")
        self.hosts = [net.boot() for _ in range(3)]
        self.url = f"etcd://{','.join(host.address for host in self.hosts)}/app"
        self.processes = []
        peers = {host.name: f"http://{host.address}:2380" for host in self.hosts}
        for host in self.hosts:
            client = f"http://{host.address}:2379"
            command = etcd_command(host.name, net.disks / host.name, client, peers)
            with (net.folder / f"{host}.log").open("a") as log:
                self.processes.append(host.spawn(*command, stderr=log))
        self.await_service(self.hosts)

    def await_service(self, hosts: list[Host]) -> None:
        """Wait until each of these members answers a read."""
        for url in (f"etcd://{host.address}" for host in hosts):
            within(60, lambda url=url: _opens(lambda: marram.connect(url, timeout=2)), "etcd")


def _url(*hosts: Host) -> str:
    return f"postgresql://marram@{','.join(host.address for host in hosts)}/postgres"


def _installed(program: str) -> str:
    found = shutil.which(program, path=f"{os.environ['PATH']}:/usr/sbin")
    return found or pytest.skip(f"there is no {program} on this machine")


def _opens(connect: Any) -> bool:
    with suppress(psycopg.OperationalError, marram.ConnectionLost), connect():
        return True
    return False

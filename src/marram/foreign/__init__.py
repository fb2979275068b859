"""marram's API over a foreign store, that is, a store that is not marram's: etcd, PostgreSQL.

These modules map the API's methods to the operations of such a store; they don't use marram's
wire protocols. They are imported only when a URL names the store.

    driver.py         the protocol that a driver implements
    url.py            etcd://host:port/prefix
    keys.py           adds and strips the handle's prefix; reduces the writes of a commit
    handle.py         AsyncForeignDB, the handle
    readers.py        the readers of snapshots and transactions
    watch.py          the change feed
    etcd.py           the driver for etcd's v3 API
    etcd_channels.py  its connections and errors
    etcd.proto        its messages; etcd_pb2.py is generated from it (CONTRIBUTING.md)

    postgres.py             the driver for PostgreSQL
    postgres_url.py         postgresql://user@host/database?schema=name
    postgres_sql.py         its tables and statements
    postgres_script.py      what is sent around them: the lock, and the wait for the disk
    postgres_connection.py  one connection: the session, and the schema's migration
    postgres_hosts.py       which address a new connection tries first, and the login
    postgres_errors.py      what the server's errors mean
    postgres_pool.py        the pool of connections, and retries
    postgres_group.py       group commit: concurrent commits share a transaction
    postgres_feed.py        its change feed, and LISTEN
    postgres_jobs.py        adds and takes a queue's jobs in SQL

To add a driver, put a file beside etcd.py, add a row to DRIVERS, and its URLs to
api/client/schemes.py.

Threading: constants and pure functions.
"""

from __future__ import annotations

from typing import Final, NamedTuple


class Known(NamedTuple):
    """A supported driver.

    module, name: where its class is. extra: the extra of marram's package that installs its
    dependencies. port: its default port.
    """

    module: str
    name: str
    extra: str
    port: int


DRIVERS: Final = {
    "etcd": Known("marram.foreign.etcd", "EtcdDriver", "grpc", 2379),
    "postgresql": Known("marram.foreign.postgres", "PostgresDriver", "postgres", 5432),
}
"""The drivers by URL scheme."""

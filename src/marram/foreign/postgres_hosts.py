"""The addresses of a PostgreSQL URL: the order in which they are tried, and the login.

A host that has vanished does not refuse a connection; it keeps the client waiting. So each address
gets a share of the timeout, and an address that has failed is tried last from then on.

A pooler answers the login itself, even if its server is down, and may give libpq an outdated role
(primary or standby). So an address is accepted only after its server has answered a query for its
role.

A server that takes writes can still be the wrong one: an old primary that has started again, or a
server that was wiped. So a login that reaches a new or restarted primary asks the other servers of
the URL too. It refuses two primaries of one cluster, and creates no store that has existed before.

Not here: the URL's syntax (postgres_url.py), and all after the login (postgres_connection.py).
Threading: any thread. A race can make the order worse, or ask the other servers twice.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from math import ceil
from typing import Final

import psycopg
from psycopg import pq
from psycopg.abc import ConnMapping
from psycopg.conninfo import conninfo_attempts, make_conninfo
from psycopg.errors import ConnectionTimeout

from marram.api.recipes.coroutines import countdown
from marram.api.recipes.passing import Busy
from marram.errors import ConnectionLost, Error, InvalidArgument, NotAStore, ServerError
from marram.foreign.postgres_connection import Address, Connection, Lineage, Session
from marram.foreign.postgres_errors import TOO_MANY, Refused, first_line
from marram.foreign.postgres_url import PostgresTarget
from marram.foundation.env import posix_env
from marram.foundation.env.descriptors import fill_standard

_WANTED: Final = "target_session_attrs"
_UNFIT: Final = {"read-write": ("standby", "read-only"), "primary": ("standby",)}
"""The values of target_session_attrs that marram checks itself, and the states they reject."""
_DEFAULTS: Final = {
    "fallback_application_name": "marram",
    # Avoid a standby, which may lack writes that were acknowledged.
    _WANTED: "read-write",
    # Keepalives stop a firewall from dropping an idle connection, and detect a vanished host.
    "keepalives_idle": "10",
    "keepalives_interval": "3",
    "keepalives_count": "3",
}
"""libpq's options, unless the URL gives them."""
_WHERE: Final = ("host", "hostaddr", "port")
_OWN_ORDERS: Final = {(_WANTED, "prefer-standby"), ("load_balance_hosts", "random")}
_USUAL: Final = r'((?i:public|marram)|"public"|"marram")'
_OWN_PATH: Final = re.compile(rf"(?i:search[-_]path)=(?!{_USUAL}(,(\\ )?{_USUAL})*(\s|$))")
"""Finds a search_path in libpq's `options` that may be meant to keep programs apart."""

# The timeout of a login that only asks. libpq waits at least this long for a connection.
_ASKING_S: Final = 2

_DURING_RESTORE: Final = ("does not exist", "permission")
_REFUSED_LOGIN: Final = ("password", "authentication", "pg_hba", *_DURING_RESTORE)
_NO_ROOM: Final = (
    "too many connections",
    "too many clients",
    "remaining connection slots",
    "no more connections allowed",  # PgBouncer
)


class LoginFailed(ConnectionLost):
    """A login has failed before its timeout, for a reason that marram cannot tell.

    libpq gives no SQLSTATE for a login, and the text may be in any language, or a pooler's own.
    """


class Hosts:
    """Logs in at the first usable address of a URL."""

    def __init__(self, target: PostgresTarget, timeout_s: float | None) -> None:
        """Raises InvalidArgument for an option that libpq does not know, and for a search_path."""
        known = {option.keyword.decode(): option.val for option in pq.Conninfo.get_defaults()}
        if any(name not in known for name, _ in target.options):
            # Don't name the option: it may be the rest of a password that contains "&".
            raise InvalidArgument(
                "the URL has an unknown option; it takes schema, listen, upgrade, "
                "password_file, and those of libpq"
            )
        given = target.parameters()
        if not target.names_schema and _OWN_PATH.search(_merged(given).get("options", "")):
            raise InvalidArgument(
                "marram does not use the search_path of the URL, PGOPTIONS or a service file, so "
                "programs that differ in it would share one store. Add schema=NAME to the URL, or "
                "schema=marram for the store that it has so far"
            )
        self._has_service = bool((known | given)["service"])
        self._target = target
        self._timeout_s = timeout_s
        self._failed_ns: dict[Address, int] = {}
        self._accepted: Address = ()  # the address of the last login that has succeeded
        self._lineage: Lineage | None = None  # of that server, if the URL names several

    def log_in(self, **options: str) -> Connection:
        """Connect and log in; this blocks. options: for libpq; they override the URL's.

        Raises as Connection(), ServerError for a refused login, and Refused with TOO_MANY.
        """
        parameters = _DEFAULTS | self._target.parameters() | options
        unfit = _UNFIT.get(parameters[_WANTED], ())
        try:
            if self._has_service:
                parameters |= {
                    name: it for name, it in _merged(parameters).items() if name in _WHERE
                }
            # Turn libpq's check of the server's role off, because Connection checks the role.
            attempts = conninfo_attempts(parameters | {_WANTED: "any"} if unfit else parameters)
        except (psycopg.Error, UnicodeError) as error:
            raise self._failure([error]) from None
        errors: dict[Address, Exception] = {}
        time_left = countdown(self._timeout_s)
        ordered = sorted(attempts, key=lambda each: self._failed_ns.get(_address(each), 0))
        for tried, attempt in enumerate(ordered):
            share_s = ceil(min(max(1, time_left() / (len(attempts) - tried)), 2**20))
            attempt.setdefault("connect_timeout", share_s if self._timeout_s else 0)
            address = _address(attempt)
            others = [each for each in attempts if _name(_address(each)) != _name(address)]
            try:
                opened = self._open(attempt, unfit, others)
            except (ConnectionLost, psycopg.Error, UnicodeError) as error:
                errors[address] = error
                self.try_last(address)
            except ServerError as error:
                # The tables may be empty, or lack their grants (rule restore-is-an-outage).
                raise Busy(str(error)) if self._accepted else error from None
            else:
                self._accepted = address
                return opened
        # A host that has failed before is tried last. List the errors in the URL's order instead,
        # so that the same errors always give the same exception.
        failure = self._failure(
            [errors[_address(each)] for each in attempts], errors.get(self._accepted)
        )
        may_read = any(" read-only" in str(each) for each in errors.values())
        if may_read and "read-only" in unfit and not isinstance(failure, Refused):
            # No host accepts this role's writes. Log in at the primary, where the role can at least
            # read.
            return self.log_in(target_session_attrs="primary")
        raise failure

    def try_last(self, address: Address) -> None:
        """Note that an address has failed, unless the URL asks for an order of its own."""
        if _OWN_ORDERS.isdisjoint(self._target.options):
            self._failed_ns[address] = posix_env().monotonic_ns()

    def _open(
        self, attempt: ConnMapping, unfit: tuple[str, ...], others: Sequence[ConnMapping]
    ) -> Connection:
        """Log in at one address. Raises ConnectionLost also if its server is the wrong one."""
        existing = replace(self._target, creates=False)
        first = existing if others or self._accepted else self._target
        try:
            opened = _connect(attempt, unfit, first, self._timeout_s)
        except NotAStore:
            if not (self._accepted or [*self._with_store(others)]):
                opened = _connect(attempt, unfit, self._target, self._timeout_s)
            else:
                # Look again: a standby may have a store that another program has just created.
                try:
                    opened = _connect(attempt, unfit, existing, self._timeout_s)
                except NotAStore:
                    raise ConnectionLost(
                        f"{_name(_address(attempt))} has lost the store. Restore it, or to begin "
                        "with an empty store, connect again with only this server in the URL"
                    ) from None
        try:
            if others and (lineage := opened.lineage()) and lineage != self._lineage:
                self._check_only_primary(opened, lineage, others)
                self._lineage = lineage
        except BaseException:
            opened.close()
            raise
        return opened

    def _check_only_primary(
        self, opened: Connection, own: Lineage, others: Sequence[ConnMapping]
    ) -> None:
        """Raise ConnectionLost if the cluster has a second primary, or has had a newer one."""
        rivals = [each[1:] for each in self._with_store(others) if each[0] == opened.state]
        last = self._lineage
        is_back = last is not None and last.timeline > own.timeline
        if is_back and _name(self._accepted) != _name(opened.address):
            rivals.append((self._accepted, last))
        for address, rival in rivals:
            if rival and rival.cluster == own.cluster and rival.timeline != own.timeline:
                names = _name(opened.address), _name(address)
                old, new = names if own.timeline < rival.timeline else reversed(names)
                raise ConnectionLost(
                    f"{new} has been promoted, but {old} is a primary too; stop the old primary. "
                    "To return to it instead, stop the new one, and restart this program"
                )

    def _with_store(
        self, attempts: Sequence[ConnMapping]
    ) -> Iterator[tuple[str, Address, Lineage | None]]:
        """Yield the state, address and lineage of each server that answers and has the store."""
        target = replace(self._target, creates=False, upgrades=False)
        for attempt in attempts:
            briefly = {**attempt, "connect_timeout": _ASKING_S}
            with (
                suppress(Error, Refused, psycopg.Error, UnicodeError),
                closing(_connect(briefly, (), target, _ASKING_S)) as asked,
            ):
                yield asked.state, asked.address, asked.lineage()

    def _failure(self, errors: list[Exception], at_accepted: Exception | None = None) -> Exception:
        """Return the exception for a login that has failed at every address.

        at_accepted: the error at the address that has accepted the last login. While that server is
        only away, a refusal by another server, such as a standby, is not final.
        """
        text = f"can't connect to {self._target}: {'; '.join(map(first_line, errors))}"
        if any(part in str(error) for error in errors for part in _NO_ROOM):
            return Refused(TOO_MANY, text)
        if _is_refusal(errors[-1]) and (at_accepted is None or _is_refusal(at_accepted)):
            may_pass = self._accepted and any(part in str(errors[-1]) for part in _DURING_RESTORE)
            return (Busy if may_pass else ServerError)(text)
        if not isinstance(errors[-1], ConnectionLost | psycopg.OperationalError):
            return InvalidArgument(text)
        is_silent = all(isinstance(error, ConnectionLost | ConnectionTimeout) for error in errors)
        return (ConnectionLost if is_silent else LoginFailed)(text)


def _connect(
    attempt: ConnMapping, unfit: tuple[str, ...], target: PostgresTarget, timeout_s: float | None
) -> Connection:
    fill_standard()
    session = Session.connect(make_conninfo("", **attempt))
    return Connection(session, _address(attempt), unfit, target, timeout_s)


def _merged(parameters: dict[str, str]) -> dict[str, str]:
    """Return these options of libpq with those of its service file and its PG* variables."""
    # libpq merges them only when it connects. It rejects this sslmode before it opens a socket.
    try:
        text = make_conninfo("", **parameters | {"sslmode": "-"}).encode()
    except (psycopg.Error, UnicodeError):
        # The login reports the error, without the password.
        return {}
    stopped = pq.PGconn.connect_start(text)
    try:
        return {it.keyword.decode(): os.fsdecode(it.val) for it in stopped.info if it.val}
    finally:
        stopped.finish()


def _is_refusal(error: Exception) -> bool:
    """Return whether a server has refused a login for its user, password or database."""
    reason = first_line(error)
    is_from_server = "FATAL" in reason or "fe_sendauth" in reason
    return is_from_server and any(part in reason for part in _REFUSED_LOGIN)


def _address(attempt: ConnMapping) -> Address:
    return attempt.get("host"), attempt.get("hostaddr"), attempt.get("port")


def _name(address: Address) -> str:
    """Name a server. The IP addresses of one host count as one server."""
    host, number, port = address
    return f"{host or number or 'the server'}{f':{port}' if port else ''}"

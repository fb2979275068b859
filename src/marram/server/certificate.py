"""What is wrong with a server's TLS certificate, found by trying it as its peers will.

Open links outlive a renewal, so a certificate that no peer accepts would show only at the next
failover. The server therefore shakes hands with itself in memory: under the name that it announces,
trusting what it trusts in others, and as a client too if it asks clients for certificates.

The nodes of a shard trust each other alike, so there a failed trial is a problem. A primary may
never have been told which authority its replicas trust, or by which name they reach it, and a node
that is alone in its shard has no failover. There a failure is only a note, unless earlier files
have passed.

The reported expiry is the earliest in the chain that the trial has built; other certificates in the
files are ignored. Clients may trust other roots, and build other chains. So /readyz fails only if
the certificate itself has expired, or the intermediate that has signed it.

Not here: loading the files, and the contexts (tls.py).
Threading: the event loop's thread.
"""

from __future__ import annotations

import re
import ssl
import sys
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final, NamedTuple

from marram.foundation.env.host_port import split_address
from marram.server.assembly import Node
from marram.server.node.reports.problems import Note, Problem
from marram.server.replication.address import WILDCARDS, read_addresses
from marram.server.tls import Tls

# While the trial handshake fails or the certificate is expired, the trial is repeated at this
# interval: the certificate may not have been valid yet.
_AGAIN_MS: Final = 10_000
_NO_ISSUER: Final = 20  # OpenSSL's X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY
_VALIDITY: Final = re.compile(rb"\x17\x0d(\d{12})Z|\x18\x0f(\d{14})Z")
"""Matches a time in DER. The first two in a certificate are the start and end of its validity."""


class _Trial(NamedTuple):
    """The outcome of a handshake. Times are in seconds since 1970.

    error: why it failed; "" if it did not. expires_s: when the first certificate of the chain
    expires. refused_s: from when every client refuses the certificate.
    """

    error: str
    expires_s: int
    refused_s: int


class Certificate:
    """Tests the server's certificate, and retests it when the files or the host name change."""

    def __init__(self, tls: Tls, node: Node) -> None:
        self._tls = tls
        self._node = node
        self._trial = _Trial("", 0, 0)
        self._tried: tuple[ssl.SSLContext, str | None] | None = None
        self._tried_ms = 0
        self._has_passed = False

    def expires_s(self) -> int:
        """When the first certificate of the chain expires, in seconds since 1970."""
        return self._current().expires_s

    def problems(self) -> Iterator[Problem]:
        """Yield the certificate's problem or note. The caller prefixes the server's name."""
        trial, node = self._current(), self._node
        if 0 < trial.refused_s * 1000 < node.env.wall_ms():
            advice = "Replace the file: it is reloaded within a second"
            yield Problem("certificate_expired", "has a TLS certificate that has expired", advice)
        elif trial.error and node.role.has_peers:
            nodes = () if node.member is None else node.member.membership.roster.members.all_nodes
            kind = Problem if len(nodes) > 1 or self._has_passed else Note
            yield kind(
                "tls_refused",
                f"would not accept its own TLS certificate from another server: {trial.error}",
                "Correct the certificate, --tls-ca or --announce: a failover needs new connections",
            )
        elif self._tls.failure:
            yield Note(
                "tls_refused",
                f"still uses its former TLS files, and could not restart: {self._tls.failure}",
                "Correct the files: they are reloaded within a second",
            )

    def _current(self) -> _Trial:
        now_ms, tried = self._node.env.wall_ms(), (self._tls.link, self._name())
        is_doubtful = self._trial.error or self._trial.expires_s * 1000 < now_ms
        if tried != self._tried or (is_doubtful and abs(now_ms - self._tried_ms) > _AGAIN_MS):
            self._trial, self._tried, self._tried_ms = _try(self._tls, tried[1]), tried, now_ms
        self._has_passed |= self._node.role.has_peers and not self._trial.error
        return self._trial

    def _name(self) -> str | None:
        """The host by which peers reach this server; None if it has none, or does not know it."""
        node = self._node
        addresses = read_addresses(node.replication.address)
        if node.member is not None:
            # A cluster node has learned from its peers which host a wildcard address stands for.
            addresses = node.member.membership.address_of(node.member.membership.node_id)
        host = split_address(addresses.get("frame", ""))[0]
        return None if host in WILDCARDS or not node.role.has_peers else host


def _try(tls: Tls, name: str | None) -> _Trial:
    """Shake hands with the listener's context, as a link to another server does."""
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    # Change the shared context temporarily, because a new context would reload all root
    # certificates.
    tls.link.check_hostname = name is not None
    try:
        client = tls.link.wrap_bio(back, there, server_hostname=name)
    except ValueError:
        return _try(tls, None)._replace(error=f"{name!r} is not a host name")
    finally:
        tls.link.check_hostname = True
    server = tls.listener.wrap_bio(there, back, server_side=True)
    why, has_root = "", True
    try:
        for end in (client, server) * 3:
            with suppress(ssl.SSLWantReadError):
                end.do_handshake()
    except ssl.SSLCertVerificationError as error:
        why = error.verify_message.rstrip(".")
        has_root = end is server or error.verify_code != _NO_ISSUER
    except ssl.SSLError as error:
        why = str(error)
    chain = [expiry_of(each) for each in _chain_of(client)] or [0]
    needed = chain[:1] if has_root and len(chain) == 2 else chain[:2]
    return _Trial(why, min(chain), min(needed))


def _chain_of(client: ssl.SSLObject) -> list[bytes]:
    """Return the server's chain in DER as the client built it, even if verification failed."""
    if sys.version_info >= (3, 13):
        return client.get_verified_chain()
    built = client._sslobj.get_verified_chain() or ()  # type: ignore[attr-defined]
    return [ssl.PEM_cert_to_DER_cert(each.public_bytes()) for each in built]


def expiry_of(certificate: bytes) -> int:
    """Return when a certificate in DER expires, in seconds since 1970; 0 if that is not found."""
    times = _VALIDITY.findall(certificate)
    if len(times) < 2:
        return 0
    short, full = (text.decode() for text in times[1])
    century = "19" if short[:2] >= "50" else "20"  # RFC 5280, 4.1.2.5.1
    moment = datetime.strptime(full or century + short, "%Y%m%d%H%M%S")
    return int(moment.replace(tzinfo=UTC).timestamp())

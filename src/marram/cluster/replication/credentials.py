"""Challenge-response authentication: both ends prove that they know the password, unsent.

A proof is an HMAC, keyed with a secret that is derived from the password. It covers both nonces,
both run ids and the prover's side, so it cannot be replayed on another link or in the other
direction. Proofs are compared in constant time.

An attacker who steals an upstream's secret can log in as a replica, so the secret is worth as much
as the password. The proofs neither encrypt the traffic nor are bound to it (SECURITY.md).

Not here: where the secret comes from. The upstream has it as the digest of its password hash; the
replica derives it from the password and the parameters in Challenge.
Threading: pure functions, frozen values.
"""

from __future__ import annotations

import hashlib
import hmac
from dataclasses import dataclass
from typing import Final

from marram.cluster.replication.messages import PROOF_BYTES

NO_PROOF: Final = bytes(PROOF_BYTES)
"""Sent in place of a proof if no password is asked for."""


@dataclass(frozen=True, slots=True)
class Secret:
    """What an upstream keeps of its password. parameters: see Challenge; digest: 1 byte or more."""

    parameters: bytes
    digest: bytes


@dataclass(frozen=True, slots=True)
class Greeting:
    """The nonces and run ids that the two ends exchanged first, 16 bytes each."""

    replica_nonce: bytes
    replica_run: bytes
    upstream_nonce: bytes
    upstream_run: bytes


def prove_replica(digest: bytes, greeting: Greeting) -> bytes:
    """The replica's proof; it has PROOF_BYTES."""
    return _prove(digest, b"marram replica", greeting)


def prove_upstream(digest: bytes, greeting: Greeting) -> bytes:
    """The upstream's proof; it has PROOF_BYTES."""
    return _prove(digest, b"marram upstream", greeting)


def is_right(given: bytes, wanted: bytes) -> bool:
    """Compare two proofs, in constant time."""
    return hmac.compare_digest(given, wanted)


def _prove(digest: bytes, side: bytes, greeting: Greeting) -> bytes:
    parts = (
        side,
        greeting.replica_nonce,
        greeting.replica_run,
        greeting.upstream_nonce,
        greeting.upstream_run,
    )
    return hmac.new(digest, b"\0".join(parts), hashlib.sha256).digest()

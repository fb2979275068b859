"""Passwords: what is kept of one, and how one is checked.

Owns both digests; not who must log in.

W1  a password is held in memory only while it is set or checked: two digests of it are kept.

Replicas do not send the password but prove that they know it. The secret for that is derived by
scrypt, since its parameters cross the network.

Threading: anywhere; a Password does not change.
"""

from __future__ import annotations

import base64
import hashlib
from typing import Final

from marram.cluster.replication.credentials import Secret
from marram.errors import InvalidArgument
from marram.server.node.rights import digest_of

# 16 MiB and some 50 ms.
_LOG2_N: Final = 14
_BLOCK: Final = 8
_PARALLEL: Final = 1
_MEMORY_MAX: Final = 64 << 20
_SALT_BYTES: Final = 16
_SECRET_BYTES: Final = 32
_COSTS: Final = b"scrypt$%d$%d$%d" % (_LOG2_N, _BLOCK, _PARALLEL)

RANDOM_BYTES: Final = _SALT_BYTES
"""What a Password is made with."""


class Password:
    """What is kept of a password.

    secret: what replicas prove that they know. digest: what the user "default" logs in with
    (server/node/rights.py). random: RANDOM_BYTES of them, for this one alone.
    """

    __slots__ = ("digest", "secret")

    def __init__(self, password: bytes, random: bytes) -> None:
        if len(random) != RANDOM_BYTES:
            raise InvalidArgument(f"a password is kept with {RANDOM_BYTES} random bytes")
        self.digest: str = digest_of(password)
        self.secret: Secret = Secret(
            _COSTS + b"$" + base64.b64encode(random), _scrypt(password, random)
        )

    def matches(self, password: bytes) -> bool:
        """Whether this is kept of that password."""
        return self.digest == digest_of(password)


def derive_secret(password: bytes, parameters: bytes) -> bytes:
    """The digest of a Secret with these parameters, if the password is right. Takes 50 ms.

    Raises InvalidArgument: other costs than ours, which a stranger may not choose.
    """
    costs, _, text = parameters.rpartition(b"$")
    try:
        salt = base64.b64decode(text, validate=True)
    except ValueError:
        salt = b""
    if costs != _COSTS or len(salt) != _SALT_BYTES:
        raise InvalidArgument("these are no parameters of a secret of ours")
    return _scrypt(password, salt)


def _scrypt(password: bytes, salt: bytes) -> bytes:
    return hashlib.scrypt(
        password,
        salt=salt,
        n=1 << _LOG2_N,
        r=_BLOCK,
        p=_PARALLEL,
        maxmem=_MEMORY_MAX,
        dklen=_SECRET_BYTES,
    )

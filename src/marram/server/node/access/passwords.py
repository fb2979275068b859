"""The server's password, as two digests. The password itself is never kept.

One digest checks the logins of the user "default". The other is the secret with which replicas
prove that they know the password without sending it. It is derived with scrypt, because its
parameters cross the network.

Not here: which sessions must log in (logins.py).
Threading: any thread; a Password is immutable.
"""

from __future__ import annotations

import base64
import hashlib
from typing import Final

from marram.errors import InvalidArgument
from marram.server.node.access.rights import digest_of

# With these costs scrypt takes 16 MiB and about 50 ms.
_LOG2_N: Final = 14
_BLOCK: Final = 8
_PARALLEL: Final = 1
_MEMORY_MAX: Final = 64 << 20
_SALT_BYTES: Final = 16
_SECRET_BYTES: Final = 32
_COSTS: Final = b"scrypt$%d$%d$%d" % (_LOG2_N, _BLOCK, _PARALLEL)

RANDOM_BYTES: Final = _SALT_BYTES
"""The number of random bytes that Password() needs."""


class Password:
    """The digests of a password.

    secret: what replicas must prove that they know. parameters: how they derive it.
    digest: checks the logins of the user "default" (rights.py).
    random: the salt; RANDOM_BYTES fresh random bytes.
    """

    __slots__ = ("digest", "parameters", "secret")

    def __init__(self, password: bytes, random: bytes) -> None:
        if len(random) != RANDOM_BYTES:
            raise InvalidArgument(f"a password's salt must be {RANDOM_BYTES} bytes long")
        self.digest: str = digest_of(password)
        self.parameters: bytes = _COSTS + b"$" + base64.b64encode(random)
        self.secret: bytes = _scrypt(password, random)

    def matches(self, password: bytes) -> bool:
        """Whether these are the digests of `password`."""
        return self.digest == digest_of(password)


def derive_secret(password: bytes, parameters: bytes) -> bytes:
    """Compute a peer's secret from its parameters and the password. Takes 50 ms.

    Raises InvalidArgument if the scrypt costs differ from ours: a peer may not choose them.
    """
    costs, _, text = parameters.rpartition(b"$")
    try:
        salt = base64.b64decode(text, validate=True)
    except ValueError:
        salt = b""
    if costs != _COSTS or len(salt) != _SALT_BYTES:
        raise InvalidArgument("the other server must use the same scrypt parameters as this one")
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

"""How the caches keep a program that can write to a server from running code in their processes.

    Signer        appends a signature to a value, and checks it before the value is unpickled
    dump_plain()  stores Python's data in the codec "plain", for a cache that has no secret

Both results are valid pickles, because processes of the last release read the same keys with
pickle.loads(). This release never unpickles a plain value.

Not here: which cache uses which (django.py, dogpile.py, requests_cache.py).
Threading: any thread.
"""

from __future__ import annotations

import hmac
from typing import Final

import marram

# A prefix of the signed bytes, because the secret may also sign other data.
_SIGNED_AS: Final = b"marram.adapters\0"
_SIGNATURE_BYTES: Final = 32

# The pickle of PlainCodec().decode(data) is _BEFORE, the length of the data, the data, and _AFTER.
_BEFORE: Final = b"\x80\x04cbuiltins\ngetattr\n(cmarram\nPlainCodec\n)RVdecode\ntR(\x8e"
_LENGTH_BYTES: Final = 8
_AFTER: Final = b"tR."
_PLAIN: Final = marram.PlainCodec()


class Signer:
    """Signs a value together with its key, so that a copy at another key is not accepted."""

    def __init__(self, *secrets: bytes | str) -> None:
        """secrets: the first one signs, and all of them are accepted."""
        self._secrets = [each.encode() if isinstance(each, str) else each for each in secrets]

    def signed(self, key: str, data: bytes) -> bytes:
        """Return the data followed by its signature, which pickle.loads() ignores."""
        return data + _signature(self._secrets[0], key, data)

    def verified(self, key: str, stored: bytes) -> bytes | None:
        """Return the data without its signature; None if that is missing or wrong."""
        data, signature = stored[:-_SIGNATURE_BYTES], stored[-_SIGNATURE_BYTES:]
        for secret in self._secrets:
            if hmac.compare_digest(signature, _signature(secret, key, data)):
                return data
        return None


def _signature(secret: bytes, key: str, data: bytes) -> bytes:
    name = key.encode(errors="surrogatepass")
    signer = hmac.new(secret, b"%b%d:%b" % (_SIGNED_AS, len(name), name), "sha256")
    signer.update(data)
    return signer.digest()


def dump_plain(value: object, way_out: str) -> bytes:
    """Encode Python's data. Raises InvalidType, whose message ends with `way_out`."""
    try:
        data = _PLAIN.encode(value)
    except marram.InvalidType as error:
        # The codec's own advice is for programs that have made the codec.
        why = str(error).partition(": give ")[0].removeprefix("the value cannot be stored: ")
        raise marram.InvalidType(f"the value cannot be cached at a URL: {why}. {way_out}") from None
    return b"".join((_BEFORE, len(data).to_bytes(_LENGTH_BYTES, "little"), data, _AFTER))


def load_plain(stored: bytes) -> object:
    """Decode a result of dump_plain(). Raises ValueError for anything else."""
    if not stored.startswith(_BEFORE):
        raise ValueError("the cached value is not plain data, and a pickle could run code")
    return _PLAIN.decode(stored[len(_BEFORE) + _LENGTH_BYTES : -len(_AFTER)])

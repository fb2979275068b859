"""What a cache may store and load: plain data, the classes that the program names, and pickles.

    Policy()                     plain data only (api/codecs/plain.py)
    Policy(types=[Answer])       and these dataclasses, enums or models
    Policy(pickle_key=secret)    and pickles that were signed with this key
    Policy(allow_pickle=True)    and any pickle, as diskcache does

Rule policy-from-program: a Policy is made from the arguments of a constructor, or of install().
Neither the Policy nor pickle_key is stored, so nothing in a cache's directory can widen the Policy.

A signature shows that the program wrote the pickle, but not for which cache key. So write access to
the directory still allows swapping the program's own values between keys.

Not here: where the bytes are kept (disk.py).
Threading: any thread.
"""

from __future__ import annotations

import io
import pickle  # noqa: TID251 - only Policy._unpickle() and _WithoutCode load pickles
import sys
from collections.abc import Iterable
from functools import reduce
from types import BuiltinFunctionType, FunctionType
from typing import Any, Final, NoReturn

from marram.api.codecs.codec import Codec
from marram.api.codecs.plain import NotAllowed, NotPlain, PlainCodec
from marram.api.codecs.plain_classes import can_be_named, full_name, name_of
from marram.diskcache.names import MODE_PICKLE, MODE_PLAIN, MODE_SIGNED
from marram.errors import InvalidArgument, InvalidType
from marram.former_names import STORED_AS

_MIN_KEY_BYTES: Final = 16
_SIGNATURE_BYTES: Final = 32
# A prefix of the signed bytes, because pickle_key may also sign other data, as Django's SECRET_KEY
# does.
_SIGNED_AS: Final = b"marram.diskcache pickle\0"
# The pickle protocol for keys is fixed, so that a key is found again under any Python and any
# setting.
_KEY_PROTOCOL: Final = 4
# In an encoded part of a key, this byte takes the place of the mode and says that a Name follows.
_NAME: Final = 0
_STORED_MODULES: Final = {
    present.rpartition(".")[0]: former.rpartition(".")[0].encode()
    for present, former in STORED_AS.items()
}

# Classes written in C: a pickle can call them, but can neither change them nor reach other code.
_HARMLESS: Final = {
    "builtins": ("complex", "frozenset", "range", "set"),
    "collections": ("OrderedDict", "deque"),
    "datetime": ("date", "datetime", "time", "timedelta", "timezone"),
    "decimal": ("Decimal",),
}


class Damaged(NotAllowed):
    """Stored bytes cannot be decoded. A cache treats that like an item that it does not allow."""

    def __str__(self) -> str:
        return f"it is damaged, or no longer fits its class ({self.args[0]}): set or delete its key"


class Name(str):
    """Stands for a class or function in a key, and encodes to the same bytes as the original."""

    __slots__ = ()


class Policy:
    """Encodes keys and values, as far as the program allows."""

    def __init__(
        self,
        types: Iterable[type] = (),
        allow_pickle: bool = False,
        pickle_key: bytes | str | None = None,
    ) -> None:
        """Raises InvalidType, InvalidArgument."""
        # Refuse other types, because the string "false" from an environment variable would be true.
        if not isinstance(allow_pickle, bool):
            raise InvalidType(f"allow_pickle must be True or False, not {allow_pickle!r}")
        if not isinstance(pickle_key, bytes | str | None):
            raise InvalidType(f"pickle_key must be bytes or str, not {type(pickle_key).__name__}")
        if not isinstance(types, Iterable):
            raise InvalidType(f"types must be a list of classes, not {types!r}")
        key = pickle_key.encode() if isinstance(pickle_key, str) else pickle_key
        if key is not None and len(key) < _MIN_KEY_BYTES:
            raise InvalidArgument(
                f"pickle_key is too short to be safe: give {_MIN_KEY_BYTES} random bytes or more"
            )
        self._types = list(types)
        self._key = key
        self._values = PlainCodec(self._types)
        self._keys = PlainCodec(self._types, Codec(self._encode_part, self._decode_part))
        self.loads_any_pickle = allow_pickle and key is None
        self._has_pickles = allow_pickle or key is not None

    def __reduce__(self) -> Any:
        return Policy, (self._types, self._has_pickles, self._key)

    def encode(self, value: Any, protocol: int) -> tuple[int, bytes]:
        """Return a value's mode and bytes. Raises NotPlain, and what pickle raises."""
        try:
            return MODE_PLAIN, self._values.encode(value)
        except NotPlain as error:
            if not self._has_pickles:
                _refuse("value", error)
        return self._signed(pickle.dumps(value, protocol))

    def decode(self, mode: int, data: bytes) -> Any:
        """Return the value. Raises NotAllowed, Damaged, and what pickle raises."""
        return _decoded(self._values, data) if mode == MODE_PLAIN else self._unpickle(mode, data)

    def encode_key(self, key: Any) -> bytes:
        """Return a key's bytes. Equal plain keys have equal bytes. Raises NotPlain."""
        return self._keys.encode(key)

    def decode_key(self, data: bytes) -> Any:
        """Return the key, with a Name for each class or function. Raises as decode() does."""
        return _decoded(self._keys, data)

    def _encode_part(self, part: Any) -> bytes:
        name = part if type(part) is Name else _importable_name(part)
        if name is not None:
            return b"%c%b" % (_NAME, name.encode())
        if not self._has_pickles:
            _refuse("key", NotPlain(f"{full_name(type(part))} is not plain data", type(part)))
        return b"%c%b" % self._signed(_pickle_for_key(part))

    def _decode_part(self, data: bytes) -> Any:
        return Name(data[1:].decode()) if data[0] == _NAME else self._unpickle(data[0], data[1:])

    def _signed(self, data: bytes) -> tuple[int, bytes]:
        if self._key is None:
            return MODE_PICKLE, data
        if self._key in data:
            raise InvalidArgument(
                "the value cannot be stored: it contains the pickle_key, which must stay out of "
                "the directory. Leave the key, or the cache that has it, out of the value"
            )
        return MODE_SIGNED, _signature(self._key, data) + data

    def _unpickle(self, mode: int, data: bytes) -> Any:
        if mode == MODE_SIGNED and self._key is not None:
            from hmac import compare_digest

            signature, data = data[:_SIGNATURE_BYTES], data[_SIGNATURE_BYTES:]
            if not compare_digest(signature, _signature(self._key, data)):
                raise NotAllowed("it is a pickle that was not signed with this pickle_key")
        elif mode == MODE_SIGNED:
            raise NotAllowed("it is a signed pickle: open the cache with its pickle_key=")
        elif self._key is not None:
            raise NotAllowed("it is a pickle without a signature, and the cache has a pickle_key")
        elif not self.loads_any_pickle:
            raise NotAllowed(
                "it is a pickle, which can run code: if only trusted programs can write to the "
                "directory, open the cache with allow_pickle=True"
            )
        return pickle.loads(data)


default = Policy()
"""For caches that are opened without arguments of their own. install() replaces it."""


def chosen(
    types: Iterable[type] | None,
    allow_pickle: bool | None,
    pickle_key: bytes | str | None,
    otherwise: Policy,
) -> Policy:
    """Return the policy for a constructor's arguments, or `otherwise` if all of them are None."""
    if types is None and allow_pickle is None and pickle_key is None:
        return otherwise
    return Policy(() if types is None else types, allow_pickle or False, pickle_key)


def unpickle_plain(data: bytes, *, is_key: bool = False) -> Any:
    """Return the plain data in another library's pickle, without running any code from it.

    is_key: return a Name for a class or function that the pickle only mentions.
    Raises ValueError if the pickle is malformed, or needs other classes.
    """
    try:
        if is_key:
            try:
                return _WithoutCode(data, Name).load()
            except TypeError:
                # The pickle calls a class, such as datetime.date, so it needs the real one.
                pass
        return _WithoutCode(data, None).load()
    except Exception as error:  # a malformed pickle can raise any exception
        raise ValueError(str(error)) from error


class _WithoutCode(pickle.Unpickler):
    """An unpickler that resolves only _HARMLESS classes. With `named`, each global is a Name."""

    def __init__(self, data: bytes, named: type[Name] | None) -> None:
        super().__init__(io.BytesIO(data))
        self._named = named

    def find_class(self, module: str, name: str) -> Any:
        if self._named is not None:
            return self._named(f"{module}.{name}")
        if name not in _HARMLESS.get(module, ()):
            raise pickle.UnpicklingError(f"it needs {module}.{name}")
        return getattr(__import__(module), name)


def _decoded(codec: PlainCodec, data: bytes) -> Any:
    try:
        return codec.decode(data)
    except NotAllowed:
        raise
    except ValueError as error:
        raise Damaged(str(error)) from error


def _pickle_for_key(part: object) -> bytes:
    """Return a pickle that has the same bytes in every release, although classes have moved."""
    from pickletools import genops, optimize

    data = pickle.dumps(part, _KEY_PROTOCOL)
    for opcode, text, at in reversed([*genops(data)]) if b"marram." in data else ():
        if opcode.name == "SHORT_BINUNICODE" and (former := _STORED_MODULES.get(text)):
            # The opcode is followed by one byte of length. optimize() corrects the frames' lengths.
            data = b"%b%c%b%b" % (data[: at + 1], len(former), former, data[at + 2 + len(text) :])
    return optimize(data)


def _importable_name(part: Any) -> str | None:
    """Return the full name of a class or function, if that name resolves to it; else None."""
    if not isinstance(part, type | FunctionType | BuiltinFunctionType):
        return None
    # Skip the lookup for built-in types, because some (NoneType) are not attributes of `builtins`.
    if isinstance(part, type) and part.__module__ == "builtins":
        return name_of(part)
    module = sys.modules.get(part.__module__)
    found = reduce(_attribute, part.__qualname__.split("."), module)
    return name_of(part) if found is part else None  # type: ignore[arg-type]


def _attribute(owner: Any, name: str) -> Any:
    return getattr(owner, name, None)


def _signature(key: bytes, data: bytes) -> bytes:
    import hmac

    signer = hmac.new(key, _SIGNED_AS, "sha256")
    signer.update(data)
    return signer.digest()


def _refuse(what: str, error: NotPlain) -> NoReturn:
    why = str(error).partition(": give ")[0].removeprefix("the value cannot be stored: ")
    named = f"types=[{error.kind.__name__}], or with " if can_be_named(error.kind) else ""
    raise NotPlain(
        f"the {what} cannot be cached: {why}. Open the cache with {named}pickle_key=... for signed "
        "pickles, or with allow_pickle=True; marram.diskcache.install() takes the same arguments",
        error.kind,
    ) from None

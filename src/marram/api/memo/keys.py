"""The keys of a memoized function's results.

    marram-memo/NAME/VERSION/{DIGEST}/cCODE           a result
    marram-memo/NAME/VERSION/{DIGEST}/cCODE/oORDER    a result that also depends on an order

With allow_pickle=True, +pickle follows VERSION. With track_code=False, /cCODE is left out.
If the code may read a language or a zone (contexts.py), their hash /lLOCALE follows CODE.
DIGEST is the hash of the bound values and the arguments' forms, in which dicts are sorted. ORDER is
the hash of their real orders, which a function can see. CODE is the hash of the function's code and
of all that it uses. Processes may differ in CODE, so forget() deletes all keys with its DIGEST.
The braces are a hash tag: they keep those keys, and their claims (claims.py), on one shard.

* f(1), f(x=1) and f(1, y=<its default>) have the same key; 1, 1.0, True and "1" have four keys.
* Behind a decorator that adds or changes arguments, the signature does not say which parameter gets
  which. So ORDER also has how a call gives them, if another call could have the same DIGEST. And
  it has the function's defaults, if the function may use one that DIGEST lacks.
* With track_code=False, a key is the same as in the last release, wherever that left nothing out.

Not here: the bound values (identity.py), and the form of an argument (arguments.py).
Threading: any thread.
"""

from __future__ import annotations

from binascii import hexlify
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import cached_property
from inspect import Parameter
from json.encoder import encode_basestring
from types import EllipsisType, NoneType
from typing import Any, Final
from urllib.parse import quote

from marram.api.codecs.signatures import signature_of
from marram.api.memo.arguments import CHOSEN, ArgumentForms
from marram.api.memo.bound import BoundForms, Keyless, bound_default
from marram.api.memo.checks import Checks
from marram.api.memo.forms import Form, digest_of, json_of
from marram.api.memo.identity import Identity, Terms
from marram.api.memo.layers import (
    Handling,
    decorator_name,
    decorators_of,
    function_name,
    handling_of,
)
from marram.errors import InvalidArgument, InvalidType

MEMO: Final = "marram-memo/"
"""The prefix of the keys of all results."""

_POSITIONAL: Final = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)

# If a call does not fit the signature, its arguments are hashed under these names.
_AS_GIVEN: Final = ("*args", "**kwargs")


class Keys:
    """Builds the cache keys of one function.

    name: the function's name in the keys.
    all_prefix: the prefix of the keys of all its versions and closures.
    """

    def __init__(self, function: Callable[..., Any], terms: Terms) -> None:
        """Raises InvalidType, InvalidArgument."""
        self.name = name = terms.name or function_name(function)
        self._function = function
        self._choose = key = terms.key
        self._allow_pickle = terms.allow_pickle
        self._signature = signature_of(function)
        parameters = self._signature.parameters
        arguments = parameters if key is None else ()
        self._ignored = {path for path in terms.ignore if path.partition(".")[0] in arguments}
        self._names = tuple(parameters)
        self._check()
        handlings = map(handling_of, decorators_of(function) if key is None else ())
        self._handling = max(handlings, default=Handling.FORWARDS)
        # `_positional` is the number of parameters if a call's arguments can be paired with them.
        are_positional = all(each.kind in _POSITIONAL for each in parameters.values())
        self._positional = len(parameters) if are_positional and key is None else None
        # HOT: these formats make an argument's item, from an int or from its form's JSON.
        names = (*parameters, CHOSEN, *_AS_GIVEN)
        self._of_int = {each: b"[%b,%%d]" % json_of(each) for each in names}
        self._of_json = {each: b"[%b,%%b]" % json_of(each) for each in names}
        self.all_prefix = f"{MEMO}{quote(name, safe='.<>')}/".encode()
        suffix = "+pickle" if terms.allow_pickle else ""
        versioned = self.all_prefix + f"{quote(str(terms.version), safe='')}{suffix}".encode()
        self._opening = versioned + b"/{"
        code = f"+{terms.code_hash}" if terms.code_hash else ""
        self._identity = Identity(name, function, versioned + f"{code}/".encode(), terms)
        self.memo = self._identity.memo
        # key= hides a method's object, whose class may override the methods that this one calls.
        is_method = self._names[:1] in (("self",), ("cls",))
        self._hides_self = is_method and key is not None and terms.code_hash is not None

    def key(self, /, *args: Any, **kwargs: Any) -> bytes:
        """Return the key of the result for these arguments. Raises InvalidType."""
        return self.find(args, kwargs)[0]

    def find(self, args: Any, kwargs: Any) -> tuple[bytes, Checks]:
        """Like key(), but also return the checks of the variables that the key depends on."""
        # `parts` collects the items of a JSON array: [name, canonical value] for each argument.
        parts, forms = [], None
        names = self._names
        # HOT: pair names and arguments directly, because Signature.bind() would double the time.
        if not kwargs and len(args) == self._positional:
            values = args
        elif self._choose is not None:
            names, values = (CHOSEN,), (self._choose(*args, **kwargs),)
        else:
            names, values = self._arguments(args, kwargs)
        # HOT: a counter takes less time than enumerate() or zip().
        at = 0
        for value in values:
            name = names[at]
            at += 1
            if name in self._ignored:
                continue
            # HOT: format int and str directly, because the JSON encoder takes microseconds to
            # start.
            if type(value) is int:
                parts.append(self._of_int[name] % value)
                continue
            if type(value) is str:
                text = encode_basestring(value).encode("utf-8", "surrogatepass")
            else:
                forms = forms or ArgumentForms(self.name, self._ignored, self._allow_pickle)
                text = forms.json_of(value, name)
            parts.append(self._of_json[name] % text)
        code = None
        if forms is not None:
            code = forms.code
            parts += self._identity.other_stores(forms.places) if forms.places else ()
        if self._hides_self and args:
            kind = args[0] if isinstance(args[0], type) else type(args[0])
            reading = self._identity.readings.get(id(kind))
        else:
            kind, reading = None, self._identity.usual
        if code or reading is None or not reading.checks.pass_quickly():
            reading = self._identity.reading(code, kind)
        digest = (reading.before_arguments if parts else reading.begun).copy()
        digest.update(b",".join(parts) + b"]")
        key = self._opening + hexlify(digest.digest()) + reading.closing
        if reading.locales:
            key += b"/l" + digest_of(ascii([each() for each in reading.locales]).encode()).encode()
        if forms is not None or self._handling:
            key += self._order([] if forms is None else forms.orders, args, kwargs)
        return key, reading.checks

    def check_has_self(self, args: Any, kwargs: Any) -> None:
        """Refuse shop.price.forget("tea"): Python does not pass the object to an attribute.

        Raises InvalidType if the first argument may be meant for the second parameter.
        """
        first = next(iter(self._names), "")
        owner = getattr(self._function, "__qualname__", "").rpartition(".")[0]
        if first in ("self", "cls") and args and owner and not owner.endswith("<locals>"):
            kinds = (args[0] if isinstance(args[0], type) else type(args[0])).__mro__
            is_placeholder = type(args[0]) in (NoneType, EllipsisType, object)
            is_own = is_placeholder or any(kind.__qualname__ == owner for kind in kinds)
            if not is_own and self._fits((None, *args), kwargs):
                raise InvalidType(
                    f"forget() of the method {self.name} needs {first} as its first argument, "
                    f"as in {self._function.__qualname__}.forget({first}, {args[0]!r:.60})"
                )

    def _order(self, orders: list[Form], args: Any, kwargs: Any) -> bytes:
        """Return the end of a call's key, /oORDER, if it has one. orders: those of its dicts."""
        if self._handling and self._is_ambiguous(args, kwargs):
            orders.append([len(args), *sorted(kwargs)])
        if self._handling and self._may_hide_a_default(args, kwargs):
            orders += self._defaults
        return b"/o" + digest_of(json_of(orders)).encode() if orders else b""

    def _check(self) -> None:
        first = next(iter(self._names), "")
        if self._choose is None:
            if first in ("self", "cls") and first not in self._ignored and not self._allow_pickle:
                raise InvalidArgument(
                    f"{self.name} is a method: its results need key=, or ignore=({first!r},) if "
                    "they are the same for all objects, or allow_pickle=True"
                )
        elif not callable(self._choose):
            raise InvalidType(f"key must be a function of the arguments, not {self._choose!r}")

    def _arguments(self, args: Any, kwargs: Any) -> tuple[tuple[str, ...], Iterable[Any]]:
        """Return the names and values that identify a call without key=. Raises TypeError."""
        try:
            bound = self._signature.bind(*args, **kwargs)
        except TypeError as error:
            decorator = decorator_name(self._function)
            if decorator is None:
                raise
            if self._ignored:
                raise InvalidType(
                    f"the arguments don't fit {self.name} ({error}), so ignore= cannot find its "
                    f"arguments: if the decorator {decorator} changes them, use key= instead"
                ) from None
            return _AS_GIVEN, (args, kwargs)
        bound.apply_defaults()
        return self._names, bound.arguments.values()

    def _is_ambiguous(self, args: Any, kwargs: Any) -> bool:
        """Return whether a decorator can tell this call from a simpler one with the same digest.

        Raises InvalidType if it may have moved another argument to the place of an ignored one.
        """
        if not self._fits(args, kwargs):
            # The digest of such a call already has the arguments exactly as they were given.
            return False
        parameters = self._signature.parameters
        names = [name for name, each in parameters.items() if each.kind in _POSITIONAL]
        ignored = self._ignored.intersection(names[: len(args)]) - {"self", "cls"}
        if ignored and self._fits((None, *args), kwargs):
            decorator = decorator_name(max(decorators_of(self._function), key=handling_of))
            raise InvalidType(
                f"memoize() cannot tell whether the decorator {decorator} adds an argument to "
                f"{self.name}. If it does, ignore= leaves out another one than {min(ignored)}. "
                "Use key= instead, or give that argument by name"
            )
        if kwargs and self._handling is Handling.CHANGES:
            return True
        given = dict(zip(names, args, strict=False)) | kwargs
        counted = (given.keys() & parameters.keys()) - self._ignored
        return any(self._is_default(given[name], parameters[name]) for name in counted)

    def _may_hide_a_default(self, args: Any, kwargs: Any) -> bool:
        """Return whether a decorator can make the function use a default that the digest lacks."""
        try:
            given = self._signature.bind(*args, **kwargs).arguments
        except TypeError:
            return True
        parameters = self._signature.parameters
        return self._handling is Handling.CHANGES and any(
            parameters[name].default is not Parameter.empty for name in given.keys() - self._ignored
        )

    @cached_property
    def _defaults(self) -> list[Form]:
        """The forms of the defaults, by which the functions of a factory may differ."""
        forms = BoundForms(self._ignored)
        defaults = [
            bound_default(name, each.default, Keyless.BY_CLASS)
            for name, each in self._signature.parameters.items()
            if each.default is not each.empty and name not in self._ignored
        ]
        variables = forms.of_own(defaults)
        forms.check(self.name, self._ignored)
        return [*variables, *forms.orders]

    def _fits(self, args: Any, kwargs: Any) -> bool:
        with suppress(TypeError):
            self._signature.bind(*args, **kwargs)
            return True
        return False

    def _is_default(self, value: Any, parameter: Parameter) -> bool:
        if type(value) is type(parameter.default):
            json = ArgumentForms(self.name, self._ignored, self._allow_pickle).json_of
            with suppress(InvalidType):
                return json(value, parameter.name) == json(parameter.default, parameter.name)
        return False

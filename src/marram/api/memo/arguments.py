"""The forms of a call's arguments. They are those of bound values (bound.py), but stricter.

A bound value that does not count, or counts only by its class, is refused as an argument, also if
it is bound into a function that is passed. So is a view or a queue, whose name says nothing about
its content. And since a program passes different values in turn, more things count:

* the globals that a lambda reads, such as the variable of a script's loop
* the code of any function, and that of the program's decorators around it
* the attributes of a class, such as `class Config: rate = 0.1`

With allow_pickle=True, a part that would be refused counts by the hash of its pickle (pickles.py).

Not here: the key that is made of them (keys.py).
Threading: each object by one thread at a time.
"""

from __future__ import annotations

from collections.abc import Callable, Set
from types import CellType, FunctionType
from typing import Any, Final

from marram.api.codecs.plain_classes import full_name
from marram.api.memo.bound import Bound, BoundForms, Keyless
from marram.api.memo.classes import attributes_of
from marram.api.memo.code import code_hash
from marram.api.memo.forms import NOTHING, Form, json_of, package_of
from marram.api.memo.layers import is_from_library
from marram.api.memo.pickles import digest_of_pickle
from marram.api.memo.uses import uses_of
from marram.errors import InvalidType
from marram.foundation.env.alarms import is_alarm
from marram.foundation.native.stack import check_stack

CHOSEN: Final = "key="
"""The argument name under which the result of key= is hashed. No parameter can be called so."""


class ArgumentForms(BoundForms):
    """Makes the forms of one call's arguments, and refuses a value that has none."""

    def __init__(self, function: str, ignored: Set[str], allow_pickle: bool) -> None:
        """function: the memoized function's name."""
        super().__init__(ignored)
        self._memoized = function
        self._allow_pickle = allow_pickle
        # This numbers each visited class, by its id(), because classes can refer to each other in a
        # cycle.
        self._classes: dict[int, int] = {}

    def json_of(self, value: Any, name: str) -> bytes:
        """Return the bytes of an argument's form. Raises InvalidType."""
        known = len(self.orders)
        try:
            return json_of(self.of(value, name))
        except RecursionError:
            # Raise RecursionError if the caller's own recursion has used up the stack.
            check_stack()
            # Drop the dicts' key orders that the failed attempt has recorded. Their number depends
            # on the depth of the stack, so they would make the cache key vary.
            del self.orders[known:]
        return json_of(self._by_pickle(value, name, "contains itself, or is nested too deeply"))

    def _other(self, value: Any, path: str) -> Form:
        kind = type(value)
        is_sentinel = kind is object and self._keyless is not Keyless.BY_CLASS
        if is_sentinel or kind.__name__ == "_NoValueType":
            # A sentinel, such as object() or numpy's _NoValue, stands for "not given".
            return NOTHING
        is_ours = any(package_of(base) == "marram" for base in kind.__mro__)
        form = NOTHING if is_ours else super()._other(value, path)
        return self._unknown(value, path) if form is NOTHING else form

    def _fields_of(self, kind: type) -> tuple[Form, ...]:
        if id(kind) in self._classes:
            return ("again", self._classes[id(kind)])
        self._classes[id(kind)] = len(self._classes)
        attributes: list[Form] = []
        for name, value in attributes_of(kind).items():
            nested = self._fields_of(value) if issubclass(type(value), type) else ()
            attributes.append([name, *self._if_it_has_a_key(value, ""), *nested])
        return *super()._fields_of(kind), attributes

    def _unknown(self, value: Any, path: str) -> Form:
        why = f"is of type {full_name(type(value))}, which has no key"
        return self._by_pickle(value, path, why)

    def _parts(self, layers: list[Any], path: str) -> tuple[list[Form], list[Bound]]:
        names, bound = super()._parts(layers, path)
        for layer in layers:
            is_own = layer is layers[-1] or not is_from_library(layer)
            if type(layer) is FunctionType and is_own:
                names.append(code_hash(layer.__code__))
                if layer.__code__.co_name == "<lambda>":
                    read = filter(layer.__globals__.__contains__, _globals_read(layer))
                    bound += [Bound(name, CellType(layer.__globals__[name])) for name in read]
        return names, bound

    def _from_factory(self, kind: type, path: str) -> list[Form]:
        return self._as_bound(kind, path, lambda forms: forms._from_factory(kind, path))

    def _attribute(self, value: Any, path: str) -> Form:
        bound = Bound(path, CellType(value))
        return self._as_bound(value, path, lambda forms: [forms._read(bound, path)])[0]

    def _as_bound(
        self, value: object, path: str, read: Callable[[BoundForms], list[Form]]
    ) -> list[Form]:
        """Return the forms of a part that, like a closure, may hold a lock, logger or handle."""
        forms = BoundForms(self._ignored)
        forms.code, forms.places = self.code, self.places
        found = read(forms)
        if forms._doubts and self._allow_pickle:
            return [self._unknown(value, path)]
        forms.check(self._memoized, self._ignored)
        self.orders += forms.orders
        return found

    def _by_pickle(self, value: object, path: str, fault: str) -> Form:
        """Return the hash of a value's pickle as its form, if allow_pickle permits that.

        Otherwise raises InvalidType. fault: why the value has no other form, for that message.
        """
        more = ". With allow_pickle=True, most objects count by their pickle"
        if type(value) is object:
            more = ". allow_pickle=True does not help, because all sentinels have the same pickle"
        elif self._allow_pickle:
            try:
                return ["pickle", digest_of_pickle(value, self._meet_layer)]
            except Exception as error:  # a __reduce__() may raise anything
                if is_alarm(error):
                    raise
                more = f". Its pickle cannot count either: {error}"
        if path.startswith(CHOSEN):
            raise InvalidType(
                f"the result of the key= function of {self._memoized}, or a part of it, "
                f"{fault}{more}"
            )
        raise InvalidType(
            f"the argument {path} of {self._memoized} {fault}: pass key= a function that returns "
            f"what identifies it, or name it in ignore={more}"
        )


def _globals_read(function: FunctionType) -> list[str]:
    uses = uses_of(function.__code__)
    return sorted({use.name for use in (*uses.reads, *uses.logged) if use.is_global})

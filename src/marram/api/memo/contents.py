"""The content of a library's object that is data, such as a fitted model or a template.

Only the objects of known packages count so. Nothing in an object shows that it is data: many have
no lock or socket, and still hold a timestamp, an address, or a list in the order of a set. Each run
would then compute all results again.

Not here: all other objects (replaced.py), and which objects a function reaches (reach.py).
Threading: any thread.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any, Final

from marram.api.codecs.differences import SCALARS
from marram.api.memo.arrays import is_array
from marram.api.memo.checks import Checks
from marram.api.memo.forms import digest_of, package_of, state_of
from marram.api.memo.replaced import hash_of, parts_of
from marram.foundation.env.alarms import ignoring

# For each known package, these are the attributes that have times or addresses, or that use fills.
_UNCOUNTED: Final = {
    "jinja2": ("_module", "_uptodate", "cache"),
    "json": (),
    "scipy.sparse": ("_has_canonical_format", "_has_sorted_indices"),
    "sklearn": ("_stop_words_id", "cv_results_"),
    "textwrap": (),
}
# A float with such a name says when a model was fitted, or how long that took.
_TIME: Final = re.compile("duration|elapsed|second|start|time|_at_?$")
# Inside a known object, these packages' objects count too. Any other counts by its class.
_PLAIN: Final = ("builtins", "collections", "functools", "markupsafe", "numpy", "re")
# Hashing this many parts takes a few seconds.
_PARTS_MAX: Final = 2_000_000
# Each call checks this many attributes of an object and its nearest parts, to notice a new fit().
_CHECKS_MAX: Final = 100


def content_hash(value: object, checks: Checks) -> str | None:
    """Return a hash that is equal in all processes; None if the object's package is not known.

    checks: gets checks of the object's attributes.
    """
    checked = 0

    def parts(part: Any) -> Iterable[object]:
        nonlocal checked
        kind = type(part)
        if kind in (set, frozenset):
            return sorted(ascii(each) for each in part if type(each) in SCALARS)
        if is_array(kind) and not part.dtype.hasobject:
            return str(part.dtype), part.shape, digest_of(part.tobytes())
        # The state of a random generator changes with its use, and most are not seeded.
        is_plain = package_of(kind) in _PLAIN and not kind.__module__.startswith("numpy.random")
        # Compiled code may hide an object's content.
        with ignoring(Exception):
            if is_plain or issubclass(kind, type):
                return parts_of(part)
            if packages := _known_packages(kind):
                # These trees of scikit-learn also hold counts of their queries.
                if kind.__name__ in ("BallTree", "KDTree"):
                    return part.get_arrays()[:1]  # type: ignore[no-any-return]
                state = state_of(part, [name for each in packages for name in _UNCOUNTED[each]])
                state = [(k, v) for k, v in state if not (type(v) is float and _TIME.search(k))]
                for name, item in state if checked < _CHECKS_MAX else ():
                    checks.field(part, name, item)
                checked += len(state)
                return parts_of(part, state)
        return ()

    return hash_of(value, parts, _PARTS_MAX) if _known_packages(type(value)) else None


def _known_packages(kind: type) -> set[str]:
    modules = [f"{base.__module__}." for base in kind.__mro__]
    return {name for name in _UNCOUNTED if any(each.startswith(f"{name}.") for each in modules)}

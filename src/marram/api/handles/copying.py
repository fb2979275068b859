"""What copy.copy() and copy.deepcopy() do with a collection or a typed view.

Python's default would return a second view of the same stored data, so that changing the "copy"
changed the store. A pickle is such a second view, which is its purpose.

deepcopy() is refused, because it also reaches a view inside an object that writes through it. With
plain contents in its place, those writes would be lost without an error.

Threading: as the handle.
"""

from __future__ import annotations

from typing import NoReturn

from marram.errors import InvalidType


class Copying:
    """A base for views of stored data. A subclass that can read its contents overrides __copy__."""

    __slots__ = ()

    def __copy__(self) -> object:
        raise InvalidType(
            f"a copy of this {type(self).__name__} would change the same stored data: "
            "read its contents into a dict, list or set, or use this object itself"
        )

    def __deepcopy__(self, memo: object) -> NoReturn:
        raise InvalidType(
            f"this {type(self).__name__} cannot be deep-copied, because writes to the copy would "
            "not be stored: read its contents into a dict, list or set, or use this object itself"
        )

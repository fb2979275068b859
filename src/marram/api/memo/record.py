"""Records which code first used a function's name and version, and warns if other code does.

    marram-memo/NAME/VERSION/PYTHON/claim    the hash of the code (code.py), a space, its file

* A process checks the record before it first returns a result. So code that has only ever raised
  leaves none, and can be corrected without a warning.
* The first record stays until forget_all() deletes it. That counts no key that ends with /claim as
  a result.
* If a record is lost or cannot be written, only the warning is lost: no result's key depends on it.

Threading: any thread or task. First calls that overlap each check the record.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import PurePath
from types import FunctionType
from typing import Final

from marram.api.handles.warning import warn_once
from marram.api.memo.code import PYTHON
from marram.api.memo.layers import layers_of
from marram.api.recipes.coroutines import AnyHandle, done
from marram.errors import Error

_NO_FILE: Final = "an interactive session"


class Record:
    """What this process would record for one function.

    is_checked: whether it has been compared with the stored record.
    """

    def __init__(self, function: object, name: str, prefix: bytes, code_hash: str) -> None:
        """prefix: the prefix of the function's keys, which has its name and version."""
        inner = layers_of(function)[-1]
        # co_filename would not do, because it changes with each run of a notebook's cell.
        file = inner.__globals__.get("__file__") if type(inner) is FunctionType else None
        self._file = str(file or _NO_FILE).encode(errors="replace").decode()
        self._name = name
        self._hash = code_hash
        self._key = prefix + f"{PYTHON}/claim".encode()
        self.is_checked = False

    async def first(self, db: AnyHandle) -> bytes | None:
        """Return the stored record. If there is none, store this one, unless that has to wait."""
        with suppress(Error):
            if (found := await done(db.get(self._key))) is not None:
                return found
            own = f"{self._hash} {self._file}".encode()
            outcome = await done(db.commit_if({self._key: None}, {self._key: own}, timeout=0))
            return outcome.values.get(self._key)
        return None

    def check(self, first: bytes | None) -> None:
        """Warn if what first() has returned is the record of other code."""
        code_hash, _, file = (first or b"").decode(errors="replace").partition(" ")
        # Two scripts may have the same code but different globals. Compare only their file names,
        # because a script may have been moved.
        is_other_script = self._name.startswith("__main__.") and (
            PurePath(file).name != PurePath(self._file).name
        )
        if first is not None and code_hash == self._hash and is_other_script:
            warn_once(
                f"memoize() may return another script's results for {self._name}, because the "
                f"first function of that name was in {file}. Pass name=: the same one if they are "
                "to share their results, or else one for each"
            )
        elif first is not None and code_hash != self._hash:
            cause = (
                "its code, its key= or the format of its results was edited"
                if file == self._file
                else f"the first function of that name was another one, in {file}"
            )
            # The text includes the hashes, so that each further edit in a notebook gets its own
            # warning.
            warn_once(
                f"memoize() may return other code's results for {self._name}, because {cause} "
                f"(hash {code_hash:.8}, now {self._hash:.8}). Raise version= after an edit, give "
                "another function its own name=, or pass track_code=True, which does both"
            )
        self.is_checked = True

"""The file `backup.places`: the folders that a store is backed up to, and how far each one reaches.

Between two runs, any program may open the store. The file makes it keep the log that the next run
needs, up to a limit (history.py). It is only a hint: without it, that run makes a full copy.

Not here: the runs (bucket/folder.py).
Threading: any thread. A writer has the directory's lock, and makes one run at a time.
"""

from __future__ import annotations

import json
import logging
from contextlib import closing
from typing import Final, NamedTuple

from marram.foundation.env import layout
from marram.foundation.env.api import Env
from marram.storage.store.history import History

_logger = logging.getLogger("marram.backup")

_KEPT_PLACES: Final = 16


class Place(NamedTuple):
    """A folder at its last run: its last batch, and whether it was on another disk.

    The directory of a file:// URL has the sequence -1, for which no log is kept.
    """

    sequence: int
    is_on_other_disk: bool


def read_places(env: Env, directory: str) -> dict[str, Place]:
    """Return a store's folders by their paths; none if the file is missing or cannot be read."""
    path = f"{directory}/{layout.BACKUP_PLACES}"
    try:
        if not env.exists(path):
            return {}
        with closing(env.open(path)) as file:
            rows = json.loads(file.read(file.size(), 0))
        return {str(root): Place(int(sequence), bool(apart)) for root, sequence, apart in rows}
    except (OSError, ValueError, TypeError) as error:
        _logger.warning("%s cannot be read, so no log is kept for the next backup: %s", path, error)
        return {}


def check_mounted(env: Env, directory: str, root: str, *, is_on_other_disk: bool) -> None:
    """Raise OSError if a place was on another disk at its last run, and is on the store's now."""
    last = read_places(env, directory).get(root)
    if last is not None and last.is_on_other_disk and not is_on_other_disk:
        raise OSError(
            f"{root} is now on the store's own disk: mount its disk again, or name another "
            f"folder. If it is meant to be there, delete {directory}/{layout.BACKUP_PLACES}"
        )


def record_place(env: Env, directory: str, history: History, root: str, place: Place) -> None:
    """Record a run. A failure is only logged, because the run's backup is complete."""
    before = read_places(env, directory)
    others = [each for each in before.items() if each[0] != root]
    places = dict([*others, (root, place)][-_KEPT_PLACES:])
    history.backed_up = [each.sequence for each in places.values()]
    if places == before:
        return
    text = json.dumps([[path, *each] for path, each in places.items()]).encode() + b"\n"
    try:
        layout.write_new(env, f"{directory}/{layout.NEW_BACKUP_PLACES}", lambda _: text)
        layout.put_in_place(env, directory, layout.NEW_BACKUP_PLACES, layout.BACKUP_PLACES)
    except OSError as error:
        _logger.warning("the backup to %s could not be recorded in the store: %s", root, error)

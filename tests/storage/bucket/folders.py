"""What `marram restore` and `marram backup --list` do with a folder, and what 0.10 did to one."""

from __future__ import annotations

from contextlib import closing

from marram.foundation.env import layout
from marram.foundation.env.api import Env
from marram.storage.bucket import restore as from_archive
from marram.storage.bucket.choice import choose, series_in
from marram.storage.bucket.folder import archive_in
from marram.storage.log.writer import LogWriter
from marram.storage.store.backup_end import Record, reach_of, write_record
from marram.storage.store.store import Store
from marram.storage.tools.folder import Backup, archives_in, is_folder
from marram.storage.tools.restore import Reached, RestorePoint, restore


def restore_from(env: Env, source: str, target: str, to: RestorePoint | None = None) -> Reached:
    """Restore a folder, or one of its archives or stores."""
    path = choose(env, source, to) if is_folder(env, source) else source
    if path in archives_in(env, path.rpartition("/")[0]):
        return from_archive.restore(archive_in(env, path), target, to=to)
    return restore(env, path, target, to=to, is_in_series=path != source)


def periodic_backups(env: Env, root: str) -> list[Backup]:
    """Return the series of a folder's archives."""
    return [series for path in archives_in(env, root) for series in series_in(env, path)]


def extend(store: Store, target: str) -> None:
    """Append a store's new writes to its backup in `target`, as releases up to 0.10 did."""
    env, time_ms, reach = store.env, store.covered_ms(), reach_of(store.env, target)
    end = reach.last
    epoch = store.history.mark(end.sequence).epoch
    with closing(env.open(layout.log_path(target, 0), write=True)) as file:
        log = LogWriter(file, reach.headers[0], end.offset, end.offset, epoch, end.chain)
        store.history.copy(end.sequence, store.last, log)
        log.sync()
        log.write_sync_point(store.last, store.epoch, time_ms)
        log.trim()
    write_record(env, target, Record(store.last, log.chain, time_ms, reach.record.ahead_ms))

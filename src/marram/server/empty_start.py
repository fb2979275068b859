"""What a server does with its backups before it begins a store: restore them, or refuse to begin.

A server that founds a store waits for the place of its backups to answer. A node with a list asks
only when it is about to found a shard, so it joins a running one even while the bucket is down.

Not here: the rule and its messages (storage/bucket/lost.py). That module is imported only by a
server that has backups, because the owner of a shared directory must start quickly.
Threading: the thread that starts the server.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from marram.errors import InvalidArgument
from marram.foundation.env.api import Env
from marram.foundation.env.paths import absolute
from marram.server.config import ServerConfig
from marram.server.node.maintenance.backups import plan_of
from marram.storage.bucket.plan import BackupPlan
from marram.storage.store.store import Store

if TYPE_CHECKING:
    from marram.storage.bucket.lost import Question


def follows(config: ServerConfig) -> bool:
    """Whether a server with an empty directory gets its data, or its slots, from other servers."""
    return config.replica_of not in ("", "none") or config.cluster not in ("", "new")


def restore_if_empty(config: ServerConfig, env: Env, directory: str) -> None:
    """Restore the store from a bucket if the options name one, and the directory has no store."""
    upstream = config.replica_of if "://" in config.replica_of else ""
    if not config.restore_from and not upstream:
        return
    from marram.storage.bucket import lost, restore
    from marram.storage.bucket.archive import Archive
    from marram.storage.bucket.restore import Purpose

    source = Archive.open(env, config.restore_from or upstream, config.backup_key_file)
    engine = config.store_options().engine
    if follows(config):
        purpose = Purpose.FOLLOW
        restore.restore_if_empty(source, directory, purpose, engine, may_begin_empty=not upstream)
        return
    # A node that founds a cluster may really be a wiped node of a running shard. So it takes the
    # bucket over only once it leads, and not at the restore.
    # So does a primary that needs replicas, which must first confirm that it lacks no write.
    takes_over = config.restore_from == config.backup_to and not config.cluster
    if takes_over and not config.replica_of:
        lost.check_has_no_successor(source, directory)
    purpose = Purpose.TAKE_OVER if takes_over and not config.needs_replicas else Purpose.RESUME
    url = config.backup_to
    target = Archive.open(env, url, config.backup_key_file) if url else None
    lost.restore_at_start(source, target, directory, purpose, engine, lost.OF_SERVER)


def check_may_found(config: ServerConfig, env: Env, of_programs: BackupPlan | None) -> None:
    """Raise InvalidArgument if the backups are a lost store's (rule backups-witness).

    of_programs: the backup of a shared directory's owner. Raises what Question.wait() raises.
    """
    question, why = _is_lost(config, env, of_programs)
    if question is None or not question.wait():
        return
    if of_programs is None:
        others, way = "replicas", "promote the newest, and start this server with --replica-of"
        if config.cluster:
            others, way = "other nodes", "join them with --cluster PEER"
        why += f". But if it has {others}, a restore may lack their last writes: {way}"
    raise InvalidArgument(why)


def witness_of_list(config: ServerConfig, store: Store) -> Callable[[], str]:
    """Return Founding.why_lost for a node with a list, which has restored as if it only joined."""
    question, why = None, ""
    if config.restore_from in ("", config.backup_to):
        if not store.last:
            question, why = _is_lost(config, store.env, None)
    else:
        from marram.storage.bucket import lost
        from marram.storage.bucket.archive import Archive

        if not store.last:
            why = lost.why_not_restored(config.restore_from, lost.OF_SERVER)
        elif config.backup_to:
            target = Archive.open(store.env, config.backup_to, config.backup_key_file)
            question = lost.is_ahead(target, store.last)
            why = lost.why_superseded(config.restore_from, config.backup_to, lost.OF_SERVER)
    return lambda: why if question is None or question.poll() else ""


def _is_lost(
    config: ServerConfig, env: Env, of_programs: BackupPlan | None
) -> tuple[Question | None, str]:
    """Return the question whether a lost store has left backups, and the refusal if it has."""
    settings, directory = config.node_settings(None, ""), absolute(config.dir)
    plan, folder = of_programs or plan_of(settings, env), settings.backup_dir
    if plan is None and not (folder and settings.backup_every_s):
        return None, ""
    from marram.storage.bucket.lost import has_backups, has_periodic_backups, why_lost

    if plan is None:
        return has_periodic_backups(env, folder), why_lost(directory, folder, "--backup-dir")
    option = "backup_to" if of_programs else "--backup-to"
    return has_backups(plan.open_archive(env), option), why_lost(directory, plan.url, option)

"""A store's statistics, gathered from its parts.

Not here: what an engine adds to them, and their form in INFO (server/node/info.py).
Threading: any thread.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from marram.foundation.coding.batch import DATABASES

if TYPE_CHECKING:
    from marram.storage.store.store import Store


def stats_of(store: Store) -> dict[str, Any]:
    """See Store.stats()."""
    engine = store.engine  # once: a hand-over may replace it meanwhile
    positions, spaces = store.positions, engine.spaces
    with store.lock:
        eviction = store.eviction.stats(engine)
    figures = store.group_commit.figures
    return {
        "engine": engine.name,
        "durability": store.options.durability,
        "directory": store.directory,
        "num_keys": sum(space.estimate_count() for space in spaces[:DATABASES]),
        "data_bytes": engine.data_bytes(),
        "position": store.position._asdict(),
        "unsettled_batches": positions.last - positions.committed,
        "durable_sequence": positions.durable,
        "read_only": store.read_only,
        "keyspaces": {
            str(number): {
                "keys": space.estimate_count(),
                "volatile_keys": space.volatile,
                "data_bytes": space.data_bytes,
            }
            for number, space in enumerate(spaces)
            if space.estimate_count()
        },
        "expired_keys": store.expiry.count,
        "eviction": eviction,
        "generation": store.generations.number,
        "log": {
            "number": store.group_commit.log.number,
            "bytes": store.logs.live_bytes(),
            "groups": store.positions.group_count,
            "batches": positions.committed - store.recovered.last_sequence,
        },
        "history": store.history.stats(),
        "stalls": {"count": figures.stalls, "ms": figures.stall_ns // 1_000_000},
        "sync": {
            "count": figures.syncs,
            "mean_us": figures.sync_sum_ns // max(1, figures.syncs) // 1000,
            "max_us": figures.sync_max_ns // 1000,
        },
        "checkpoint": store.checkpointer.stats(),
        "recovery": {
            "replayed_batches": store.recovered.replayed_batches,
            "cut_bytes": store.recovered.cut_bytes,
        },
        "failure": None if store.failure is None else str(store.failure),
        "failed_threads": dict(store.env.failed_threads),
        **({} if store.backup is None else {"backup": store.backup.figures()}),
        **engine.stats(),
    }

"""Turns the long log of an lsm store that is being restored into tables.

Opening a store reads its log into memory. A running store keeps that log short, but a backup's has
all the writes since its copy, such as a whole bulk load. So a restore flushes it step by step.

The directory is no store yet, so a crash in between loses nothing.

Not here: compacting these tables, which the store does once it is opened.
Threading: one thread, which holds the directory's lock.
"""

from __future__ import annotations

from contextlib import closing, nullcontext
from functools import partial
from threading import RLock
from typing import Final

from marram.foundation.coding.batch import Batch
from marram.foundation.env import layout
from marram.foundation.env.api import Env
from marram.foundation.knobs import knob
from marram.foundation.options import Options
from marram.storage.engines import choice as engines
from marram.storage.engines.contract import EngineContext, Origin
from marram.storage.log.decoder import LogDecoder
from marram.storage.log.writer import LogWriter
from marram.storage.store.compression import with_compression
from marram.storage.store.recovery import generation_headers, header_at

STEP_BYTES: Final = knob("tools.long_log.step_bytes", 32 << 20)
"""The bytes of log that are flushed into one table. A log of up to twice this is not flushed."""


def flush_long_log(env: Env, directory: str, generation: int) -> int:
    """Return the generation that the store begins with. Raises Corruption, OSError."""
    numbers = layout.numbered(env.list_dir(directory))["logfile"]
    paths = [layout.log_path(directory, number) for number in numbers]
    is_long = sum(layout.size_of(env, path) for path in paths) > 2 * STEP_BYTES
    if not is_long or engines.engine_of(env, directory, generation) != engines.LSM:
        return generation
    headers = generation_headers(env, directory, generation, numbers)
    store_id, options = headers[0].store_id, with_compression(env, directory, Options())
    context = EngineContext(
        env, directory, options, RLock(), lambda: 0, lambda: 0, lambda: False, nullcontext
    )
    engine, origin = engines.load(env, directory, generation, store_id, options)

    def flush(log: LogDecoder, batches: list[Batch], sequence: int) -> None:
        nonlocal generation, origin
        # Skip the batches that the checkpoint already contains.
        if sequence < origin.sequence:
            return
        engine.replay(batches, sequence)
        engine.end_replay()
        origin = Origin(store_id, log.batch_epoch, sequence, log.time_ms, log.chain)
        before, generation = generation, max(generation, numbers[-1]) + 1
        new = engine.begin_generation(context, generation, sequence)
        new.write(origin, lambda: None, None)
        with new.switching():
            pass
        new.end(True)
        env.remove(layout.checkpoint_path(directory, before))

    limits = [*(header.previous_end for header in headers[1:]), None]
    with closing(engine):
        engine.resume()
        for header, path, limit in zip(headers, paths, limits, strict=True):
            with closing(env.open(path)) as file:
                log = LogDecoder(file, header, limit or 0, limit)
                log.replay(partial(flush, log), origin.sequence, STEP_BYTES)
            env.remove(path)
    LogWriter.create(env, directory, header_at(origin, generation, log.epoch), 0, spare=0).close()
    return generation

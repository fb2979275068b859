"""Runs merges in a helper process, so that they don't compete with requests for the interpreter.

Both ends are here. MergeRunner starts the helper when it is first needed, and keeps it. main() is
the helper's loop. A merge gives the same result, apart from the tables' random stamps, or raises
the same error, whether it runs in the helper or inline.

If run() raises, no file of the merge is left, even if the helper was killed: the runner waits for
the helper to exit, then removes every file that has one of the task's numbers.

Only the thread in run() ever waits for the helper. A few times a second it checks whether the merge
is still wanted, and kills the helper if not, or after close(). If the helper is silent for
SILENT_S, as a stopped process is, a warning is logged. The helper exits when its parent does, even
in the middle of a merge, because the progress message that it sends every PROGRESS_MS then fails.

Merges run inline, in the thread that called run(), if the env starts no processes. They also do if
the helper has another version, because marram was upgraded on disk, or if it died twice in a row.

An inline merge competes with the program for the GIL: beside a busy thread it takes nine times as
long. In the helper it keeps its speed, and so does that thread. The price is a start of up to
70 ms, and 16 MB of memory when idle, or 27 MB while it merges tables of 32 MB.

A message is its length (u32, little-endian) followed by JSON. Bytes are sent as Latin-1 strings,
and tables as version edits (edit.py). The helper begins with *hello*, then answers each task with
*progress* messages and one *outcome* or *error*. Both ends have the same version, so the messages
need not stay compatible.

Not here: the merge itself (merge.py).

Threading: run() by one thread at a time; close() by any.
"""

from __future__ import annotations

import json
import logging
import struct
import threading
import traceback
from collections.abc import Callable
from contextlib import suppress
from itertools import groupby
from typing import Any

from marram import errors
from marram.errors import Closed, Corruption, Error
from marram.foundation.env.api import Channel, Child, Env
from marram.storage.engines.lsm.compaction import merge
from marram.storage.engines.lsm.compaction.job import Boundary, Job
from marram.storage.engines.lsm.compaction.merge import Cancelled, MergeResult, MergeTask
from marram.storage.engines.lsm.files.new_files import remove_tables
from marram.storage.engines.lsm.versions.edit import decode_edit, encode_edit
from marram.storage.engines.lsm.versions.meta import TableMeta
from marram.storage.engines.lsm.versions.version import VersionEdit
from marram.storage.engines.sstable.writer import TableOptions
from marram.version import __version__

PROGRESS_MS = 50
"""How often the helper reports its progress, and so how soon a cancelled merge ends."""

SILENT_S = 10
"""A helper that is silent for this long causes a warning. It may be waiting for the disk."""

MAX_MESSAGE_BYTES = 1 << 30
"""The size limit of a message. A task has some bytes per table, a result some per expired key."""

_MODULE = "marram.storage.engines.lsm.compaction.worker"
_DEATHS = 2
_LENGTH = struct.Struct("<I")
_BYTES = "latin-1"

# Our errors that can be rebuilt from their text alone.
_ERRORS: dict[str, type[Error]] = {
    kind.__name__: kind
    for kind in (
        errors.Closed,
        errors.InvalidArgument,
        errors.InvalidType,
        errors.StoreFailed,
        errors.StoreFull,
        errors.UnsupportedFormat,
    )
}

_logger = logging.getLogger("marram.store")


class MergeRunner:
    """Runs merges one at a time, in a helper process if possible."""

    def __init__(self, env: Env) -> None:
        self._env = env
        self._lock = threading.Lock()
        self._child: Child | None = None  # guarded by _lock
        self._closed = False  # guarded by _lock
        self._inline = False  # guarded by _lock
        # How many helpers have died in a row. Only the thread in run() uses this count.
        self._deaths = 0
        self._greeted = False  # whether the child said hello; belongs to the thread in run()
        self._heard_ns = 0  # when the child's last message came; 0 while it has no task
        self._warned = False  # whether its silence was logged

    def run(
        self,
        task: MergeTask,
        progress: Callable[[int, int], None] | None = None,
        cancelled: Callable[[], bool] = lambda: False,
        meanwhile: Callable[[], None] = lambda: None,
    ) -> MergeResult:
        """Like merge.run(). With a helper, the callbacks are called every PROGRESS_MS.

        meanwhile: called again and again during the merge; without a helper, once before it.

        Raises Closed if the runner was closed before, Cancelled after cancelled() or close(), and
        what merge.run() raises.
        """
        is_second = False
        while (child := self._get_child()) is not None:
            try:
                answer = self._ask(child, task, progress, cancelled, meanwhile)
            except _Died as death:
                self._after_death(child, task, death)
                continue
            except BaseException:
                self._drop(child)
                remove_tables(self._env, task.directory, task.outputs)
                raise
            finally:
                self._heard_ns = 0
            if isinstance(answer, FileExistsError) and not is_second:
                # The helper process of a killed store owner ran on briefly, and created files with
                # this task's output numbers. Remove those files, and try once more.
                is_second = True
                remove_tables(self._env, task.directory, task.outputs)
                continue
            if isinstance(answer, Exception):
                raise answer
            return answer
        meanwhile()
        return merge.run(
            self._env, task, progress=progress, cancelled=lambda: self._closed or cancelled()
        )

    def close(self) -> None:
        """End the helper. The run() of a merge in flight raises Cancelled. Idempotent."""
        with self._lock:
            self._closed = True
            child, self._child = self._child, None
        if child is not None:
            child.kill()

    @property
    def silent_s(self) -> int:
        """For how many seconds the helper has reported nothing about its merge."""
        heard_ns = self._heard_ns
        return (self._env.monotonic_ns() - heard_ns) // 10**9 if heard_ns else 0

    @property
    def pid(self) -> int | None:
        """The helper's process id, None while there is none."""
        child = self._child
        return child.pid if child is not None else None

    def _get_child(self) -> Child | None:
        """Return the helper, starting it if needed; None to run inline. Raises Closed."""
        with self._lock:
            if self._closed:
                raise Closed("compactions have ended")
            if self._inline or self._child is not None:
                return self._child
            try:
                self._child = self._env.spawn(_MODULE)
            except OSError as error:  # no memory, or no more processes
                _logger.warning("no helper process, so this process compacts: %s", error)
                # Leave _inline unset, so that the next merge tries to start a helper again.
                return None
            self._greeted = False
            self._inline = self._child is None
            return self._child

    def _ask(
        self,
        child: Child,
        task: MergeTask,
        progress: Callable[[int, int], None] | None,
        cancelled: Callable[[], bool],
        meanwhile: Callable[[], None],
    ) -> MergeResult | Exception:
        """Run a task in the helper; return its result or its error. Raises _Died, Cancelled."""

        def wait() -> None:
            if self._closed or cancelled():
                raise Cancelled
            if self.silent_s >= SILENT_S and not self._warned:
                self._warned = True
                _logger.warning(
                    "the compaction process, pid %d, has reported nothing for %d s: it may have "
                    "been stopped, or be waiting for the disk",
                    child.pid,
                    self.silent_s,
                )

        def receive() -> dict[str, Any]:
            message = _receive(child, wait)
            self._heard()
            return message

        self._heard()
        wait()
        if not self._greeted:
            self._greet(receive())
        _send(child, {"task": _pack_task(task)}, wait)
        while True:
            meanwhile()
            message = receive()
            if (amounts := message.get("progress")) is not None:
                if cancelled():
                    raise Cancelled
                if progress is not None:
                    progress(*amounts)
                continue
            self._deaths = 0
            if "outcome" in message:
                return _unpack_outcome(message["outcome"])
            return _unpack_error(message["error"])

    def _heard(self) -> None:
        self._heard_ns = self._env.monotonic_ns()
        self._warned = False

    def _greet(self, hello: dict[str, Any]) -> None:
        if hello.get("hello") != __version__:
            # Don't retry: another helper would have the same wrong version.
            self._deaths = _DEATHS
            raise _Died(f"its version must be {__version__}, not {hello.get('hello')}")
        self._greeted = True

    def _after_death(self, child: Child, task: MergeTask, death: _Died) -> None:
        """Clean up after a helper that died. Raises Cancelled if close() killed it."""
        self._drop(child)
        remove_tables(self._env, task.directory, task.outputs)
        with self._lock:
            if self._closed:
                raise Cancelled from None
            self._deaths += 1
            self._inline = self._deaths >= _DEATHS
            _logger.warning(
                "the compaction process died (%s); %s",
                death,
                "compacting in this process from now on" if self._inline else "starting another",
            )

    def _drop(self, child: Child) -> None:
        """End the helper and forget it."""
        with self._lock:
            if self._child is child:
                self._child = None
        child.kill()


def main() -> None:
    """The helper process: run tasks until the parent has exited."""
    # These imports are local because they fail on some systems where an in-memory store works.
    from marram.foundation.env.children import parent_channel
    from marram.foundation.env.posix import parent_env

    channel = parent_channel()
    with suppress(_Died):
        serve(parent_env(), channel)


def serve(env: Env, channel: Channel) -> None:
    """Answer tasks. Raises _Died when the parent has exited; unfinished files then stay."""
    _send(channel, {"hello": __version__})
    while True:
        task = _unpack_task(_receive(channel)["task"])
        sent_ns = env.monotonic_ns()

        def report(read_bytes: int, written_bytes: int) -> None:
            nonlocal sent_ns
            now_ns = env.monotonic_ns()
            if now_ns - sent_ns >= PROGRESS_MS * 1_000_000:
                sent_ns = now_ns
                _send(channel, {"progress": [read_bytes, written_bytes]})

        def is_alone() -> bool:
            try:
                _send(channel, {"progress": [0, 0]})
            except _Died:
                return True
            return False

        answer: dict[str, Any]
        try:
            outcome = merge.run(env, task, progress=report, abandoned=is_alone)
            answer = {"outcome": _pack_outcome(outcome)}
        except _Died:
            raise
        except Exception as error:
            answer = {"error": _pack_error(error)}
        _send(channel, answer)


class _Died(Exception):
    """The process at the other end has exited, or has sent something invalid."""


# -- messages -------------------------------------------------------------------------------------


def _send(
    channel: Channel, message: dict[str, Any], wait: Callable[[], None] = lambda: None
) -> None:
    """Send a message. Raises _Died, and whatever wait() raises.

    wait: called while the other end is not reading.
    """
    text = json.dumps(message, ensure_ascii=False, separators=(",", ":"))
    data = text.encode(errors="surrogatepass")  # for paths that are not UTF-8
    try:
        channel.send(_LENGTH.pack(len(data)) + data, wait)
    except (EOFError, OSError) as error:
        raise _Died(str(error) or type(error).__name__) from error


def _receive(channel: Channel, wait: Callable[[], None] = lambda: None) -> dict[str, Any]:
    try:
        (size,) = _LENGTH.unpack(channel.receive(_LENGTH.size, wait))
        if size > MAX_MESSAGE_BYTES:
            raise _Died(f"a message of {size} bytes exceeds the size limit")
        message = json.loads(channel.receive(size, wait))
    except (EOFError, OSError) as error:
        raise _Died(str(error) or type(error).__name__) from error
    except ValueError as error:
        raise _Died(f"invalid message: {error}") from error
    if not isinstance(message, dict):
        raise _Died(f"invalid message: {message!r:.100}")
    return message


def _pack_task(task: MergeTask) -> dict[str, Any]:
    job, options = task.job, task.options
    inputs = tuple((level, table) for level, tables in job.inputs for table in tables)
    return {
        "directory": task.directory,
        "store_id": _text(task.store_id),
        "first_number": task.first_number,
        "numbers": task.numbers,
        "expired_ms": task.expired_ms,
        "rate_bytes_s": task.rate_bytes_s,
        "options": list(vars(options).values()),
        "kind": job.kind,
        "reason": job.reason,
        "inputs": _pack_tables(inputs),
        "output_level": job.output_level,
        "target_bytes": job.target_bytes,
        "grandparent_bytes": job.grandparent_bytes,
        "boundaries": [[_text(boundary.key), boundary.size_bytes] for boundary in job.boundaries],
        "below": [[_text(start), _text(stop)] for start, stop in job.below],
        "collect": list(job.collect),
        "kept_after": job.kept_after,
    }


def _unpack_task(message: dict[str, Any]) -> MergeTask:
    inputs = groupby(_unpack_tables(message["inputs"]), key=lambda entry: entry[0])
    job = Job(
        message["kind"],
        message["reason"],
        tuple((level, tuple(table for _, table in entries)) for level, entries in inputs),
        message["output_level"],
        message["target_bytes"],
        message["grandparent_bytes"],
        tuple(Boundary(_bytes(key), size_bytes) for key, size_bytes in message["boundaries"]),
        tuple((_bytes(start), _bytes(stop)) for start, stop in message["below"]),
        tuple(message["collect"]),
        message["kept_after"],
    )
    return MergeTask(
        message["directory"],
        _bytes(message["store_id"]),
        job,
        message["first_number"],
        message["numbers"],
        message["expired_ms"],
        TableOptions(*message["options"]),
        message["rate_bytes_s"],
    )


def _pack_outcome(outcome: MergeResult) -> list[Any]:
    return [
        _pack_tables(tuple((0, table) for table in outcome.tables)),
        [_text(key) for key in outcome.expired_keys],
        [outcome.rows_read, outcome.rows_written, outcome.bytes_read, outcome.bytes_written],
    ]


def _unpack_outcome(message: list[Any]) -> MergeResult:
    tables, expired_keys, counts = message
    return MergeResult(
        tuple(table for _, table in _unpack_tables(tables)),
        tuple(map(_bytes, expired_keys)),
        *counts,
    )


def _pack_error(error: Exception) -> dict[str, Any]:
    packed: dict[str, Any] = {
        "kind": type(error).__name__,
        "text": str(error),
        "trace": "".join(traceback.format_exception(error)),
    }
    if isinstance(error, Corruption):
        packed |= {"kind": "Corruption", "path": error.path, "offset": error.offset}
    elif isinstance(error, OSError) and error.errno is not None:
        packed |= {"kind": "OSError", "errno": error.errno, "strerror": error.strerror}
        packed["path"] = error.filename if isinstance(error.filename, str) else None
    return packed


def _unpack_error(packed: dict[str, Any]) -> Exception:
    """Rebuild a packed error. A kind that only a bug raises becomes a RuntimeError."""
    kind, text = packed["kind"], packed["text"]
    error: Exception
    if kind == "Corruption":
        error = Corruption(text)  # `text` already includes the path and the offset
        error.path, error.offset = packed["path"], packed["offset"]
    elif kind == "OSError" and "errno" in packed:
        error = OSError(packed["errno"], packed["strerror"], packed["path"])
    elif kind == "MemoryError":
        error = MemoryError(text)
    elif kind in _ERRORS:
        error = _ERRORS[kind](text)
    else:
        error = RuntimeError(f"{kind} in the compaction process: {text}")
    error.add_note(f"in the compaction process:\n{packed['trace']}")
    return error


def _pack_tables(entries: tuple[tuple[int, TableMeta], ...]) -> str:
    return _text(encode_edit(VersionEdit(entries)))


def _unpack_tables(message: str) -> tuple[tuple[int, TableMeta], ...]:
    return decode_edit(_bytes(message)).added


def _text(data: bytes) -> str:
    return data.decode(_BYTES)


def _bytes(text: str) -> bytes:
    return text.encode(_BYTES)

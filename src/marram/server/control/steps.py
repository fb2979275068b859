"""STEP: run one step of a queue or a lock, and park the client while the step has to wait.

The command does what a client could do with a snapshot and COMMITAT. So a user needs the rights for
those commands and for the batch's SET and DEL too, and for all keys under the *root*, which is the
key prefix of the queue or lock. Replicas receive only the step's batch.

A client that gives up on claiming a job undoes the claim on another connection, so the undo may
arrive first. Undone claims are therefore remembered, and take no job when they run.

Not here: the steps (commands/steps.py), and the waiting (node/features/blocked.py).
Threading: the node's thread.
"""

from __future__ import annotations

from typing import Final

from marram.commands import lock_steps, queue_steps
from marram.commands.conditional import DEL, SET
from marram.commands.context import ANY_TYPE, Awaited
from marram.commands.grammar import declare
from marram.commands.spec import Args, Command, CommandError, KeyRange, Support, integer
from marram.commands.steps import AGAIN, FOR_EVER_MS, Argument, Number, Step, Text, Wait
from marram.errors import InvalidArgument
from marram.foundation.coding.batch import Batch
from marram.foundation.coding.prefix import after_prefix
from marram.foundation.protocol.replies import NULL_ARRAY, Reply
from marram.server.control import snapshots
from marram.server.control.context import Context
from marram.server.node.deferred import Answer
from marram.storage.store.keyspace_reader import KeyspaceReader

_STEPS: Final = {
    step.name: (step, family.ROOT) for family in (queue_steps, lock_steps) for step in family.STEPS
}
_UNDONE_MAX: Final = 4096
_FIRST_ARGUMENT: Final = 5
_CLOCK: Final = Number(0, FOR_EVER_MS - 1)
_WAIT: Final = Number(0, 3_600_000)


def _step(context: Context, args: Args) -> Answer:
    """STEP root name now-ms wait-ms [argument ...]: the step's reply, an array of strings.

    now-ms: the client's clock.
    wait-ms: how long to wait if the step finds nothing to do; after that the reply is null.

    The reply is the integer 0 if the client must run the step in a transaction instead.
    """
    step, root, values = _parse(args)
    ahead_ms, wait_ms = _number(args[3], _CLOCK) - context.now_ms, _number(args[4], _WAIT)
    options = context.node.store.options
    limits = options.max_key_bytes, options.max_value_bytes
    undone = context.node.clients.undone_claims
    if step is queue_steps.UNTAKE:
        undone[values[0]] = None
        if len(undone) > _UNDONE_MAX:
            undone.popitem(last=False)

    def run(reader: KeyspaceReader) -> Reply | Batch | Wait:
        if undone and step in queue_steps.CLAIMS and values[queue_steps.HOLDER_AT] in undone:
            return []
        try:
            found, changes = step.run_on(reader, limits, reader.now_ms + ahead_ms, root, values)
        except InvalidArgument as error:
            raise CommandError(f"INVALID {error}") from None
        except (ValueError, IndexError):
            raise CommandError("ERR the root has a key that no queue or lock has written") from None
        return Batch(found, changes) if changes else 0 if found is None else found

    first = run(context.reader)
    if isinstance(first, Batch):
        context.append(first.changes)
        reply: Reply = first.reply
        return reply
    if not isinstance(first, Wait):
        return first
    if not wait_ms:
        return NULL_ARRAY

    def attempt(reader: KeyspaceReader, _: Args) -> Reply | Batch | Wait:
        found = run(reader)
        return [AGAIN] if isinstance(found, Wait) and found.key != first.key else found

    return context.wait_for(Awaited([first.key], ANY_TYPE, attempt), b"%.3f" % (wait_ms / 1000))


def _parse(args: Args) -> tuple[Step, bytes, list[Argument]]:
    """Return the step, its root and its arguments. Raises CommandError."""
    if args[2] not in _STEPS:
        raise CommandError("ERR unknown step")
    step, roots = _STEPS[args[2]]
    if roots.fullmatch(args[1]) is None:
        raise CommandError("ERR the key must be the root of this step's queue or lock")
    if len(args) != _FIRST_ARGUMENT + len(step.kinds):
        raise CommandError("ERR wrong number of arguments for this step")
    values = [
        _number(word, kind) if isinstance(kind, Number) else _text(word, kind)
        for word, kind in zip(args[_FIRST_ARGUMENT:], step.kinds, strict=True)
    ]
    return step, args[1], values


def _number(word: bytes, kind: Number) -> int:
    number = integer(word)
    if not kind.least <= number <= kind.most:
        raise CommandError(f"ERR a number must be between {kind.least} and {kind.most}")
    return number


def _text(word: bytes, kind: Text) -> bytes:
    if not kind.least <= len(word) <= kind.most:
        raise CommandError(f"ERR an argument must have {kind.least} to {kind.most} bytes")
    return word


def _keys(args: Args) -> list[int]:
    """Return the indexes of STEP's keys: the root, and those arguments that are keys."""
    kinds = _STEPS[args[2]][0].kinds if args[2] in _STEPS else ()
    places = zip(range(_FIRST_ARGUMENT, len(args)), kinds, strict=False)
    return [1, *(at for at, kind in places if isinstance(kind, Text) and kind.is_key)]


def _ranges(args: Args) -> list[KeyRange]:
    return [(args[1], after_prefix(args[1]))]


COMMANDS: Final[tuple[Command, ...]] = (
    declare(
        "marram",
        "step",
        _step,
        -_FIRST_ARGUMENT,
        "write blocking noscript fast movablekeys",
        "key name now-ms:unix-time wait-ms:integer [argument...]",
        "Runs one step of a queue or a lock, on the keys that begin with a key.",
        since="0.5.0",
        support=Support.OWN,
        control=True,
        find_keys=_keys,
        find_ranges=_ranges,
        access="RW access update, RO access",
        stands_for=(
            SET,
            DEL,
            *(
                each
                for command in snapshots.COMMANDS
                for each in command.subcommands or (command,)
                if each.name in ("snapshot|open", "snapshot|get", "snapshot|scan", "commitat")
            ),
        ),
    ),
)

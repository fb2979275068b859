"""marram's data handlers on an engine, without node or clock; on memory without a log, too."""

from __future__ import annotations

from typing import Any

from marram.commands.scan import ScanCursors
from marram.commands.spec import (
    WRONG_TYPE,
    Args,
    Command,
    CommandError,
    wrong_arity,
)
from marram.foundation.coding.batch import Batch, Change, changes_of, decode, encode
from marram.foundation.coding.entry import WrongType
from marram.foundation.options import Options
from marram.foundation.protocol.replies import OK, ErrorReply
from marram.foundation.protocol.resp import encode as encode_reply
from marram.foundation.protocol.resp_client import ReplyParser
from marram.server.control.table import lookup
from marram.storage.engines.engine import Engine
from marram.storage.engines.memory.engine import MemoryEngine
from marram.storage.store.expiry import Expiry
from marram.storage.store.keyspace_reader import KeyspaceReader
from marram.storage.store.opening import open_store
from marram.storage.store.room.random_numbers import Random
from marram.storage.store.write.writer import Writer
from tests.simulated.disk import MemoryEnv
from tests.storage.store.parts import make_writer


def _idle_writer(start_ms: int) -> Writer:
    """Nothing is written through it, so everything is committed."""
    return make_writer(now_ms=lambda: start_ms)


class InProcess:
    """One client's session. `now_ms` is the clock: it stands unless it is set."""

    in_transaction = True  # no command can wait here
    readable = None  # it may read all keys

    def __init__(self, now_ms: int = 1_700_000_000_000) -> None:
        self.engine: Engine = MemoryEngine()
        self.now_ms = now_ms
        self.cursors = ScanCursors()
        self.keyspace = 0
        self.changes: list[Change] = []  # of the last command
        self._sequence = 0
        self._expiry = Expiry(lambda: self.now_ms)
        self._readers = [
            KeyspaceReader(self.engine, _idle_writer(now_ms), n, Random(0)) for n in range(16)
        ]
        self._parser = ReplyParser()

    @property
    def reader(self) -> KeyspaceReader:
        """The session's keyspace."""
        return self._readers[self.keyspace]

    def ask(self, *args: bytes) -> Any:
        """Run a command; the reply as a RESP2 client's parser gives it."""
        (reply,) = self._parser.feed(encode_reply(self.execute(list(args)), 2))
        return reply

    def execute(self, args: Args) -> Any:
        """Run a command; the reply as the handler gives it, refusals as ErrorReply."""
        self.changes = []
        try:
            return self._run(args)
        except CommandError as error:
            return ErrorReply(str(error))
        except WrongType:
            return ErrorReply(WRONG_TYPE)

    def _run(self, args: Args) -> Any:
        if args[0].upper() == b"SELECT":
            if len(args) != 2:
                raise wrong_arity("select")
            self.keyspace = int(args[1])
            return OK
        command = _declaration(args)
        reader = self.reader
        reader.begin(self.now_ms)
        result = command.run(self if command.control else reader, args)
        changes = self._expiry.expire_deletes(self.engine.spaces, reader.expired, self.now_ms)
        if isinstance(result, Batch):
            assert command.writes or command.name == "pfcount", (
                f"{command.name} is not marked as writing"
            )
            self.changes = changes_of(result)
            changes += self.changes
            result = result.reply
        if changes:
            batch = encode(changes)
            assert decode(batch, 0, len(batch)) == changes
            self._apply(changes)
        return result

    def append(self, changes: list[Change]) -> int:
        """Write a control handler's batch, after the deletions of the keys it found expired."""
        reader = self.reader
        expired, reader.expired = reader.expired, []
        self._apply(self._expiry.expire_deletes(self.engine.spaces, expired, self.now_ms) + changes)
        return self._sequence

    def _apply(self, changes: list[Change]) -> None:
        self._sequence += 1
        self.engine.apply(Batch(None, changes), self._sequence)

    def check(self) -> None:
        """Whether the engine's own structures agree."""
        for space in self.engine.spaces:
            space._check()  # type: ignore[attr-defined]


class InProcessOnLsm(InProcess):
    """The same on an lsm engine that is flushed after every `batches` batches."""

    def __init__(self, now_ms: int = 1_700_000_000_000, batches: int = 20) -> None:
        super().__init__(now_ms)
        self._machine = MemoryEnv()
        self._machine.advance(now_ms - self._machine.wall_ms())
        options = Options(engine="lsm", durability="none", memtable_bytes=4096)
        self._store = open_store("/data", self._machine, options)
        self.engine = self._store.engine
        self._readers = [
            KeyspaceReader(self.engine, _idle_writer(now_ms), n, Random(0)) for n in range(16)
        ]
        self._batches = batches

    def _apply(self, changes: list[Change]) -> None:
        self._sequence = self._store.write(Batch(None, changes))
        if self._sequence % self._batches == 0:
            self._store.group_commit.flush()
            # Compactions drop what expired by the store's clock: so that is the command's.
            self._machine.advance(max(0, self.now_ms - self._store.now_ms()))
            self._store.checkpoint()
            self._machine.run_background()

    def check(self) -> None:
        """Its structures have tests of their own."""


def _declaration(args: Args) -> Command:
    command = lookup(args[0])
    if command is None:
        raise CommandError("ERR unknown command")
    if command.subcommands and len(args) > 1:
        name = f"{command.name}|{args[1].decode('latin-1').lower()}"
        found = [sub for sub in command.subcommands if sub.name == name]
        if not found:
            text = args[1].decode("latin-1")
            raise CommandError(f"ERR unknown subcommand '{text}'. Try {command.name.upper()} HELP.")
        command = found[0]
    if not command.accepts(len(args)):
        raise wrong_arity(command.name)
    return command

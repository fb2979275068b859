"""Scripts: EVAL and its kin, and what the commands within them may do.

Owns the texts by their SHA1, who runs them, and their end; the interpreter is server/lua's, their
batch transactions.py's. Functions, which libraries.py keeps, run here, too.

S1  all that a script writes is one batch in the log, or a part of EXEC's. What it wrote before an
    error stays, as in Redis.
S2  its commands run as the client's who called it: same user, same time; the protocol and the
    database are the script's own.
S3  the texts that SCRIPT LOAD gave stay until SCRIPT FLUSH; of those that EVAL gave, the newest.
    None outlives the server: clients send them again.
S4  one that takes long is busy: others are told so, and can end it as long as it wrote nothing.

Threading: the thread that owns the node. Lua runs on it, and look() comes back to Python.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Protocol

from marram.commands.spec import NOT_AN_INTEGER, CommandError, integer
from marram.errors import Error
from marram.foundation.protocol.replies import ErrorReply, Reply, wire_to_text
from marram.server.lua.runtime import FLAGS, Host, Lua, ScriptError
from marram.server.node.context import COMPATIBLE_VERSION
from marram.server.node.deferred import Deferred
from marram.server.node.session import Session
from marram.server.node.users import no_permission_in_script
from marram.storage.store.clock import ask

if TYPE_CHECKING:
    from marram.server.node.node import Node
    from marram.server.node.rows import Row

_SHA1_DIGITS: Final = 40
_GIVEN_MAX: Final = 500  # texts that EVAL gave
_BATCH_BYTES: Final = 256 << 10  # that the log has room for before a script writes
_LOOK_EVERY_NS: Final = 10_000_000  # at what other clients want, while a script is busy

_NO_SCRIPT: Final = "NOSCRIPT No matching script. Please use EVAL."
_BUSY: Final = "BUSY Redis is busy running a script. You can only call {} KILL or SHUTDOWN NOSAVE."
_KILLED: Final = "Script killed by user with SCRIPT KILL..."
_UNKILLABLE: Final = (
    "UNKILLABLE Sorry the script already executed write commands against the dataset. You can "
    "either wait the script termination or kill the server in a hard way using the SHUTDOWN NOSAVE "
    "command."
)
_READS_ONLY: Final = "ERR Write commands are not allowed from read-only scripts."
_NO_WRITE_FLAG: Final = "ERR Can not execute a script with write flag using *_ro command."
_NOT_HERE: Final = "ERR Script attempted to access a non local key in a cluster node"
_NO_CLUSTER: Final = "ERR Can not run script on cluster, 'no-cluster' flag is set."


class Running:
    """What runs. name: a SHA1, or a function's. flags: those of its first line, or of the function;
    None: it has no such line. command: the FCALL, if any.
    """

    __slots__ = ("command", "flags", "name", "only_reads")

    def __init__(
        self, name: bytes, flags: frozenset[str] | None, command: Sequence[bytes] = ()
    ) -> None:
        self.name: bytes = name
        self.flags: frozenset[str] | None = flags
        self.command: Sequence[bytes] = command
        self.only_reads: bool = flags is not None and "no-writes" in flags


class Script:
    """A text, and what is said of it each time that it runs."""

    __slots__ = ("function", "running", "text")

    def __init__(self, text: bytes, running: Running) -> None:
        self.text: bytes = text
        self.running: Running = running
        self.function: Any = None  # compiled, for the present interpreter


class Shell(Protocol):
    """Whoever reads and answers other clients while a script is busy."""

    def serve(self) -> None:
        """Do it now; called every few milliseconds."""
        ...

    def end(self) -> None:
        """The script is over."""
        ...


class Scripts(Host):
    """The node's part.

    is_busy: a script has taken long, and others are told so (S4). running: it, or None; began_ns:
    when look() first saw it, 0 before; caller: whose it is. shell: set by the server; None: others
    wait.
    """

    def __init__(self, node: Node, on_change: Callable[[], None]) -> None:
        """on_change: called when `is_busy` changes."""
        self._on_change = on_change
        self.is_busy: bool = False
        self.running: Running | None = None
        self.began_ns: int = 0
        self.caller: Session | None = None
        self.shell: Shell | None = None
        self._node = node
        self._transactions = node.transactions
        self._scripts: dict[bytes, Script] = {}  # by SHA1
        self._given: dict[bytes, None] = {}  # those that only EVAL gave (S3); the newest last
        self._lua: Lua | None = None
        self._session = Session(
            0, "lua", "", _nowhere, _never, node.store.view(0), 0, node.users.default
        )
        self._spellings: dict[bytes, Row] = node.rows.spellings
        self._monotonic_ns = node.env.monotonic_ns
        self._is_free = False  # its caller may do everything
        self._reads_only = False  # what runs now may not write
        self._has_written = False  # so its batch is open, and nothing ends it any more
        self._ends_for = ""  # why it has to end
        self._looks_at_ns = 0

    # -- texts -------------------------------------------------------------------------------------

    def load(self, text: bytes) -> bytes:
        """Keep a text; returns its SHA1, 40 hex digits. Raises CommandError: it is no script."""
        name = self._of(text).running.name
        self._given.pop(name, None)
        return name

    def exists(self, name: bytes) -> bool:
        """Whether there is a text of that SHA1."""
        return name.lower() in self._scripts

    def flush(self) -> None:
        """Forget them all."""
        self._scripts.clear()
        self._given.clear()
        self._lua = None

    # -- running -----------------------------------------------------------------------------------

    def run(self, command: Sequence[bytes], reads_only: bool) -> Reply:
        """EVALSHA sha1 numkeys [key ...] [arg ...]. Raises CommandError."""
        name = command[1]
        if len(name) != _SHA1_DIGITS:
            raise CommandError(_NO_SCRIPT)
        count = count_keys(command)
        script = self._scripts.get(name) or self._scripts.get(name.lower())
        if script is None:
            raise CommandError(_NO_SCRIPT)
        return self._run(script, command, count, reads_only)

    def run_text(self, command: Sequence[bytes], reads_only: bool) -> Reply:
        """EVAL script numkeys [key ...] [arg ...]. Raises CommandError."""
        count = count_keys(command)
        script = self._of(command[1])
        name = script.running.name
        if name in self._given:
            self._given.pop(name)
            self._given[name] = None
            if len(self._given) > _GIVEN_MAX:
                oldest = next(iter(self._given))
                del self._given[oldest], self._scripts[oldest]
        return self._run(script, command, count, reads_only)

    def _run(
        self, script: Script, command: Sequence[bytes], num_keys: int, reads_only: bool
    ) -> Reply:
        running = script.running
        if running.flags is not None:
            self.check_flags(running.flags, reads_only=reads_only)
        lua = self._lua
        if lua is None or lua.is_spent or script.function is None:
            lua = self._compile(script)
        return self.run_function(running, lua, script.function, command, num_keys, reads_only)

    def check_flags(self, flags: frozenset[str], *, reads_only: bool) -> None:
        """Refuse what says of itself that it cannot run now. Raises CommandError, StoreFull."""
        node = self._node
        if "no-writes" not in flags:
            if "allow-oom" not in flags:
                node.store.eviction.admit_unit(node.store.writer)
            if node.replication.write_refusal:
                raise CommandError(node.replication.write_refusal)
            if reads_only:
                raise CommandError(_NO_WRITE_FLAG)
        if "no-cluster" in flags and node.replication.membership is not None:
            raise CommandError(_NO_CLUSTER)

    def run_function(
        self, running: Running, lua: Lua, function: Any, command: Sequence[bytes], num_keys: int,
        reads_only: bool,
    ) -> Reply:  # fmt: skip
        """Run a function of an interpreter for the present session. Raises CommandError."""
        # HOT: every script. What it needs seldom is found out then.
        node, own, transactions = self._node, self._session, self._transactions
        caller = self.caller = node.session
        own.keyspace, own.view = caller.keyspace, caller.view
        if own.user is not caller.user:
            own.set_user(caller.user)
        self._is_free = not caller.needs_checks or caller.user.is_free
        self._reads_only = reads_only or running.only_reads
        self._has_written = False
        self._ends_for = ""
        self.running = running
        self.began_ns = 0
        node.session = own
        is_outermost = transactions.begin_script()
        try:
            return lua.run_function(function, command, 3, 3 + num_keys)
        except ScriptError as error:
            place = f" script: {running.name.decode()}, on {error.at}." if error.at else ""
            raise CommandError(f"{error}{place}") from None
        finally:
            if is_outermost:
                transactions.end(caller)
            node.session = caller
            self.running = self.caller = None
            if self.is_busy:
                self._set_busy(False)
                if self.shell is not None:
                    self.shell.end()

    @property
    def busy_refusal(self) -> str:
        """What others are told while something is busy."""
        assert self.running is not None
        return _BUSY.format("FUNCTION" if self.running.command else "SCRIPT")

    def kill(self, *, function: bool = False) -> None:
        """SCRIPT KILL, FUNCTION KILL. Raises CommandError: none is busy, or it has written, or the
        other one is meant.
        """
        if not self.is_busy or self.running is None:
            raise CommandError("NOTBUSY No scripts in execution right now.")
        if self._has_written:
            raise CommandError(_UNKILLABLE)
        if bool(self.running.command) != function:
            raise CommandError(self.busy_refusal)
        self._ends_for = _KILLED

    def stop(self) -> bool:
        """Have the script that runs end, for the server does; False: it wrote, so it must go on.

        Safe in a signal handler.
        """
        if self.caller is not None and self._has_written:
            return False
        self._ends_for = "the server is stopping"
        return True

    # -- private -----------------------------------------------------------------------------------

    def _of(self, text: bytes) -> Script:
        """The script of a text. Raises CommandError: it is none."""
        name = hashlib.sha1(text).hexdigest().encode()
        script = self._scripts.get(name)
        if script is None:
            code, flags = _without_shebang(text)
            script = Script(code, Running(name, flags))
            self._compile(script)
            self._scripts[name] = script
            self._given[name] = None
        return script

    def _compile(self, script: Script) -> Lua:
        """Compile a script for the interpreter, which is returned. Raises CommandError."""
        lua = self._lua
        try:
            if lua is None or lua.is_spent:
                self._lua = None
                for other in self._scripts.values():
                    other.function = None
                lua = self._lua = Lua(self, COMPATIBLE_VERSION)
            script.function = lua.compile(script.text)
        except ScriptError as error:
            raise CommandError(str(error)) from None
        return lua

    def call(self, protocol: int, words: list[bytes]) -> Reply:
        """redis.call(), with Redis's checks in their order."""
        # HOT: every command of a script.
        node, session = self._node, self._session
        row = self._spellings.get(words[0])
        if row is None or row.subs:
            row = self._find(words)
            if row is None:
                return ErrorReply("ERR Unknown Redis command called from script")
        count = len(words)
        if count < row.least or count > row.most:
            return ErrorReply("ERR Wrong number of args calling Redis command from script")
        if row.no_script:
            return ErrorReply("ERR This Redis command is not allowed from script")
        refusal = node.check_keys(row, words)
        membership = node.replication.membership if node.is_member else None
        if membership is not None and membership.is_elsewhere(row, words):
            refusal = _NOT_HERE
        if not self._is_free:
            denied = session.user.denies(row.command, words)
            if denied is not None:
                node.users.note(session, denied, session.user.name)
                refusal = no_permission_in_script(denied)
        if not (self._has_written or refusal) and (
            row.writes or (self._reads_only and row.may_write)
        ):
            refusal = self._begin_writing(row)
        if refusal:
            return ErrorReply(refusal)
        if session.protocol != protocol:
            session.set_protocol(protocol)
        reply: Any = node.run_in_script(session, row, words)
        assert type(reply) is not Deferred, f"{row.name} waits, and may run in scripts"
        return reply  # type: ignore[no-any-return]

    def _find(self, words: list[bytes]) -> Row | None:
        row = self._node.rows.find(words[0])
        if row is not None and row.subs and len(words) > 1:
            return row.subs.get(words[1].lower())
        return row

    def _begin_writing(self, row: Row) -> str:
        """Why the script may not run a command that writes; "": it may, and its batch is open."""
        node = self._node
        execution = self._transactions.execution
        assert execution is not None
        if self._reads_only:
            return _READS_ONLY
        if self._ends_for:
            return f"ERR {self._ends_for}"
        if not execution.writes:
            if row.guarded and node.replication.write_refusal:
                return node.replication.write_refusal
            if row.adds and node.needs_checks and node.upkeep.stalls.refusal:
                return f"MISCONF {node.upkeep.stalls.refusal}"
            try:
                flags = self.running.flags if self.running is not None else None
                may_exceed = flags is not None and "allow-oom" in flags
                self._transactions.begin_batch(execution, _BATCH_BYTES, row.adds, may_exceed)
            except Error as error:
                return node.refusal(error)
        self._has_written = True
        return ""

    def allows(self, words: list[bytes]) -> bool | ErrorReply:
        """redis.acl_check_cmd()."""
        row = self._find(words)
        if row is None:
            return ErrorReply("ERR Invalid command passed to redis.acl_check_cmd()")
        return self._session.user.denies(row.command, words) is None

    def look(self) -> str:
        """Called by Lua every millisecond or so: why the script has to end, or ""."""
        now_ns = ask(self._monotonic_ns)
        if not self.began_ns:
            self.began_ns = now_ns
            self._looks_at_ns = now_ns + self._node.settings.busy_script_ms * 1_000_000
        if now_ns >= self._looks_at_ns:
            self._looks_at_ns = now_ns + _LOOK_EVERY_NS
            if not self.is_busy:
                self._set_busy(True)
            if self.shell is not None:
                node = self._node
                expiry, now_ms = node.store.expiry, node.now_ms
                before = node.session, node.waits_for, now_ms
                began_ms, expiry.began_ms = expiry.began_ms, partial(int, now_ms)  # expiry.py Y3
                try:
                    self.shell.serve()
                finally:
                    node.session, node.waits_for, node.now_ms = before
                    expiry.began_ms = began_ms
        return self._ends_for

    def _set_busy(self, is_busy: bool) -> None:
        self.is_busy = is_busy
        self._on_change()


def count_keys(args: Sequence[bytes], refusal: str = NOT_AN_INTEGER) -> int:
    """Return the numkeys argument of EVAL or FCALL, which is args[2]. Raises CommandError."""
    count = integer(args[2], refusal)
    if count > len(args) - 3:
        raise CommandError("ERR Number of keys can't be greater than number of args")
    if count < 0:
        raise CommandError("ERR Number of keys can't be negative")
    return count


def _without_shebang(text: bytes) -> tuple[bytes, frozenset[str] | None]:
    """(what Lua compiles, the flags). "#!lua flags=no-writes" keeps its line. Raises
    CommandError.
    """
    if not text.startswith(b"#!"):
        return text, None
    line, end, rest = text.partition(b"\n")
    if not end:
        raise CommandError("ERR Invalid script shebang")
    engine, *options = wire_to_text(line).split() or [""]
    if engine != "#!lua":
        raise CommandError(f"ERR Unexpected engine in script shebang: {engine}")
    flags: list[str] = []
    for option in options:
        name, _, value = option.partition("=")
        if name != "flags":
            raise CommandError(f"ERR Unknown lua shebang option: {option}")
        flags += value.split(",") if value else []
    for flag in flags:
        if flag not in FLAGS:
            raise CommandError(f"ERR Unexpected flag in script shebang: {flag}")
    return end + rest, frozenset(flags)


def _nowhere(message: Any, position: int) -> None:
    """A script has no connection."""


def _never() -> None:
    """Nor does it close."""

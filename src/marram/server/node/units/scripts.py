"""Lua scripts: EVAL and EVALSHA, the script cache, and the checks behind redis.call().

Functions (libraries.py) run through this module too.

A script is atomic: all its writes are one batch in the log, or a part of EXEC's batch. As in Redis,
what it wrote before an error stays. Its commands run as the caller's user and at the caller's time,
but in a session of their own, so a change of protocol or database affects only the script.

Scripts from SCRIPT LOAD stay cached until SCRIPT FLUSH. Scripts that were only sent with EVAL are
kept in an LRU cache of 500. The cache does not survive a restart; clients then send their scripts
again.

A script that runs longer than settings.busy_script_ms is busy. Other clients then get a BUSY error,
and can kill it as long as it has not written.

Not here: the interpreter (server/lua/), and the batch (transactions.py).
Threading: the node's thread. Lua runs on it, and calls back into look() periodically.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, Protocol

from marram.commands.spec import NOT_AN_INTEGER, CommandError, integer
from marram.errors import Error
from marram.foundation.protocol.replies import ErrorReply, Reply, wire_to_text
from marram.server.lua.runtime import FLAGS, Host, Lua, ScriptError
from marram.server.node.command_table import CommandEntry
from marram.server.node.deferred import Deferred
from marram.server.node.features.users import no_permission_in_script
from marram.server.node.runner import Runner
from marram.server.node.session import Session, own_session
from marram.server.node.settings import COMPATIBLE_VERSION
from marram.server.node.units.transactions import Transactions
from marram.storage.store.clock import ask

_SHA1_DIGITS: Final = 40
# The cache keeps at most this many scripts that were sent only with EVAL.
_EVAL_CACHE_MAX: Final = 500
_BATCH_BYTES: Final = 256 << 10  # reserved in the log before a script's first write
_LOOK_EVERY_NS: Final = 10_000_000  # how often other clients are answered while a script is busy

_NO_SCRIPT: Final = "NOSCRIPT No matching script. Please use EVAL."
_BUSY: Final = "BUSY Redis is busy running a script. You can only call {} KILL or SHUTDOWN NOSAVE."
STOPPING: Final = "the server is stopping"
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
    """Describes a script or function that is to run.

    name: the script's SHA1, or the function's name.
    flags: those of the shebang line, or of the function; None for a script without that line.
    command: the arguments of FCALL; empty for a script.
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
    """A cached script."""

    __slots__ = ("function", "running", "text")

    def __init__(self, text: bytes, running: Running) -> None:
        self.text: bytes = text
        self.running: Running = running
        self.function: Any = None  # compiled for the current interpreter; None: not yet


class Shell(Protocol):
    """The server's hook that answers other clients while a script blocks the event loop."""

    def serve(self) -> None:
        """Read and answer pending requests. Called about every 10 ms (_LOOK_EVERY_NS)."""
        ...

    def end(self) -> None:
        """Called when the busy script has ended."""
        ...


class Scripts(Host):
    """Caches and runs scripts.

    running: the script that is running, or None.
    began_ns: when look() was first called for it; 0 until then.
    is_busy: it has exceeded the time limit, so other clients get BUSY.
    shell: answers other clients meanwhile; set by the server. With None they wait for the script.
    """

    def __init__(
        self, node: Runner, transactions: Transactions, on_change: Callable[[], None]
    ) -> None:
        """on_change: called when `is_busy` changes."""
        self._on_change = on_change
        self.is_busy: bool = False
        self.running: Running | None = None
        self.began_ns: int = 0
        self.shell: Shell | None = None
        self._node = node
        self._transactions = transactions
        self._scripts: dict[bytes, Script] = {}  # by SHA1
        # The SHA1s of the scripts that were sent only with EVAL, the most recently used last.
        self._from_eval: dict[bytes, None] = {}
        self._lua: Lua | None = None
        self._session = own_session("lua", node.store.reader(0), node.users.default)
        self._spellings: dict[bytes, CommandEntry] = node.commands.spellings
        self._monotonic_ns = node.env.monotonic_ns
        self._is_unrestricted = False  # the caller needs no ACL checks
        self._reads_only = False  # the running script may not write
        self._has_written = False  # the running script has written, so it can't be killed
        self._stop_reason = ""  # why the running script must stop; "" while it may go on
        self._looks_at_ns = 0
        # The last error that a command of the running script returned.
        self._call_error: str | None = None

    # -- the cache ---------------------------------------------------------------------------------

    def load(self, text: bytes) -> bytes:
        """Cache a script; return its SHA1 in hex. Raises CommandError if it doesn't compile."""
        name = self._of(text).running.name
        self._from_eval.pop(name, None)
        return name

    def exists(self, name: bytes) -> bool:
        """Whether a script with this SHA1 is cached."""
        return name.lower() in self._scripts

    def only_reads(self, given: bytes, *, is_text: bool) -> bool:
        """Whether a script, given as its text or as the SHA1 of a cached one, says no-writes."""
        if not is_text:
            script = self._scripts.get(given.lower())
            return script is not None and script.running.only_reads
        try:
            return "no-writes" in (_without_shebang(given)[1] or ())
        except CommandError:
            return False

    def num_cached(self) -> int:
        """Return the number of cached scripts."""
        return len(self._scripts)

    def flush(self) -> None:
        """Empty the cache, and discard the interpreter."""
        self._scripts.clear()
        self._from_eval.clear()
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
        if name in self._from_eval:
            self._from_eval.pop(name)
            self._from_eval[name] = None
            if len(self._from_eval) > _EVAL_CACHE_MAX:
                oldest = next(iter(self._from_eval))
                del self._from_eval[oldest], self._scripts[oldest]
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
        """Refuse a script whose flags rule out running it now. Raises CommandError, StoreFull."""
        node = self._node
        if "no-writes" not in flags:
            if "allow-oom" not in flags:
                node.store.room.check_unit(node.store.engine)
            if node.role.write_refusal:
                raise CommandError(node.role.write_refusal)
            if reads_only:
                raise CommandError(_NO_WRITE_FLAG)
        if "no-cluster" in flags and node.router.shows_cluster(node.session):
            raise CommandError(_NO_CLUSTER)

    def run_function(
        self,
        running: Running,
        lua: Lua,
        function: Any,
        command: Sequence[bytes],
        num_keys: int,
        reads_only: bool,
    ) -> Reply:
        """Run a compiled script or function for the current session."""
        # HOT: this method runs for every script, so what is rarely needed is computed only on
        # demand.
        node, own, transactions = self._node, self._session, self._transactions
        caller = node.script_caller = node.session
        own.keyspace, own.reader = caller.keyspace, caller.reader
        if own.user is not caller.user:
            own.set_user(caller.user)
        self._is_unrestricted = not caller.needs_checks or caller.user.is_free
        self._reads_only = reads_only or running.only_reads
        self._has_written = False
        self._stop_reason = ""
        self._call_error = None
        self.running = running
        self.began_ns = 0
        node.session = own
        is_outermost = transactions.begin_script()
        try:
            reply: Reply = lua.run_function(function, command, 3, 3 + num_keys)
            if type(reply) is ErrorReply:
                return self._failed(caller, reply.text, "")
            return reply
        except ScriptError as error:
            place = f" script: {running.name.decode()}, on {error.at}." if error.at else ""
            return self._failed(caller, str(error), place)
        finally:
            if is_outermost:
                transactions.end(caller)
            node.session = caller
            self.running = node.script_caller = None
            if self.is_busy:
                self._set_busy(False)
                if self.shell is not None:
                    self.shell.end()

    @property
    def busy_refusal(self) -> str:
        """The BUSY error that other clients get."""
        assert self.running is not None
        return _BUSY.format("FUNCTION" if self.running.command else "SCRIPT")

    def kill(self, *, function: bool = False) -> None:
        """SCRIPT KILL, or FUNCTION KILL.

        Raises CommandError if no script is busy, if the script has written, or if SCRIPT KILL is
        used on a function or FUNCTION KILL on a script.
        """
        if not self.is_busy or self.running is None:
            raise CommandError("NOTBUSY No scripts in execution right now.")
        if self._has_written:
            raise CommandError(_UNKILLABLE)
        if bool(self.running.command) != function:
            raise CommandError(self.busy_refusal)
        self._stop_reason = _KILLED

    def stop(self) -> bool:
        """Abort the running script for a shutdown. Return False if it wrote, and so must finish.

        Safe in a signal handler.
        """
        if self.running is not None and self._has_written:
            return False
        self._stop_reason = STOPPING
        return True

    # -- private -----------------------------------------------------------------------------------

    def _failed(self, caller: Session, text: str, place: str) -> ErrorReply:
        """Return and count a script's error. An error from redis.call() is not counted twice."""
        assert caller.last_command is not None
        caller.last_command.failed += 1
        reply = ErrorReply(text + place)
        return reply if text == self._call_error else self._node.count_error(reply)

    def _refuse(self, entry: CommandEntry | None, refusal: str) -> ErrorReply:
        """Refuse a script's command without running it."""
        if entry is not None:
            entry.rejected += 1
        self._call_error = refusal
        return self._node.count_error(ErrorReply(refusal))

    def _of(self, text: bytes) -> Script:
        """Return the cached script, compiling it if it is new. Raises CommandError, Postponed."""
        name = hashlib.sha1(text).hexdigest().encode()
        script = self._scripts.get(name)
        if script is None:
            # A running script cannot wait for a slow DBSIZE, so count the keys first. Checking new
            # scripts is enough: the count is missing after a restart, when the script cache is
            # empty too.
            if b"dbsize" in text.lower():
                caller = self._node.session
                self._node.large_values.count_beforehand(caller.reader, caller.keyspace)
            code, flags = _without_shebang(text)
            script = Script(code, Running(name, flags))
            self._compile(script)
            self._scripts[name] = script
            self._from_eval[name] = None
        return script

    def _compile(self, script: Script) -> Lua:
        """Compile a script; return the interpreter, which may be a new one. Raises CommandError."""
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
        # HOT: this method runs for every command that a script calls.
        node, session = self._node, self._session
        entry = self._spellings.get(words[0])
        if entry is None or entry.subs:
            entry = self._node.find(words)
            if entry is None:
                return self._refuse(None, "ERR Unknown Redis command called from script")
        count = len(words)
        if count < entry.least or count > entry.most:
            return self._refuse(entry, "ERR Wrong number of args calling Redis command from script")
        if entry.no_script:
            return self._refuse(entry, "ERR This Redis command is not allowed from script")
        refusal = node.check_keys(entry, words)
        if node.served is not None and node.router.uses_foreign_key(entry, words):
            refusal = _NOT_HERE
        if not self._is_unrestricted:
            denied = session.user.denies(entry.command, words)
            if denied is not None:
                node.users.note(session, denied, session.user.name)
                refusal = no_permission_in_script(denied)
        if not (self._has_written or refusal) and (
            entry.writes or (self._reads_only and entry.may_write)
        ):
            refusal = self._begin_writing(entry)
        if refusal:
            return self._refuse(entry, refusal)
        if session.protocol != protocol:
            session.set_protocol(protocol)
        reply = node.run(session, entry, words)
        assert type(reply) is not Deferred, f"{entry.name} waits, and may run in scripts"
        if type(reply) is ErrorReply:
            self._call_error = reply.text
        return reply

    def _begin_writing(self, entry: CommandEntry) -> str:
        """Open the script's batch for its first write. Return the error if it may not write."""
        node = self._node
        execution = node.execution
        assert execution is not None
        if self._reads_only:
            return _READS_ONLY
        if self._stop_reason:
            return f"ERR {self._stop_reason}"
        if not execution.writes:
            if entry.needs_checks and node.role.write_refusal:
                return node.role.write_refusal
            try:
                flags = self.running.flags if self.running is not None else None
                may_exceed = flags is not None and "allow-oom" in flags
                self._transactions.begin_batch(execution, _BATCH_BYTES, entry.adds, may_exceed)
            except Error as error:
                return node.refusal(error)
        self._has_written = True
        return ""

    def allows(self, words: list[bytes]) -> bool | ErrorReply:
        """redis.acl_check_cmd()."""
        entry = self._node.find(words)
        if entry is None:
            return ErrorReply("ERR Invalid command passed to redis.acl_check_cmd()")
        return self._session.user.denies(entry.command, words) is None

    def look(self) -> str:
        """Called by Lua about every millisecond. Return why the script must stop, or ""."""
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
                before = node.session, node.reply_position, now_ms
                # Serving others advances the node's time. Keys that the script can still see must
                # not be deleted as expired, so expiry keeps the script's time.
                began_ms, expiry.began_ms = expiry.began_ms, partial(int, now_ms)
                try:
                    self.shell.serve()
                finally:
                    node.session, node.reply_position, node.now_ms = before
                    expiry.began_ms = began_ms
        return self._stop_reason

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
    """Parse a first line like "#!lua flags=no-writes"; return (the code to compile, the flags).

    The line is left blank, so that line numbers stay the same. Raises CommandError.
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

"""The node's copy of the command table: lookup by name, precomputed flags, and statistics.

A CommandEntry wraps a Command with the attributes that dispatch tests on every call, and with its
counters.

* A name is found in any case. Only spellings of real commands are cached, so names that clients
  invent cost no memory.
* An entry is `fast_path` if the node's fast path may run it, which only data handlers can be. The
  fast path checks the first argument as the key, or all keys if the entry has `many_keys`.
* Timing a command costs as much as running a short one. So a constant-time command is timed only
  for a few calls in a row after each sample(). Others are timed on every call.

Not here: the commands themselves (commands/), and the checks before one runs (pipeline.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final

from marram.commands.spec import Args, Command
from marram.foundation.native.requests import name_of
from marram.foundation.protocol.replies import wire_to_text

# The limit of cached spellings, such as "Get". The standard spellings take a few hundred entries.
_NAMES_CACHED_MAX: Final = 4096
_ANY_NUMBER: Final = 1 << 62
# An error text quotes at most this many bytes of a name, or of all arguments together.
_SHOWN_MAX: Final = 128
_HISTOGRAM_BUCKETS: Final = 32
# Constant-time commands are timed in samples of this many calls. The first call after a pause is
# slow, and must not be the median that stands for thousands of untimed calls.
_SAMPLE_CALLS: Final = 8

_ONE_KEY: Final = (1, 1)
_MANY_KEYS: Final = (1, -1)


class CommandEntry:
    """One command or subcommand: the flags that dispatch needs, and the counters for INFO."""

    __slots__ = (
        "adds",
        "calls",
        "command",
        "control",
        "failed",
        "fast",
        "fast_path",
        "has_keys",
        "histogram_us",
        "is_script",
        "least",
        "lookup",
        "many_keys",
        "may_take_fast_path",
        "may_write",
        "measured_to_end",
        "misses",
        "more_lookups",
        "most",
        "name",
        "needs_checks",
        "no_auth",
        "no_multi",
        "no_script",
        "rejected",
        "reveals",
        "run",
        "run_in_multi",
        "shown",
        "slow_logged",
        "subs",
        "subscriber_mode",
        "timed",
        "timed_calls",
        "usec",
        "writes",
    )

    calls: int
    failed: int
    misses: int
    more_lookups: int
    rejected: int
    timed_calls: int
    usec: int

    def __init__(self, command: Command) -> None:
        words = command.flags
        self.command: Command = command
        self.name: str = command.name
        self.run: Callable[[Any, Args], Any] = command.run
        self.control: bool = command.control
        self.least: int = abs(command.arity)
        self.most: int = command.arity if command.arity >= 0 else _ANY_NUMBER
        self.writes: bool = command.writes
        # Whether CLIENT PAUSE WRITE holds this command back.
        self.may_write: bool = command.writes or command.may_replicate
        # Whether this command may add data, and so is rejected above the memory limit.
        self.adds: bool = "denyoom" in words
        self.is_script: bool = command.runs_script
        self.no_auth: bool = "no_auth" in words
        self.no_multi: bool = "no_multi" in words
        self.no_script: bool = "noscript" in words
        self.run_in_multi: bool = command.skips_queue
        self.subscriber_mode: bool = command.while_subscribed
        self.shown: bool = "admin" not in words and "skip_monitor" not in words
        self.slow_logged: bool = "skip_slowlog" not in words
        self.lookup: bool = command.counts_hits
        self.fast: bool = "fast" in words or (not command.control and command.complexity == "O(1)")
        self.timed: bool = not self.fast
        self.has_keys: bool = command.keys[0] > 0 or command.find_keys is not None
        # Whether a deferred reply's wait counts as the command's time. It does for the background
        # work of admin commands, but not for waiting on other clients or after a wrong password.
        self.measured_to_end: bool = "admin" in words
        self.subs: dict[bytes, CommandEntry] = {
            sub.name.partition("|")[2].encode(): CommandEntry(sub) for sub in command.subcommands
        }
        # Whether this command uses stored data, as opposed to server or connection state.
        self.reveals: bool = (
            self.has_keys
            or not command.control
            or bool(words & {"write", "readonly"})
            or command.uses_data
        )
        self.many_keys: bool = command.keys[:2] == _MANY_KEYS or command.find_keys is not None
        self.may_take_fast_path: bool = (
            not command.control
            and not self.subs
            and self.may_write == self.writes
            and (command.keys[:2] == _ONE_KEY or self.many_keys)
        )
        self.needs_checks: bool = False
        self.fast_path: bool = self.may_take_fast_path
        self.calls = self.misses = self.more_lookups = self.rejected = self.failed = 0
        self.timed_calls = self.usec = 0
        self.histogram_us: list[int] = []

    def count_misses(self, reply: object) -> None:
        """Count the misses in a lookup's reply. Each element of MGET's reply is one lookup."""
        if reply is None:
            self.misses += 1
        elif type(reply) is list:
            self.misses += reply.count(None)
            self.more_lookups += len(reply) - 1

    def sample(self) -> None:
        """Have the next few calls timed."""
        self.timed = True

    def guard(self, needs_checks: bool) -> None:
        """Send all calls down the slow path, with its full checks, or stop doing so."""
        self.needs_checks = needs_checks
        self.fast_path = self.may_take_fast_path and not needs_checks

    def record(self, elapsed_us: int) -> None:
        """Count a timed call."""
        self.timed_calls += 1
        if self.fast:
            self.timed = self.timed_calls % _SAMPLE_CALLS != 0
        self.usec += elapsed_us
        if not self.histogram_us:
            self.histogram_us = [0] * _HISTOGRAM_BUCKETS
        bucket = 0
        while elapsed_us >> bucket and bucket < _HISTOGRAM_BUCKETS - 1:
            bucket += 1
        self.histogram_us[bucket] += 1

    def reset(self) -> None:
        """Set the counters to zero."""
        self.calls = self.misses = self.more_lookups = self.rejected = self.failed = 0
        self.timed_calls = self.usec = 0
        self.histogram_us = []


class CommandTable:
    """All entries, by every spelling seen so far."""

    def __init__(self, table: Iterable[Command]) -> None:
        self._entries = {name_of(command.name.encode()): CommandEntry(command) for command in table}
        # HOT: the node reads this dict directly, and calls find() only on a miss.
        self.spellings: dict[bytes, CommandEntry] = dict(self._entries)
        self.spellings.update(
            {name_of(name.upper()): entry for name, entry in self._entries.items()}
        )
        entries = self._entries.values()
        self._all = (*entries, *(sub for entry in entries for sub in entry.subs.values()))
        self._fast = tuple(entry for entry in self._all if entry.fast)

    def __len__(self) -> int:
        return len(self._entries)

    def __iter__(self) -> Iterator[Command]:
        return (entry.command for entry in self._entries.values())

    def lookup(self, name: bytes) -> Command | None:
        """The command of a name, in any case."""
        entry = self.find(name)
        return None if entry is None else entry.command

    def find(self, name: bytes) -> CommandEntry | None:
        """The entry of a name, in any case."""
        entry = self.spellings.get(name)
        if entry is None:
            entry = self._entries.get(name.lower())
            if entry is not None and len(self.spellings) < _NAMES_CACHED_MAX:
                self.spellings[name] = entry
        return entry

    def keep_within_keyspace(self, is_kept: bool) -> None:
        """Switch to the handlers that refuse to take keys into another keyspace, or back."""
        for entry in self._all:
            entry.run = (entry.command.run_in_cluster if is_kept else None) or entry.command.run

    def guard_writes(self, needs_checks: bool) -> None:
        """Send all commands that write down the slow path, or stop doing so."""
        for entry in self._all:
            entry.guard(needs_checks and entry.writes)

    def sample(self) -> None:
        """Time the next few calls of each constant-time command."""
        for entry in self._fast:
            if not entry.timed:
                entry.sample()

    def statistics(self) -> Iterator[CommandEntry]:
        """The entries to report. A container is one only if it was itself called or rejected."""
        for entry in self._entries.values():
            if not entry.subs or entry.calls or entry.rejected:
                yield entry
            yield from entry.subs.values()

    def total_calls(self) -> int:
        """Commands run so far."""
        total = 0
        # HOT: this loop runs at every tick.
        for entry in self._all:
            total += entry.calls
        return total

    def lookups(self) -> tuple[int, int]:
        """Return (hits, misses) of the commands that count them (Command.counts_hits)."""
        entries = [entry for entry in self._entries.values() if entry.lookup]
        misses = sum(entry.misses for entry in entries)
        return sum(entry.calls + entry.more_lookups for entry in entries) - misses, misses

    def reset(self) -> None:
        """Set all counters to zero."""
        for entry in self._entries.values():
            entry.reset()
            for sub in entry.subs.values():
                sub.reset()


def unknown_command(args: Sequence[bytes]) -> str:
    """Redis's error for an unknown command, with the arguments truncated as Redis does it."""
    shown = ""
    for arg in args[1:]:
        room = _SHOWN_MAX - len(shown)
        if room <= 0:
            break
        shown += f"'{_c_string(arg, room)}' "
    name = _c_string(args[0], _SHOWN_MAX)
    return f"ERR unknown command '{name}', with args beginning with: {shown}"


def unknown_subcommand(args: Sequence[bytes]) -> str:
    """Redis's error for an unknown subcommand."""
    container = _c_string(args[0], _SHOWN_MAX).upper()
    name = _c_string(args[1], _SHOWN_MAX)
    return f"ERR unknown subcommand '{name}'. Try {container} HELP."


def wrong_arity(name: str) -> str:
    """Redis's error for too few or too many arguments."""
    return f"ERR wrong number of arguments for '{name}' command"


def _c_string(text: bytes, limit: int) -> str:
    """Cut a text as C prints it, at the first zero byte or the limit; line ends become spaces."""
    shown = text[:limit].partition(b"\0")[0].replace(b"\r", b" ").replace(b"\n", b" ")
    return wire_to_text(shown)

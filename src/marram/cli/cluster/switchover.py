"""A planned switchover: a replica takes the place of a primary that still works.

    1  wait until the replica is close to the primary
    2  pause the primary's writes, until the replica has them all
    3  make the primary a replica of the replica, and compare their logs once more
    4  promote the replica
    5  end the pause, and point the primary and its other replicas at the new primary

Rule demote-before-promote: the old primary has durably stopped acknowledging writes before the
comparison that allows the promotion. So no acknowledged write depends on the pause, or on this
process. If the process dies in step 2, the short pause runs out, and nothing has changed. If it
dies between steps 3 and 4, neither server takes writes, and the next run resumes there.

The steps use only commands that every release has, because an upgrade begins with the replica.

Not here: the command and its output (promote.py); the change of a role, which each server does.
Threading: the main thread.
"""

from __future__ import annotations

import re
import signal
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, field, replace
from typing import Any, Final

from marram.api.client import calls
from marram.api.client.connection import Connection
from marram.api.client.figures import info_sections
from marram.api.client.url import Target
from marram.errors import ConnectionLost, Error, InvalidArgument, ServerError
from marram.foundation.coding.position import Position
from marram.foundation.env import posix_env
from marram.foundation.env.host_port import join_address, split_address
from marram.foundation.protocol.replies import ErrorReply, Reply, Verbatim
from marram.foundation.protocol.resp_client import encode_command
from marram.server.config import is_loopback
from marram.server.replication.address import WILDCARDS, read_addresses

Info = dict[str, Any]

_REPLY_S: Final = 5.0
# A command that waits for a disk may take this much longer.
_DISK_S: Final = 25.0
# A primary sends its replicas a heartbeat each second. After this long without one, it is down.
_SILENT_S: Final = 3
# These limit step 1, step 2, and the wait for the new primary's replicas.
_CATCH_UP_S: Final = 30.0
_PAUSED_S: Final = 10.0
_FOLLOW_S: Final = 12.0
# The pause is renewed for this long each time, so it ends soon after this process does.
_LEASE_S: Final = 3.0
_POLL_S: Final = 0.01
# A replica's `link_trouble` begins so if its upstream's history has lost batches.
_HAS_LOST_WRITES: Final = "DIVERGED: the primary lacks"
_SERVES_NOTHING: Final = ("CLUSTERDOWN", "MASTERDOWN")
_INFO: Final = "INFO server replication marram"
_WAYS_OUT: Final = (
    "Repeat the command. If the cause lasts, stop the primary first, which gives its connected "
    "replicas the writes that they lack. --force promotes this replica without those writes"
)


@dataclass(slots=True)
class Outcome:
    """A finished switchover.

    position: where the new primary's epoch begins. former: the old primary's address.
    warnings: one for each server that does not follow the new primary, and one if that refuses
        its clients.
    """

    position: Position
    former: str
    warnings: list[str] = field(default_factory=list)


def switch_over(replica: Target) -> Outcome | None:
    """Make a replica the primary in place of its own primary.

    Returns None, and has changed nothing, if no primary serves this server's history.
    Raises Error, whose text says which server is the primary, or that the replica may lack writes.
    """
    with ExitStack() as stack:
        new = _Server(replica, stack)
        try:
            if (old := _find_primary(new)) is not None:
                host = _host_of(new, old)
                if old.info()["role"] == "master":
                    _catch_up(old, new)
                    _pause_until_equal(old, new)
        except Error as error:
            raise InvalidArgument(f"no role was changed: {error}. {_WAYS_OUT}") from error
        if old is None:
            _check_lacks_nothing(new)
            return None
        with _uninterrupted():
            others = _replicas_in(old.info())
            outcome = Outcome(_exchange_roles(old, new, host), old.address)
            followers = _redirect(old, others, new, outcome.warnings)
        for server in followers:
            if trouble := _why_not_following(server):
                outcome.warnings.append(_not_following(server.address, trouble))
        if refusal := _why_not_serving(new, 0 if outcome.warnings else _FOLLOW_S):
            outcome.warnings.append(f"the new primary does not serve yet: {refusal}")
        return outcome


class _Server:
    """A connection to one server. Its methods raise Error."""

    def __init__(self, target: Target, stack: ExitStack) -> None:
        self.address = target.address
        self.target = target
        self._stack = stack
        self._connection = stack.enter_context(closing(Connection(target, _REPLY_S, leads=False)))

    def other(self, address: str) -> _Server:
        """Connect to another server, with the same login and TLS files."""
        host, port = split_address(address)
        return _Server(replace(self.target, host=host, port=port, others=()), self._stack)

    def ask(self, *commands: str, extra_s: float = 0) -> list[Reply]:
        """Send commands together, so that the server runs nothing in between."""
        request = b"".join(encode_command(each.encode().split()) for each in commands)
        replies = self._connection.exchange(request, len(commands), extra_s)
        for reply in replies:
            if isinstance(reply, ErrorReply):
                raise ServerError(f"{self.address} answered {reply.text}")
        return replies

    def info(self) -> Info:
        """Return the fields of INFO that a switchover needs."""
        return _fields(self.ask(_INFO)[0])

    @property
    def is_in_cluster(self) -> bool:
        """Whether the server is a node of a cluster."""
        call = calls.is_clustered()
        return call.read(self.ask(*(b" ".join(words).decode() for words in call.commands)))

    def hosts(self) -> tuple[str, str]:
        """Return this machine's address and the server's, as the server sees them."""
        fields = dict(word.split("=", 1) for word in _text(self.ask("CLIENT INFO")[0]).split())
        return split_address(fields["addr"])[0], split_address(fields["laddr"])[0]


# -- finding the primary ---------------------------------------------------------------------------


def _find_primary(new: _Server) -> _Server | None:
    """Return the primary that serves a replica's history, also if step 3 has demoted it."""
    _wait(lambda: not _is_dialling(new.info()), _SILENT_S)
    ours = new.info()
    addresses = read_addresses(ours.get("primary_address", ""))
    if not addresses or new.is_in_cluster:
        return None
    address = addresses.get("resp")
    try:
        if address is None:
            raise ConnectionLost("the primary has no RESP port, which a switchover needs")
        old = new.other(address)
        if old.is_in_cluster:
            return None
        theirs = old.info()
    except ConnectionLost as error:
        # Only this machine may be unable to reach the primary, which then still takes writes.
        if _wait(lambda: not _hears_primary(new.info()), _REPLY_S):
            return None
        raise ConnectionLost(f"the replica still hears its primary, but {error}") from error
    except Error as error:
        raise ServerError(f"the primary at {address} refuses this command: {error}") from error
    is_same_store = theirs["master_replid"] == ours["master_replid"]
    if theirs["role"] != "master":
        return old if is_same_store and _follows(theirs, new, _host_of(new, old)) else None
    if is_same_store:
        is_behind = theirs["epoch"] < ours["epoch"] or _sequence(theirs) < _sequence(ours)
        is_ours = not (is_behind or ours["link_trouble"].startswith(_HAS_LOST_WRITES))
    else:
        # A replica gets the id of its primary's store with its first copy.
        is_ours = ours["link_state"] == "sync"
    if not is_ours and _hears_primary(ours):
        raise ConnectionLost(f"the replica hears its primary, but another server is at {address}")
    has_given_up = theirs["deposed_by_epoch"] or theirs["reads_refused"].startswith(_SERVES_NOTHING)
    return old if is_ours and not has_given_up else None


def _check_lacks_nothing(new: _Server) -> None:
    """Raise InvalidArgument if a replica knows that it may lack acknowledged writes."""
    why = new.info().get("may_lack_writes")
    if why and not new.is_in_cluster:
        raise InvalidArgument(
            f"no role was changed: this replica may lack acknowledged writes ({why}). Let it catch "
            "up with the present primary, or promote a replica with a newer history_mark. --force "
            "promotes this replica without those writes"
        )


def _is_dialling(replica: Info) -> bool:
    """Whether a replica has just started, and has not had an answer from its upstream yet."""
    is_early = replica.get("link_state") in ("connect", "connecting", "handshake")
    return is_early and not (replica["link_trouble"] or replica["primary_address"])


def _hears_primary(replica: Info) -> bool:
    """Whether a replica's upstream is the primary itself, and is alive."""
    is_linked = replica["link_state"] in ("connected", "sync")
    is_direct = replica.get("links_to_primary", 1) == 1
    return is_linked and is_direct and bool(replica["master_last_io_seconds_ago"] < _SILENT_S)


def _ports_of(server: _Server) -> tuple[str, int, int]:
    """Return the host that a server announces, its RESP port, and its frame port.

    Without a frame port in its INFO, the last is the RESP port too, which refers to the frame port.
    """
    own = read_addresses(server.info().get("own_address", ""))
    host, port = split_address(own.get("resp", server.address))
    return host, port, split_address(own["frame"])[1] if "frame" in own else port


def _host_of(new: _Server, other: _Server) -> str:
    """Return the host at which another server reaches `new`."""
    announced = _ports_of(new)[0]
    host = new.target.host if announced in WILDCARDS else announced
    if not is_loopback(host):
        return host
    # This command runs on the machine of `new`.
    here, there = other.hosts()
    if here == there or is_loopback(here):
        return host
    if announced not in WILDCARDS:
        raise InvalidArgument(
            f"{other.address} cannot reach this replica at {host}, so it needs another --host"
        )
    return here


def _follows(info: Info, new: _Server, host: str) -> bool:
    """Whether the server with this INFO has `new` as its upstream."""
    return info.get("master_host") == host and info["master_port"] in _ports_of(new)[1:]


# -- the steps -------------------------------------------------------------------------------------


def _catch_up(old: _Server, new: _Server) -> None:
    """Step 1: wait for the writes so far, so that the pause can be short."""
    goal = _sequence(old.info())

    def has_goal() -> bool:
        ours = new.info()
        return ours["link_state"] != "sync" and _sequence(ours) >= goal

    if not _wait(has_goal, _CATCH_UP_S):
        raise ServerError(_lag(old, new, _CATCH_UP_S))


def _pause_until_equal(old: _Server, new: _Server) -> None:
    """Step 2. A failure leaves the pause to run out: UNPAUSE would end an operator's pause too."""
    began_s = _now_s()

    def is_equal() -> bool:
        waited_s = _now_s() - began_s
        # Slow disks make each step take longer, so the lease grows with the time so far.
        pause = f"CLIENT PAUSE {int(1000 * (_LEASE_S + waited_s))} WRITE"
        theirs = _fields(old.ask(pause, _INFO, extra_s=_DISK_S)[1])
        last = theirs["last_sequence"]
        # A write that is still uncommitted at step 3 gets OUTCOMEUNKNOWN. Don't wait long for that,
        # because it may need a replica that is down.
        is_answered = theirs["committed_sequence"] == last or waited_s > _LEASE_S
        is_quiet = is_answered and _sequence(theirs) == last
        return is_quiet and bool(new.info()["history_mark"] == theirs["history_mark"])

    if not _wait(is_equal, _PAUSED_S):
        raise ServerError(_lag(old, new, _PAUSED_S))


def _exchange_roles(old: _Server, new: _Server, host: str) -> Position:
    """Steps 3 and 4. If one of them is refused, the old primary takes writes again."""
    try:
        _demote(old, new, host)
        try:
            if old.info()["history_mark"] != new.info()["history_mark"]:
                raise ServerError("the pause has run out, and the replica lacks later writes")
            new.ask("REPLICAOF NO ONE", extra_s=_DISK_S)
        except ServerError as error:
            # Another client may be promoting the replica, and there must not be two primaries.
            if "being changed" in str(error) or new.info()["role"] == "master":
                raise ConnectionLost(str(error)) from error
            old.ask("REPLICAOF NO ONE", extra_s=_DISK_S)
            raise InvalidArgument(
                f"{old.address} stays the primary: {error}. {_WAYS_OUT}"
            ) from error
        ours = new.info()
    except (ConnectionLost, ServerError) as error:
        raise ConnectionLost(
            f"the switchover is unfinished, so perhaps no server takes writes: {error}. Repeat "
            f"the command. If this replica is lost, run it at {old.address}"
        ) from error
    return Position(ours["epoch"], ours["last_sequence"])


def _demote(old: _Server, new: _Server, host: str) -> None:
    """Step 3. Raises InvalidArgument if it has changed nothing.

    `new` still follows `old`, so this link is refused as a circle, and retried only after seconds.
    It names the RESP port, so that the frame port in step 5 is a new upstream, and dialled at once.
    """
    try:
        replies = old.ask(_INFO, f"REPLICAOF {host} {_ports_of(new)[1]}", extra_s=_DISK_S)
    except ServerError as error:
        raise InvalidArgument(f"no role was changed: {error}. {_WAYS_OUT}") from error
    before = _fields(replies[0])
    if before["role"] != "master" and not _follows(before, new, host):
        old.ask(f"REPLICAOF {before['master_host']} {before['master_port']}", extra_s=_DISK_S)
        winner = join_address(before["master_host"], before["master_port"])
        raise InvalidArgument(f"no role was changed: another switchover has chosen {winner}")


def _redirect(old: _Server, others: list[str], new: _Server, warnings: list[str]) -> list[_Server]:
    """Step 5. Return the servers that were pointed at `new`; add a warning for each other one."""
    ours, port = new.info(), _ports_of(new)[2]
    followers = []
    for address in (old.address, *others):
        try:
            server = old if address == old.address else new.other(address)
            theirs = server.info()
            if theirs["run_id"] == ours["run_id"]:
                continue
            if (theirs["role"], theirs["master_replid"]) != ("slave", ours["master_replid"]):
                raise ServerError("the server at this address is no replica of this store")
            server.ask(f"REPLICAOF {_host_of(new, server)} {port}", extra_s=_DISK_S)
            followers.append(server)
        except Error as error:
            warnings.append(_not_following(address, str(error)))
        if address == old.address:
            # The held writes are now refused, and handles repeat them at the new primary.
            with suppress(Error):
                old.ask("CLIENT UNPAUSE", "CLIENT KILL TYPE pubsub")
    return followers


def _why_not_following(server: _Server) -> str:
    """Wait until a server follows its new upstream. Return why it does not, or ""."""
    try:
        if _wait(lambda: server.info().get("link_state") in ("connected", "sync"), _FOLLOW_S):
            return ""
        return str(server.info().get("link_trouble") or "it has not connected")
    except Error as error:
        return str(error)


def _why_not_serving(new: _Server, limit_s: float) -> str:
    """Wait until enough replicas have confirmed the new epoch. Return the refusal so far, or ""."""
    try:
        _wait(lambda: not new.info()["reads_refused"], limit_s)
        return str(new.info()["reads_refused"])
    except Error as error:
        return str(error)


# -- private ---------------------------------------------------------------------------------------


def _text(reply: Reply) -> str:
    data = reply.data if isinstance(reply, Verbatim) else reply
    return data.decode("utf-8", "replace") if isinstance(data, bytes) else ""


def _fields(reply: Reply) -> Info:
    sections = info_sections(_text(reply).encode())
    return {name: value for section in sections.values() for name, value in section.items()}


def _sequence(info: Info) -> int:
    """The sequence number of a server's newest durable batch."""
    return int(info["history_mark"].split("-")[1])


def _replicas_in(info: Info) -> list[str]:
    """The RESP addresses of the replicas that a server lists."""
    lines = [str(value) for name, value in info.items() if re.fullmatch(r"slave\d+", name)]
    found = [re.match(r"ip=(.*?),port=(\d+)", line) for line in lines]
    return [join_address(each[1], int(each[2])) for each in found if each]


def _lag(old: _Server, new: _Server, limit_s: float) -> str:
    trouble = new.info().get("link_trouble")
    text = f"the replica has not caught up with its primary at {old.address} in {limit_s:g} s"
    return f"{text} ({trouble})" if trouble else text


def _not_following(address: str, why: str) -> str:
    return f"{address} does not follow the new primary: {why}. Run `marram follow` there"


def _now_s() -> float:
    return posix_env().monotonic_ns() / 1e9


def _wait(is_met: Callable[[], bool], limit_s: float) -> bool:
    """Poll until is_met(), or return False after so long."""
    until_s = _now_s() + limit_s
    while not is_met():
        if _now_s() >= until_s:
            return False
        posix_env().wait(_POLL_S)
    return True


@contextmanager
def _uninterrupted() -> Iterator[None]:
    """Ignore Ctrl-C, SIGTERM and a closed terminal, which could leave no server as the primary."""
    with ExitStack() as undo:
        for name in ("SIGINT", "SIGTERM", "SIGHUP"):
            # Windows has no SIGHUP, and only the main thread may set handlers.
            with suppress(AttributeError, ValueError):
                number = getattr(signal, name)
                undo.callback(signal.signal, number, signal.signal(number, signal.SIG_IGN))
        yield

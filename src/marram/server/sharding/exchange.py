"""Exchange: how a leader keeps its shard's users, or its libraries, equal to the other shards'.

Rule definitions-at-all-shards: a change of a user or a library is acknowledged only once every
shard has committed it. After ASK_NS without that, its client gets OUTCOMEUNKNOWN, and the change
goes on spreading. So does a client whose change has lost against a simultaneous one.

A leader *syncs* with each other shard when it begins to lead, and after each change that it has
made or taken. It repeats a failed sync with its gossip; while nothing changes, nothing is sent.
Its first request (CLUSTER DEFINE) has its new definitions, and a summary of all its versions. If
the summaries then differ, the reply lists all versions. The next request brings the definitions
that are newer here, and asks for those that are newer there. Only committed state is sent.

* A shard takes definitions only from the shards in its slot map (rule own-cluster-only).
* A reply names the shards that its sender knows. A change also waits for those, so it cannot miss
  a shard that has just joined, and has taken its definitions from another one.
* Definitions without a version spread only to a new or recovered shard, which *inherits* those on
  which the answering shards with slots agree. So the upgrade from 0.10.0 changes none.
* A shard of 0.10.0 is sent this leader's changes as ordinary commands, and passes nothing on.

Not here: the versions (versions.py); when a leader syncs, and what waits for it (shard_leader.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

import json
import logging
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple

from marram.commands.spec import CommandError
from marram.errors import Error
from marram.foundation.coding.batch import Change
from marram.foundation.protocol.replies import ErrorReply, Reply
from marram.server.node.deferred import Answer, Deferred
from marram.server.node.features.definitions import Definitions, Versioning
from marram.server.raft.member import MemberState
from marram.server.sharding.shard import Shard
from marram.server.sharding.versions import Version, Versions, digest_of
from marram.server.sharding.vetting import ASK_NS

_logger = logging.getLogger("marram.server.node")

_IN_MULTI: Final = (
    "ERR with several shards, users and functions cannot be changed inside MULTI: send this "
    "command alone"
)
_NO_PLACE: Final = (
    "CLUSTERDOWN this shard has no place in its cluster, so it cannot change users or functions: "
    "ask another shard, or see `marram cluster status`"
)
_OVERRULED: Final = ErrorReply(
    "OUTCOMEUNKNOWN a change at another shard has replaced this one: repeat it if it must hold"
)
_UNKNOWN_COMMAND: Final = "ERR unknown subcommand"
_NO_LIBRARY: Final = "ERR Library not found"


class Message(NamedTuple):
    """A request of CLUSTER DEFINE, or its reply.

    summary: Versions.summary() of the sender.
    versions: those of `texts`, or all that the sender has.
    texts: definitions for the receiver, by name.
    wanted: in a request, the names whose texts the reply must have.
    inherits: in a request, the sender asks for the definitions that have no version.
    unversioned: in the reply, those definitions; None if the sender's do not count.
    shards: in a reply, the ids of the other shards that its sender knows.
    is_complete: in a reply, `versions` has all versions, because the summaries differ.
    """

    summary: str
    versions: dict[bytes, Version]
    texts: dict[bytes, bytes]
    wanted: tuple[bytes, ...] = ()
    inherits: bool = False
    unversioned: dict[bytes, bytes] | None = None
    shards: tuple[bytes, ...] = ()
    is_complete: bool = False

    def encode(self) -> bytes:
        """Return the message as JSON, in which each byte of a name or a text is one character."""

        def texts(found: Mapping[bytes, bytes]) -> dict[str, str]:
            return {name.decode("latin-1"): text.decode("latin-1") for name, text in found.items()}

        fields = {
            "summary": self.summary,
            "versions": {name.decode("latin-1"): each for name, each in self.versions.items()},
            "texts": texts(self.texts),
            "wanted": [name.decode("latin-1") for name in self.wanted],
            "inherits": self.inherits,
            "unversioned": None if self.unversioned is None else texts(self.unversioned),
            "shards": [each.hex() for each in self.shards],
            "complete": self.is_complete,
        }
        return json.dumps(fields).encode()


def decode(data: bytes) -> Message:
    """The inverse of Message.encode(). Raises ValueError if the text is malformed."""

    def texts(found: Mapping[str, str]) -> dict[bytes, bytes]:
        return {name.encode("latin-1"): text.encode("latin-1") for name, text in found.items()}

    try:
        found = json.loads(data)
        return Message(
            str(found["summary"]),
            {
                name.encode("latin-1"): Version(int(number), str(digest))
                for name, (number, digest) in found["versions"].items()
            },
            texts(found["texts"]),
            tuple(name.encode("latin-1") for name in found["wanted"]),
            bool(found["inherits"]),
            None if found["unversioned"] is None else texts(found["unversioned"]),
            tuple(map(bytes.fromhex, found["shards"])),
            bool(found["complete"]),
        )
    except (KeyError, TypeError, AttributeError) as error:
        raise ValueError(f"this is not a message about definitions: {error}") from None


@dataclass(slots=True)
class _Partner:
    """What a leader knows of another shard. Changes are counted as in Exchange._changes."""

    unsent: dict[bytes, int] = field(default_factory=dict)
    """The names that were changed here and that it may lack, each with the count of its change."""
    has_up_to: int = 0
    """It has committed this many changes, or newer versions."""
    is_syncing: bool = False
    has_answered: bool = False
    """Whether this shard has taken its definitions, at least once."""
    old_epoch: int = -1
    """The epoch in which its leader ran 0.10.0."""
    unversioned: dict[bytes, bytes] | None = None
    trouble: str = ""
    """Its last error reply."""


class _Waiting(NamedTuple):
    """A change that is not acknowledged yet. digests: those of its texts, by name."""

    number: int
    digests: dict[bytes, str]
    reply: Reply
    deferred: Deferred


class Exchange(Versioning):
    """The part of a Leadership that deals with one kind of definitions."""

    def __init__(
        self,
        state: MemberState,
        shard: Shard,
        kind: bytes,
        definitions: Definitions,
        on_answer: Callable[[], None],
    ) -> None:
        """on_answer: called when has_answered() or `inherits` may have changed."""
        self.inherits: bool = definitions.are_stored and (shard.is_new or shard.is_recovering)
        """Whether this shard has yet to take the definitions that have no version."""
        self._state = state
        self._shard = shard
        self._node = state.replication.node
        self._kind = kind
        self._definitions = definitions
        self._on_answer = on_answer
        self._versions = Versions(shard.store, kind, definitions)
        self._partners: defaultdict[bytes, _Partner] = defaultdict(_Partner)
        self._waiting: list[_Waiting] = []
        # This counts the changes that were made or taken. The state at the start is the first one.
        self._changes = 1
        self._changing: dict[bytes, Version] = {}  # the versions of the running command
        self._replaced: dict[bytes, bytes] = {}  # see replaced_text()
        self._written_at = 0  # the position of this leader's last change or merge
        self._answered_ns = 0  # when the first shard answered

    def has_answered(self, shard_id: bytes) -> bool:
        """Whether this leader has taken another shard's definitions."""
        return not self._definitions.are_stored or self._partners[shard_id].has_answered

    def tick(self) -> None:
        """Sync with each shard that has not answered yet, or that a change waits for."""
        for shard_id in self._shard.slot_map.present:
            partner = self._partners[shard_id]
            if not partner.has_answered or (self._waiting and partner.has_up_to < self._changes):
                self.sync(shard_id)
        self._inherit()
        self._acknowledge()

    # -- a client's change -------------------------------------------------------------------------

    def change(self, make: Callable[[Versioning], Reply]) -> Answer:
        """Run a command that changes definitions, and reply once all shards have the change.

        Raises CommandError, and what make() raises; nothing has changed then.
        """
        shard, node = self._shard, self._node
        if not self._definitions.are_stored:
            return make(Versioning())
        if shard.is_idle or shard.slot_map.is_blank or self.inherits:
            raise CommandError(_NO_PLACE)
        if shard.slot_map.present and node.execution is not None:
            raise CommandError(_IN_MULTI)
        self._changing = {}
        reply = make(self)
        self._versions.written(self._changing)
        self._written_at = shard.store.last
        self._changes += 1
        if not shard.slot_map.present:
            return reply
        for shard_id in shard.slot_map.present:
            self._partners[shard_id].unsent |= dict.fromkeys(self._changing, self._changes)
        digests = {name: version.digest for name, version in self._changing.items()}
        waiting = _Waiting(self._changes, digests, reply, Deferred())
        self._waiting.append(waiting)
        # This timer outlasts the leadership, so that the client gets a reply in any case.
        node.loop.call_later(ASK_NS / 1e9, partial(self._time_out, waiting))
        shard.after(self._written_at, self.tick)
        return waiting.deferred

    def rows_for(self, texts: Mapping[bytes, bytes]) -> list[Change]:
        """See Versioning."""
        self._changing = {name: self._versions.next_of(name, text) for name, text in texts.items()}
        return self._versions.rows_for(self._changing)

    def is_repeat(self, name: bytes, text: bytes) -> bool:
        """See Versioning. Clients of Redis Cluster send FUNCTION LOAD and DELETE to each shard."""
        version = self._versions.of(name)
        is_same = version.digest == digest_of(text) and version != Version()
        return is_same and bool(self._shard.slot_map.present)

    def replaced_text(self, name: bytes) -> bytes:
        """See Versioning."""
        return self._replaced.get(name, b"")

    def _lacking(self, waiting: _Waiting) -> list[bytes]:
        present = self._shard.slot_map.present
        return [each for each in present if self._partners[each].has_up_to < waiting.number]

    def _acknowledge(self) -> None:
        """Answer the changes that all shards have."""
        while self._waiting and not self._lacking(self._waiting[0]):
            waiting = self._waiting.pop(0)
            self._node.settle(waiting.deferred, waiting.reply, self._written_at)

    def _time_out(self, waiting: _Waiting) -> None:
        if waiting.deferred.done:
            return
        self._waiting.remove(waiting)
        why = "; ".join(
            f"shard {each.hex()[:8]} {self._partners[each].trouble or 'has not confirmed it'}"
            for each in self._lacking(waiting)
        )
        text = f"OUTCOMEUNKNOWN this change may not be at all shards yet, so repeat it: {why}"
        self._node.settle(waiting.deferred, ErrorReply(text))

    # -- asking another shard ----------------------------------------------------------------------

    def sync(self, shard_id: bytes) -> None:
        """Begin to sync with a shard, unless that is running, needless or impossible."""
        shard = self._shard
        if shard_id not in shard.slot_map.present or not self._definitions.are_stored:
            return
        partner = self._partners[shard_id]
        if partner.is_syncing or partner.has_up_to == self._changes or shard.moves.ended_by:
            return
        if any(peer.shard_id == shard_id for peer in shard.connections.reached()):
            partner.is_syncing = True
            self._request(shard_id, self._changes, partner.unsent, ())

    def _request(
        self, shard_id: bytes, changes: int, offered: Iterable[bytes], wanted: Iterable[bytes]
    ) -> None:
        """Send one request of a sync that covers this many changes."""
        shard, partner = self._shard, self._partners[shard_id]
        if not self._definitions.are_current:
            self._fail(shard_id, None)
            return
        if shard.store.committed < self._written_at:
            again = partial(self._request, shard_id, changes, offered, wanted)
            shard.after(self._written_at, again)
            return
        if partner.old_epoch == self._epoch_of(shard_id):
            self._send_commands(shard_id, changes)
            return
        texts = {name: self._definitions.text_of(name) for name in offered}
        versions = {name: self._versions.of(name) for name in texts}
        request = Message(self._versions.summary(), versions, texts, (*wanted,), self.inherits)
        args = [b"CLUSTER", b"DEFINE", shard.shard_id.hex().encode(), self._kind, request.encode()]
        shard.connections.ask(shard_id, args, partial(self._replied, shard_id, changes))

    def _replied(self, shard_id: bytes, changes: int, reply: Reply) -> None:
        partner = self._partners[shard_id]
        if isinstance(reply, ErrorReply) and reply.text.startswith(_UNKNOWN_COMMAND):
            partner.old_epoch = self._epoch_of(shard_id)
            self._send_commands(shard_id, changes)
        elif reply == b"":
            # That shard has a users file.
            self._end(shard_id, changes)
        elif isinstance(reply, bytes) and not self._is_paused:
            try:
                self._take(shard_id, changes, decode(reply))
            except (Error, OSError, ValueError) as error:
                # A full disk must not keep this shard from serving. The next gossip tries again.
                self._shard.store.damage.note(error)
                _logger.debug("the %s of another shard were not stored: %s", self._kind, error)
                self._end(shard_id, 0)
        else:
            self._fail(shard_id, reply)

    def _take(self, shard_id: bytes, changes: int, reply: Message) -> None:
        """Merge a reply, and go on with the sync or end it. Raises as Store.write() does."""
        shard = self._shard
        is_known = shard.shard_id in reply.shards
        if shard.is_new and not is_known:
            # Changes do not wait for this shard yet, so it could keep a user that is deleted.
            self._fail(shard_id, None)
            return
        self._merge(reply)
        self._check_current()
        self._partners[shard_id].unversioned = reply.unversioned
        if reply.is_complete:
            ours, theirs, none = self._versions.all(), reply.versions, Version()
            offered = [name for name in ours if ours[name].outranks(theirs.get(name, none))]
            wanted = [name for name in theirs if theirs[name].outranks(ours.get(name, none))]
            if wanted or (offered and is_known):
                self._request(shard_id, changes, offered if is_known else (), wanted)
                return
        knows_all = set(reply.shards) <= shard.whole_map().ids
        self._end(shard_id, changes if is_known and knows_all else 0)

    def _send_commands(self, shard_id: bytes, changes: int) -> None:
        """Send a shard of 0.10.0 the changes that it may lack, one at a time."""
        partner = self._partners[shard_id]
        if not partner.unsent:
            self._end(shard_id, changes)
            return
        name, count = next(iter(partner.unsent.items()))

        def replied(reply: Reply) -> None:
            if reply is None or (isinstance(reply, ErrorReply) and reply.text != _NO_LIBRARY):
                self._fail(shard_id, reply)
                return
            if partner.unsent[name] == count:
                del partner.unsent[name]
            self._request(shard_id, self._changes, (), ())

        self._shard.connections.ask(shard_id, self._definitions.command_for(name), replied)

    def _end(self, shard_id: bytes, changes: int) -> None:
        """End a sync that has taken a shard's definitions. changes: how many that shard has."""
        partner = self._partners[shard_id]
        partner.is_syncing, partner.has_answered, partner.trouble = False, True, ""
        partner.has_up_to = max(partner.has_up_to, changes)
        partner.unsent = {name: count for name, count in partner.unsent.items() if count > changes}
        self._answered_ns = self._answered_ns or self._shard.now_ns()
        self._inherit()
        self._acknowledge()
        self._on_answer()
        if 0 < changes < self._changes:
            self.sync(shard_id)

    def _fail(self, shard_id: bytes, reply: Reply) -> None:
        partner = self._partners[shard_id]
        partner.is_syncing = False
        partner.trouble = f"answers {reply.text}" if isinstance(reply, ErrorReply) else ""

    def _epoch_of(self, shard_id: bytes) -> int:
        info = self._shard.slot_map.groups.get(shard_id)
        return 0 if info is None else info.stamp[0]

    # -- answering another shard -------------------------------------------------------------------

    def answer(self, shard_id: bytes, data: bytes) -> Reply:
        """CLUSTER DEFINE: merge a request, and return the reply. Raises CommandError, Error."""
        shard, definitions = self._shard, self._definitions
        if not definitions.are_stored:
            return b""
        try:
            request = decode(data)
        except ValueError as error:
            raise CommandError(f"ERR {error}") from None
        if request.texts and self._is_paused:
            raise CommandError("TRYAGAIN its writes are paused")
        if shard_id in shard.slot_map.present:
            self._merge(request)
        self._check_current()
        ours, summary = self._versions.all(), self._versions.summary()
        texts = {name: definitions.text_of(name) for name in request.wanted if name in ours}
        differs = summary != request.summary
        versions = ours if differs else {name: ours[name] for name in texts}
        unversioned = None
        if request.inherits and shard.own and not self.inherits:
            unversioned = {n: text for n, text in definitions.texts().items() if n not in ours}
        self._node.depend_on(self._written_at)
        known = (*shard.slot_map.present,)
        return Message(summary, versions, texts, (), False, unversioned, known, differs).encode()

    # -- taking other shards' definitions ----------------------------------------------------------

    @property
    def _is_paused(self) -> bool:
        """Whether this leader must not write: it hands over, or a client has paused it."""
        leadership = self._state.leadership
        return self._node.clients.is_in_pause or leadership is None or bool(leadership.transfer)

    def _check_current(self) -> None:
        """Raise Error if older texts would pass for a change, and spread (versions.py)."""
        if not self._definitions.are_current:
            raise Error(f"its stored {self._kind.decode()} cannot be read")

    def _merge(self, message: Message) -> None:
        """Store the definitions that are newer than ours. Raises as Store.write() does."""
        self._check_current()
        newer = {
            name: version
            for name, version in message.versions.items()
            if name in message.texts and version.outranks(self._versions.of(name))
        }
        self._write({name: message.texts[name] for name in newer}, newer)
        overruled = [
            waiting
            for waiting in self._waiting
            if any(name in newer and newer[name].digest != d for name, d in waiting.digests.items())
        ]
        for waiting in overruled:
            self._waiting.remove(waiting)
        for waiting in overruled:
            self._node.settle(waiting.deferred, _OVERRULED)

    def _inherit(self) -> None:
        """Take the definitions without a version, once all shards have answered or had the time."""
        if not self.inherits or self._is_paused:
            return
        shard = self._shard
        partners = [self._partners[each] for each in shard.slot_map.present]
        is_late = self._answered_ns and shard.now_ns() - self._answered_ns >= ASK_NS
        is_complete = all(each.has_answered for each in partners)
        if not (is_complete or is_late) or (shard.joins_others and not partners):
            return
        if found := [each.unversioned for each in partners if each.unversioned is not None]:
            own, versioned = self._definitions.texts(), self._versions.all()
            agreed = {
                name: text
                for name in sorted({*own, *found[0]} - versioned.keys())
                if (text := found[0].get(name, b"")) != own.get(name, b"")
                and all(other.get(name, b"") == text for other in found)
                and (text or not self._definitions.is_rewritten(name))
            }
            try:
                self._write(agreed, {})
            except (Error, OSError) as error:
                shard.store.damage.note(error)
                _logger.error(
                    "the other shards' %s were not stored: %s", self._kind.decode(), error
                )
        self.inherits = False

    def _write(self, texts: Mapping[bytes, bytes], versions: Mapping[bytes, Version]) -> None:
        if not texts:
            return
        changes = [*self._definitions.changes_for(texts), *self._versions.rows_for(versions)]
        self._state.append(changes, is_row=False)
        for name, text in texts.items():
            if (before := self._definitions.text_of(name)) != text:
                self._replaced[name] = before if text else b""
        self._written_at, self._changes = self._shard.store.last, self._changes + 1
        self._definitions.row_changed()
        self._versions.written(versions)

"""Who leads a group: votes, and the pulse between a leader and its members.

Owns the epoch that is known here, the vote given in it, and what this member is; not the log, whose
newest batch it is told of, nor who the voters are, nor the links that carry batches, which its
shell begins and ends.

V1  an epoch has one leader at most: a member votes once in an epoch, and its vote is durable before
    anybody hears of it.
V2  a vote is for a history that is no older than the one here, by epoch and sequence of the newest
    batch. So whoever leads has all that a majority had on disk. An empty store has no history: it
    neither votes nor stands.
V3  a member that hears a leader neither votes nor stands. So one that comes back after a while
    disturbs nobody. It asks first whether it could win, which changes nothing anywhere.
V4  a leader that no majority answered for `patience_ns` leads no longer.
V5  when a majority has answered a pulse, nobody else led when that pulse was sent: who reads waits
    for a pulse that was sent after the read began. Pulses have numbers, and equal times prove
    nothing.
V6  a member that takes over a higher epoch leaves its leader first (Rest): it acknowledges nothing
    more in the old epoch once somebody may be elected without it.
V7  learners stand, too, after a long while: one that was a voter until the newest row of members
    may be the only one that has that row, and the old voters need its vote. (Thesis, section
    4.2.2.)
V8  with a lease a leader answers readers for `lease_ns` after a pulse that was answered. So no
    member with a lease forgets a leader because a connection broke, or votes right after it
    started, and a leader that hands over gives its lease up first. A lease trusts that clocks run
    at about the same rate; without one no clock matters for what is right.

Threading: one owner; every method returns effects, to be done in order. Times are of one monotonic
clock, ns. Source: Raft, sections 5.2 and 5.4.1; thesis, sections 3.10, 6.4 and 9.6.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection
from enum import Enum, auto
from typing import Final

from marram.cluster.replication.members import Members
from marram.cluster.replication.quorum import reached
from marram.foundation.values import value

NOBODY: Final = b""
SOMEBODY: Final = b"?"
"""A vote that was given, and not kept to whom: there is none left for the epoch."""

Tip = tuple[int, int]
"""(epoch, sequence) of the newest batch in the log."""
_NO_HISTORY: Final[Tip] = (0, 0)
_LEARNERS_WAIT: Final = 4  # times as long as voters (V7)


@value
class ElectionOptions:
    """patience_ns: how long a leader may be silent. lease_ns: see V8; 0 for none."""

    patience_ns: int = 1_000_000_000
    lease_ns: int = 0


# -- what members say to each other ----------------------------------------------------------------


@value
class Ask:
    """Vote for me. is_trial: would you? is_sent: the leader wants it, so V3 does not hold."""

    epoch: int
    tip: Tip
    is_trial: bool
    is_sent: bool = False


@value
class Answer:
    """To Ask. epoch: the one asked for if the vote is granted, else the one known here."""

    epoch: int
    is_granted: bool
    is_trial: bool


@value
class Pulse:
    """I lead. number: higher than that of any pulse before."""

    epoch: int
    number: int


@value
class Beat:
    """To Pulse: I follow; or, in a higher epoch, I do not. has_lease: whether V8 binds me."""

    epoch: int
    number: int
    has_lease: bool = False


@value
class Handover:
    """The leader wants you to stand at once: your log is as long as its own."""

    epoch: int


Word = Ask | Answer | Pulse | Beat | Handover


# -- what the shell is asked for -------------------------------------------------------------------


@value
class Tell:
    """Send a message; it may be lost."""

    member: bytes
    word: Word


@value
class Keep:
    """Make epoch and vote durable, both at once, then kept()."""

    epoch: int
    vote: bytes
    then: tuple[Tell, ...]


@value
class Lead:
    """Take the writes, in that epoch."""

    epoch: int


@value
class Follow:
    """Follow that member's log."""

    leader: bytes
    epoch: int


@value
class Rest:
    """Neither lead nor follow, from this moment on: nobody is known to lead."""


Effect = Tell | Keep | Lead | Follow | Rest


class Role(Enum):
    """What a member is."""

    FOLLOWER = auto()
    TRYING = auto()  # asks whether it could win
    STANDING = auto()
    LEADER = auto()


class Election:
    """One member's part. set_members() first, and whenever the group's row changes."""

    def __init__(
        self,
        me: bytes,
        epoch: int,
        vote: bytes,
        options: ElectionOptions,
        draw: Callable[[], float],
        now_ns: int,
    ) -> None:
        """epoch, vote: as they were kept; SOMEBODY where the epoch is known from elsewhere.

        draw: gives a random number from 0 up to 1.
        """
        self.role: Role = Role.FOLLOWER
        self.epoch: int = epoch
        self.leader: bytes = NOBODY
        self.pulses: int = 0
        """The number of the newest pulse."""
        self.confirmed: int = 0
        """That of the newest one which a majority answered (V5)."""
        self._me = me
        self._sets: tuple[Collection[bytes], ...] = ()  # see quorum.reached()
        self._voters: list[bytes] = []  # beside us
        self._others: list[bytes] = []  # learners, too: who hears our pulse
        self._is_voter = self._may_stand = self._is_alone = False
        self._vote = vote
        self._options = options
        self._draw = draw
        self._heard_ns = now_ns if options.lease_ns else now_ns - options.patience_ns  # V8
        self._due_ns = 0  # when to try to be elected
        self._beat_ns = 0  # when the next pulse is due
        self._granted: dict[bytes, int] = {}  # votes for us
        self._answered: dict[bytes, int] = {}  # by member, the newest pulse it answered
        self._sent: deque[tuple[int, int]] = deque()  # pulses not confirmed: (number, when)
        self._confirmed_ns = 0  # when the newest one that is was sent; at first, when we won
        self._has_lease = False
        self._ticked_ns = self._excused_ns = now_ns
        self._be_patient(now_ns)

    def set_members(self, members: Members) -> None:
        """Who belongs to the group, by the newest row in the log."""
        self._sets = members.sets
        self._voters = sorted(members.voting - {self._me})
        self._others = sorted(members.everybody - {self._me})
        self._is_voter = self._me in members.voting
        self._may_stand = self._me in members.everybody
        self._is_alone = reached({self._me: 1}, *self._sets) == 1

    # -- as time goes on ---------------------------------------------------------------------------

    def tick(self, tip: Tip, now_ns: int) -> list[Effect]:
        """Time has passed. Call it at deadline_ns, or every now and then."""
        patience_ns = self._options.patience_ns
        if now_ns - self._ticked_ns > patience_ns // 2:
            # This process stood still: the answers it waits for may be there, and not read yet.
            self._excused_ns = now_ns - patience_ns // 2
        self._ticked_ns = now_ns
        if self.role is Role.LEADER:
            effects = self.pulse(now_ns) if now_ns >= self._beat_ns else []
            is_silent = now_ns - max(self._confirmed_ns, self._excused_ns) > patience_ns
            return self._rest(now_ns) if is_silent else effects  # V4
        is_early = now_ns < self._due_ns and not self._is_alone
        if is_early or not self._may_stand or tip == _NO_HISTORY:
            return []
        return self._try(tip, now_ns)

    @property
    def deadline_ns(self) -> int | None:
        """When tick() has something to do, unless something happens before; None: never."""
        if self.role is Role.LEADER:
            return self._beat_ns
        return self._due_ns if self._may_stand else None

    def pulse(self, now_ns: int) -> list[Effect]:
        """Ask the members whether this is still the leader: also for those who wait to read."""
        self._beat_ns = now_ns + self._options.patience_ns // 5
        self.pulses += 1
        self._sent.append((self.pulses, now_ns))
        self._count_answers()
        return [Tell(member, Pulse(self.epoch, self.pulses)) for member in self._others]

    @property
    def leased_until_ns(self) -> int:
        """Up to when readers are answered without a pulse (V8); 0 for not at all."""
        is_leased = self.role is Role.LEADER and self._has_lease
        return self._confirmed_ns + self._options.lease_ns if is_leased else 0

    def hand_over(self, member: bytes) -> list[Effect]:
        """Have a member that has all of the log take over; take no more writes before."""
        self._has_lease = False
        return [Tell(member, Handover(self.epoch))] if self.role is Role.LEADER else []

    def retire(self) -> None:
        """Take no part any more, and know of no leader."""
        self.role, self.leader = Role.FOLLOWER, NOBODY

    def lost(self, member: bytes, now_ns: int) -> list[Effect]:
        """The connection to a member broke. Was it the leader, it is mostly gone: one of us stands.

        One after the other, so that they do not take each other's votes.
        """
        if member != self.leader or member == self._me or self._options.lease_ns:
            return []
        patience_ns = self._options.patience_ns
        self._heard_ns = now_ns - patience_ns
        effects = self._rest(now_ns)
        if self._is_voter:
            left = sorted([self._me, *(each for each in self._voters if each != member)])
            turn = (left.index(self._me) + self.epoch) % len(left)
            self._due_ns = now_ns + turn * patience_ns // 40
        return effects

    # -- what the shell did ------------------------------------------------------------------------

    def kept(self, keep: Keep, now_ns: int) -> list[Effect]:
        """Epoch and vote are durable (V1)."""
        if keep.epoch != self.epoch:
            return []  # nobody asks any more
        if keep.vote == self._me and self.role is Role.STANDING:
            self._granted[self._me] = 1
            return [*keep.then, *self._maybe_win(now_ns)]
        return list(keep.then)

    # -- what others say ---------------------------------------------------------------------------

    def receive(self, sender: bytes, word: Word, tip: Tip, now_ns: int) -> list[Effect]:
        """A message came, maybe late, maybe twice."""
        if isinstance(word, Ask):
            return self._asked(sender, word, tip, now_ns)
        if isinstance(word, Pulse):
            return self._pulsed(sender, word, now_ns)
        if isinstance(word, Handover):
            is_fit = word.epoch == self.epoch and sender == self.leader and self._is_voter
            return self._stand(tip, now_ns, is_sent=True) if is_fit else []
        if word.epoch > self.epoch and not (isinstance(word, Answer) and word.is_granted):
            return self.learn(word.epoch, now_ns)
        if isinstance(word, Beat):
            return self._was_answered(sender, word)
        return self._was_voted_for(sender, word, tip, now_ns)

    def learn(self, epoch: int, now_ns: int, then: tuple[Tell, ...] = ()) -> list[Effect]:
        """Somebody knows of a higher epoch."""
        if epoch <= self.epoch:
            return list(then)
        return [*self._leave(epoch, now_ns), Keep(epoch, self._vote, then)]

    def _asked(self, sender: bytes, ask: Ask, tip: Tip, now_ns: int) -> list[Effect]:
        is_led = (
            self.role is Role.LEADER or now_ns - self._heard_ns < self._options.patience_ns
        ) and not ask.is_sent
        is_fit = ask.tip >= tip != _NO_HISTORY  # V2
        if ask.is_trial or is_led or tip == _NO_HISTORY:  # V3
            is_granted = ask.is_trial and is_fit and not is_led and ask.epoch > self.epoch
            epoch = ask.epoch if is_granted else self.epoch
            return [Tell(sender, Answer(epoch, is_granted, ask.is_trial))]
        is_later = ask.epoch > self.epoch
        effects = self._leave(ask.epoch, now_ns) if is_later else []
        is_granted = is_fit and ask.epoch == self.epoch and self._vote in (NOBODY, sender)
        answer = Tell(sender, Answer(self.epoch, is_granted, is_trial=False))
        if is_granted:
            self._vote = sender
            self._be_patient(now_ns)
        elif not is_later:
            return [answer]
        return [*effects, Keep(self.epoch, self._vote, (answer,))]

    def _pulsed(self, sender: bytes, pulse: Pulse, now_ns: int) -> list[Effect]:
        if pulse.epoch < self.epoch:
            return [Tell(sender, Beat(self.epoch, pulse.number))]
        if pulse.epoch == self.epoch and self.role is Role.LEADER:
            return []  # our own node id on another machine: the shell looks after that
        has_lease = self._options.lease_ns > 0
        answer = Tell(sender, Beat(pulse.epoch, pulse.number, has_lease))
        effects = self.learn(pulse.epoch, now_ns, (answer,))
        self.role = Role.FOLLOWER
        self._heard_ns = now_ns
        self._be_patient(now_ns)
        if self.leader != sender:
            self.leader = sender
            effects.append(Follow(sender, self.epoch))
        return effects

    def _was_answered(self, sender: bytes, beat: Beat) -> list[Effect]:
        if self.role is Role.LEADER and beat.epoch == self.epoch:
            self._has_lease = self._has_lease and beat.has_lease
            self._answered[sender] = max(beat.number, self._answered.get(sender, 0))
            self._count_answers()
        return []

    def _count_answers(self) -> None:
        """V5: the newest pulse that a majority answered; we answer our own."""
        self._answered[self._me] = self.pulses
        self.confirmed = max(self.confirmed, reached(self._answered, *self._sets))
        while self._sent and self._sent[0][0] <= self.confirmed:
            self._confirmed_ns = self._sent.popleft()[1]

    def _was_voted_for(self, sender: bytes, answer: Answer, tip: Tip, now_ns: int) -> list[Effect]:
        wanted = Role.TRYING if answer.is_trial else Role.STANDING
        epoch = self.epoch + 1 if answer.is_trial else self.epoch
        if not answer.is_granted or self.role is not wanted or answer.epoch != epoch:
            return []
        self._granted[sender] = 1
        if not answer.is_trial:
            return self._maybe_win(now_ns)
        return self._stand(tip, now_ns) if self._is_granted else []

    # -- private -----------------------------------------------------------------------------------

    @property
    def _is_granted(self) -> bool:
        """Whether a majority votes for us; without voters nobody can be elected."""
        return reached(self._granted, *self._sets) == 1

    def _be_patient(self, now_ns: int) -> None:
        """Wait for a leader, each member for another time."""
        is_learner = self._may_stand and not self._is_voter
        patience_ns = self._options.patience_ns * (_LEARNERS_WAIT if is_learner else 1)
        self._due_ns = now_ns + patience_ns + int(patience_ns * self._draw())

    def _hurry(self, now_ns: int) -> None:
        """Nobody leads: if this try comes to nothing, there is another one soon."""
        patience_ns = self._options.patience_ns
        self._due_ns = now_ns + patience_ns // 8 + int(patience_ns * self._draw()) // 4

    def _try(self, tip: Tip, now_ns: int) -> list[Effect]:
        """Ask whether a majority would vote for us, before anybody's epoch changes (V3)."""
        effects = self._rest(now_ns)
        self.role = Role.TRYING
        self._hurry(now_ns)
        self._granted = {self._me: 1}
        if self._is_granted:
            return [*effects, *self._stand(tip, now_ns)]
        ask = Ask(self.epoch + 1, tip, is_trial=True)
        return [*effects, *(Tell(member, ask) for member in self._voters)]

    def _stand(self, tip: Tip, now_ns: int, *, is_sent: bool = False) -> list[Effect]:
        effects = self._leave(self.epoch + 1, now_ns)
        self.role = Role.STANDING
        self._hurry(now_ns)
        self._vote = self._me
        self._granted = {}
        ask = Ask(self.epoch, tip, is_trial=False, is_sent=is_sent)
        asks = tuple(Tell(member, ask) for member in self._voters)
        return [*effects, Keep(self.epoch, self._me, asks)]

    def _maybe_win(self, now_ns: int) -> list[Effect]:
        if not self._is_granted:
            return []
        self.role = Role.LEADER
        self.leader = self._me
        self._confirmed_ns = now_ns
        self._has_lease = self._options.lease_ns > 0
        self._answered = {}
        self._sent.clear()
        return [Lead(self.epoch), *self.pulse(now_ns)]

    def _leave(self, epoch: int, now_ns: int) -> list[Effect]:
        """Take a higher epoch over, and leave the leader of the old one (V6)."""
        self.epoch = epoch
        self._vote = NOBODY
        return self._rest(now_ns)

    def _rest(self, now_ns: int) -> list[Effect]:
        had, self.leader = self.leader, NOBODY
        self.role = Role.FOLLOWER
        self._be_patient(now_ns)
        return [Rest()] if had else []

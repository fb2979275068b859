"""Elections as scripts, whose expected output is the transcript of all messages and effects.

Each file in elections/ has steps: a comment, one or more commands, "----", and what happened. The
commands are the public methods of Shard. With MARRAM_WRITE_GOLDEN=1, the output is rewritten.
"""

import os
import re
from dataclasses import asdict
from pathlib import Path

import pytest

from marram.cluster.raft.election import (
    NO_NODE,
    Election,
    ElectionOptions,
    Follow,
    Lead,
    PersistVote,
    SendMessage,
)
from marram.cluster.raft.members import Members

MS = 1_000_000
TICK_MS = 100
STEP = re.compile(r"^((?:[^#\n].*\n)+?)----\n(?:.+\n)*", re.MULTILINE)


def ids(names):
    return frozenset(name.encode() for name in names)


def shown(value):
    """A message or an effect, with its fields. A flag is named only if it is set."""
    words = [type(value).__name__]
    for name, field in asdict(value).items():
        if field is True:
            words.append(name)
        elif name == "tip":
            words.append("tip={}/{}".format(*field))
        elif isinstance(field, bytes):
            words.append(f"{name}={field.decode() or 'none'}")
        elif field is not False and name != "then":
            words.append(f"{name}={field}")
    return " ".join(words)


class Shard:
    """Members with one-letter names. Each begins in epoch 3, with a log that ends at 3/40.

    The election timeout is 1000 ms. Its random part is always 0, so the script decides which timer
    runs out first. A leader appends one batch, and a member that follows gets the leader's log.
    """

    def __init__(self):
        self.lines, self._now_ns = [], 0
        self._elections, self._tips, self._disks, self._members = {}, {}, {}, {}
        self._messages, self._unsynced = [], []
        self._isolated, self._stalled = set(), set()

    def start(self, names, voters="", learners="", lease_ms="0"):
        """Start members. The voters are those that are named, unless `voters` is given."""
        self._options = ElectionOptions(1000 * MS, int(lease_ms) * MS)
        for name in names:
            self._tips[name], self._disks[name] = (3, 40), (3, NO_NODE)
            self._members[name] = Members(ids(voters or names), learners=ids(learners))
            self.restart(name)

    def restart(self, name):
        """Restart a member, which keeps only what is on its disk."""
        self._unsynced = [each for each in self._unsynced if each[0] != name]
        election = Election(name.encode(), *self._disks[name], self._options, float, self._now_ns)
        election.set_members(self._members[name])
        self._elections[name] = election

    def log(self, names, tip):
        """Let these members' logs end at EPOCH/SEQUENCE."""
        self._tips |= dict.fromkeys(names, tuple(map(int, tip.split("/"))))

    def members(self, names, voters, old="", learners=""):
        """Put a new membership row into these members' logs."""
        for name in names:
            self._members[name] = Members(ids(voters), ids(old), ids(learners))
            self._elections[name].set_members(self._members[name])

    def wait(self, duration_ms, names=""):
        """Let time pass. Only the timers of the named members run, and nothing is delivered."""
        for _ in range(int(duration_ms) // TICK_MS):
            self._now_ns += TICK_MS * MS
            self.tick(names)

    def tick(self, names):
        """Let these members look at their timers."""
        for name in names:
            self._carry_out(name, self._elections[name].tick(self._tips[name], self._now_ns))

    def deliver(self, rounds="100"):
        """Deliver the messages in flight, and then the answers, for at most so many rounds."""
        for _ in range(int(rounds)):
            messages, self._messages = self._messages, []
            for sender, receiver, message in messages:
                is_lost = self._isolated & {sender, receiver}
                self.lines.append(
                    f"{sender} -{'x' if is_lost else '>'} {receiver}: {shown(message)}"
                )
                if not is_lost:
                    election, tip = self._elections[receiver], self._tips[receiver]
                    effects = election.receive(sender.encode(), message, tip, self._now_ns)
                    self._carry_out(receiver, effects)

    def elect(self, name):
        """Make a member the first leader, without a transcript."""
        self.wait("1000", name)
        self.deliver()
        assert self._elections[name].leader == name.encode()
        self.lines.clear()

    def isolate(self, names=""):
        """Lose all messages to and from these members from now on, and no others."""
        self._isolated = set(names)

    def kill(self, name):
        """End a member's process, so that the others' connections to it break."""
        self._isolated.add(name)
        del self._elections[name]
        for other, election in self._elections.items():
            self._carry_out(other, election.lost(name.encode(), self._now_ns))

    def stall_disk(self, name):
        """Let no sync of a member end before `sync`."""
        self._stalled.add(name)

    def sync(self, name):
        """Let a stalled disk finish its syncs, and work again."""
        self._stalled.discard(name)
        for each in [each for each in self._unsynced if each[0] == name]:
            self._unsynced.remove(each)
            self._carry_out(name, each[1:])

    def hand_over(self, leader, successor):
        """Ask a leader to transfer its leadership."""
        self._carry_out(leader, self._elections[leader].transfer_leadership(successor.encode()))

    def status(self):
        """Show each member's state."""
        for name, election in self._elections.items():
            role, leader = election.role.name.lower(), election.leader.decode() or "none"
            lease = " with a lease" if election.leased_until_ns > self._now_ns else ""
            self.lines.append(f"{name} is {role}{lease}: epoch={election.epoch} leader={leader}")

    def _carry_out(self, name, effects):
        for effect in effects:
            if isinstance(effect, SendMessage):
                self._messages.append((name, effect.member.decode(), effect.message))
            elif isinstance(effect, PersistVote) and name in self._stalled:
                self._unsynced.append((name, effect))
                self.lines.append(f"    {name} waits for its disk")
            else:
                self.lines.append(f"    {name}: {shown(effect)}")
                self._apply(name, effect)

    def _apply(self, name, effect):
        if isinstance(effect, PersistVote):
            self._disks[name] = effect.epoch, effect.vote
            self._carry_out(name, self._elections[name].persisted(effect, self._now_ns))
        elif isinstance(effect, Lead):
            self._tips[name] = effect.epoch, self._tips[name][1] + 1
        elif isinstance(effect, Follow):
            self._tips[name] = self._tips[effect.leader.decode()]


def run(shard, commands):
    """Carry out lines such as "start abc learners=c", and return the transcript."""
    for line in commands.splitlines():
        name, *words = line.split()
        named = dict(word.split("=") for word in words if "=" in word)
        getattr(shard, name)(*(word for word in words if "=" not in word), **named)
    lines, shard.lines = shard.lines or ["(nothing)"], []
    return "".join(f"{line}\n" for line in lines)


SCRIPTS = sorted(Path(__file__).with_name("elections").glob("*.txt"))


@pytest.mark.parametrize("script", SCRIPTS, ids=lambda script: script.stem)
def test_an_election_follows_its_transcript(script):
    shard = Shard()
    happened, steps = STEP.subn(lambda at: f"{at[1]}----\n{run(shard, at[1])}", script.read_text())
    if os.environ.get("MARRAM_WRITE_GOLDEN"):
        script.write_text(happened)
    assert steps > 1
    assert happened == script.read_text()

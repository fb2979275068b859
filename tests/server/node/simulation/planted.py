"""A mistake in the server's own code for each safety rule. The histories of CI must find it.

python -m tests.server.node.simulation.planted            # all, one after the other
python -m tests.server.node.simulation.planted NAME ...   # only these
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.lab.prove.planted import SOURCE, Bug, planted

_MEMBERSHIP = "server/raft/membership.py"
_UPSTREAM = "server/replication/upstream_connection.py"
_RECONFIGURATION = "server/raft/reconfiguration.py"

# In place of a system, each has the rule that it breaks.
BUGS = {
    "vote not stored": Bug(
        "persist-vote-before-reply",
        "the file `member` gets the epoch, and not the vote",
        _MEMBERSHIP,
        "vote=persist.vote)",
        'vote=b"")',
    ),
    "vote not read": Bug(
        "persist-vote-before-reply",
        "a node that starts forgets for which candidate it has voted",
        "server/raft/member.py",
        "epoch, vote = ballot.epoch, ballot.vote",
        'epoch, vote = ballot.epoch, b""',
    ),
    "votes overtake": Bug(
        "persist-vote-before-reply",
        "each write of the file `member` has a thread of its own",
        _MEMBERSHIP,
        "self._votes.do(",
        'Work(store.env, self._votes._loop, "marram-vote").do(',
    ),
    "follows on": Bug(
        "step-down-first",
        "a follower keeps its link when it adopts a higher epoch",
        _MEMBERSHIP,
        "                self._step_down()\n",
        "                if self.leadership:\n                    self._step_down()\n",
    ),
    "votes by what is committed": Bug(
        "up-to-date-log",
        "a voter compares a candidate's log with what it knows to be committed",
        _MEMBERSHIP,
        "(positions.newest_epoch, positions.last) if",
        "(positions.newest_epoch, positions.committed) if",
    ),
    "epoch not stored": Bug(
        "persist-epoch-before-ack",
        "an epoch without a vote is not written to the file `member`",
        _MEMBERSHIP,
        "epoch=persist.epoch, vote",
        "epoch=persist.epoch if persist.vote else 0, vote",
    ),
    "acks before sync": Bug(
        "ack-only-durable",
        "a follower calls all that it has applied durable",
        _UPSTREAM,
        "synced(store.positions.durable,",
        "synced(store.last,",
    ),
    "keeps a diverged log": Bug(
        "log-matching",
        "a follower is asked to roll back, and only says that it has",
        _UPSTREAM,
        "path = truncate(store, effect.after, is_committed=False)",
        "path = None",
    ),
    "rolls back too far": Bug(
        "keep-committed-batches",
        "a follower discards the last batch that it shares with its leader",
        _UPSTREAM,
        "truncate(store, effect.after,",
        "truncate(store, effect.after - 1,",
    ),
    "commits by counting": Bug(
        "commit-own-epoch-first",
        "a new leader commits batches of earlier epochs by themselves",
        "server/raft/member.py",
        "AckRules(since=since,",
        "AckRules(since=1,",
    ),
    "commits alone": Bug(
        "commit-by-majority",
        "a new leader waits for no other disk",
        "server/raft/member.py",
        "voters=self.roster.members.sets)",
        "voters=({self.node_id},))",
    ),
    "voters not updated": Bug(
        "members-from-log",
        "a leader counts the voters that it began with",
        _MEMBERSHIP,
        "self.replication.levels.change_voters(self.roster.members.sets)",
        "pass",
    ),
    "compares before sync": Bug(
        "compare-after-sync",
        "a leader compares logs without the batches that it has sent ahead",
        "server/replication/replica_connection.py",
        "store.wait_durable(ahead)",
        "pass",
    ),
    "own log called committed": Bug(
        "the commit index is not stored",
        "a node that starts takes all that its disk has for committed",
        _MEMBERSHIP,
        "self._known = 0\n",
        "self._known = node.store.committed\n",
    ),
    "steps without waiting": Bug(
        "joint-consensus",
        "a leader changes the members again before its last change is committed",
        _RECONFIGURATION,
        "if self._store.committed < leadership.row_at:",
        "if False:",
    ),
    "removes at once": Bug(
        "removed-for-good",
        "a learner is left out without being marked as leaving",
        _RECONFIGURATION,
        "elif member not in members.leaving:",
        "elif False:",
    ),
    "removal not stored": Bug(
        "removed-node-stays-out",
        "a node forgets its removal when it starts again",
        "server/replication/record.py",
        '"removed_by": ballot.removed_by.hex(),',
        '"removed_by": "",',
    ),
    "reads unconfirmed": Bug(
        "confirm-reads-by-heartbeat",
        "reads wait for no heartbeat",
        _MEMBERSHIP,
        "election.last_heartbeat + 1 if needs_others else 0",
        "0",
    ),
    "reads confirmed too early": Bug(
        "confirm-reads-by-heartbeat",
        "a read waits for a heartbeat that was sent before it",
        _MEMBERSHIP,
        "election.last_heartbeat + 1 if needs_others",
        "election.last_heartbeat if needs_others",
    ),
    "vote not synced": Bug(
        "persist-vote-before-reply",
        "the file `member` is renamed, and its directory is not synced",
        "server/replication/record.py",
        "text)\n    put_in_place(env, directory, new_name, name)",
        'text)\n    env.rename(f"{directory}/{new_name}", f"{directory}/{name}")',
    ),
    "failed vote counts": Bug(
        "persist-vote-before-reply",
        "a vote is sent although it could not be written",
        _MEMBERSHIP,
        "self.election.not_persisted if has_failed else ",
        "",
    ),
    "tip has the election's epoch": Bug(
        "up-to-date-log",
        "a node describes its log by the newest epoch that it knows",
        _MEMBERSHIP,
        "(positions.newest_epoch, positions.last)",
        "(self.epoch, positions.last)",
    ),
    "received counts as durable": Bug(
        "commit-by-majority",
        "a leader counts what a follower has received, and not synced",
        "server/replication/replica_connection.py",
        "effect.received, effect.durable)",
        "effect.received, effect.received)",
    ),
    "replies when durable": Bug(
        "commit-by-majority",
        "replies are released once the leader's own disk has their batch",
        "server/commit.py",
        "committed = self.positions.committed\n",
        "committed = self.positions.durable\n",
    ),
    "replies outlive the leader": Bug(
        "leadership-ends-whole",
        "replies go on waiting after a step down",
        "server/replication/replication.py",
        "self.hooks.give_up(0, store.last)",
        "pass",
    ),
    "read passes for a write": Bug(
        "confirm-reads-by-heartbeat",
        "a read of the newest batch takes its commit for a confirmation",
        "server/listeners/connection.py",
        "not self._out_since < position",
        "not self._out_since <= position",
    ),
    "HTTP reads unconfirmed": Bug(
        "confirm-reads-by-heartbeat",
        "reads by HTTP and gRPC wait for no heartbeat",
        "server/commit.py",
        "heartbeat, future = self.heartbeat_to_wait_for(),",
        "heartbeat, future = 0,",
    ),
    "forgets the old voters": Bug(
        "joint-consensus",
        "a leader that is elected in a joint consensus counts only the new voters",
        "server/raft/member.py",
        "voters=self.roster.members.sets)",
        "voters=(self.roster.members.voters,))",
    ),
    "leads after a step down": Bug(
        "step-down-first",
        "a node begins to lead although it has stepped down meanwhile",
        _MEMBERSHIP,
        "self.leadership = self._next_role = None",
        "self.leadership = None",
    ),
    "lease never ends": Bug(
        "leader-lease",
        "a lease lasts for as long as the leadership",
        _MEMBERSHIP,
        "= election.leased_until_ns",
        "= election.leased_until_ns and 1 << 62",
    ),
    "second read unconfirmed": Bug(
        "confirm-reads-by-heartbeat",
        "a read is answered together with the earlier one on its connection",
        "server/listeners/connection.py",
        "if not self._may_send(entry, committed):\n                break",
        "if entry.position > committed:\n                break",
    ),
    "joining drops the vote": Bug(
        "persist-vote-before-reply",
        "a node records that it has joined, and leaves its epoch and its vote out",
        _MEMBERSHIP,
        "self._record(replace(self._ballot, has_joined=True))",
        "self._record(Ballot(self.node_id, has_joined=True))",
    ),
    "hands over before reads": Bug(
        "transfer-when-quiet",
        "a transfer waits for the writes, and not for the reads",
        "server/raft/transfer.py",
        " and self._election.confirmed >= self.heartbeat",
        "",
    ),
    "restart forgets the lease": Bug(
        "leader-lease",
        "a node votes and campaigns right after its start",
        "server/raft/member.py",
        "options, random, self._now())",
        "options, random, 0)",
    ),
    "removes when asked twice": Bug(
        "removed-for-good",
        "a repeated command leaves a node out before it is committed that it is leaving",
        _RECONFIGURATION,
        "if member not in self._stable_members().leaving:",
        "if self._stable_members():",
    ),
    "drops by its own clock": Bug(
        "time-is-in-the-log",
        "a flush lets a node drop the rows that have expired by its own clock",
        "storage/engines/lsm/write/flush_steps.py",
        "self._logged_ms = map_.logged_ms",
        "self._logged_ms = context.env.wall_ms()",
    ),
}


def hunt(bug: Bug, folder: Path, tests: Path, chosen: str, **more: str) -> str:
    """Plant a bug in a copy below the folder. Return the first failure; "" if there is none.

    chosen: which of the tests to run, as for pytest's -k. more: variables for them.
    """
    shutil.copytree(SOURCE, folder / "marram", ignore=shutil.ignore_patterns("*.so"))
    (folder / "marram" / bug.file).write_text(planted(bug))
    command = [sys.executable, "-m", "pytest", "-xq", "--tb=line", "--show-capture=no"]
    command += ["-k", chosen, str(tests)]
    variables = os.environ | {"PYTHONPATH": str(folder), "MARRAM_PURE": "1"} | more
    done = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
    assert done.returncode in (0, 1), done.stdout + done.stderr
    return next((line for line in done.stdout.splitlines() if line.startswith("E ")), "")


if __name__ == "__main__":
    for name in sys.argv[1:] or BUGS:
        with tempfile.TemporaryDirectory(prefix="planted-") as directory:
            # The test that each bug still fits the code fails with any bug.
            found = hunt(BUGS[name], Path(directory), Path(__file__).parent, "not still_fits")
        print(f"{name}: {found or 'NOT FOUND'}", flush=True)

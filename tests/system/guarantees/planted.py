"""Faults of marram's past, and mistakes that the tests once missed. They must find each again.

python -m tests.system.guarantees.planted            # all, one after the other
python -m tests.system.guarantees.planted NAME ...   # only these
"""

from __future__ import annotations

import sys
import tempfile
from pathlib import Path

from tests.lab.prove.planted import Bug
from tests.server.node.simulation.planted import hunt

_SHELL = "cli/shell/backends.py"
_CONNECTION = "server/listeners/connection.py"
_FEED = "storage/store/read/feed.py"


def _bug(situation: str, file: str, right: str, wrong: str) -> Bug:
    return Bug(situation, "", file, right, wrong)


# In place of a system, each has a part of the name of the situations that find it.
BUGS = {
    "a write that changes nothing skips its level": _bug(
        "miss_their_ack_level", "server/node/pipeline.py", "self.append(session, [])", "pass"
    ),
    "a change of users skips its level": _bug(
        "ack_level",
        "server/node/state.py",
        "(entry.name in CHANGE_USERS and not self.settings.users_file)",
        "False",
    ),
    "deleting an absent user is no write": _bug(
        "promoted_later", "server/node/features/users.py", "elif not self._path:", "elif False:"
    ),
    "a pipeline hides a missed level": _bug(
        "miss_their_ack_level", _CONNECTION, "entry.earliest <= last", "entry.position <= last"
    ),
    "a timeout drops a push": _bug(
        "miss_their_ack_level", _CONNECTION, "if entry.may_have_push:", "if False:"
    ),
    "an HTTP request waits too late": _bug(
        "miss_their_ack_level", "server/listeners/calls.py", "if not is_first:\n", "if False:\n"
    ),
    "an HTTP check of a range is not guarded": _bug(
        "write_lock", "server/listeners/http/command.py", "if not calls.keys_of(args) or ", "if "
    ),
    "a backup keeps a replaced state": _bug(
        "with_a_full_copy", "storage/tools/backup.py", "if store.clock.is_led:", "if False:"
    ),
    "the ends of epochs are forgotten": _bug(
        "log_is_deleted", "storage/store/epochs.py", "{} if stored is None else", "{} if True else"
    ),
    "a session keeps a discarded position": _bug(
        "rolls_back",
        "server/node/features/snapshots.py",
        "if snapshot.pin.position > position:",
        "if False:",
    ),
    "a replica's feed awaits a discarded position": _bug(
        "beyond_the_new_history",
        "server/node/features/feeds.py",
        "store.positions.newest_epoch if store.read_only else",
        "0 if store.read_only else",
    ),
    "a feed's copy keeps its last id": _bug(
        "only_the_replica_has",
        "server/listeners/http/watch.py",
        "if position or after else",
        "if position else",
    ),
    "a stopped replica logs its expiry": _bug(
        "stopped_replica",
        "storage/store/opening.py",
        "is_leading = not may_follow",
        "is_leading = True",
    ),
    "a backup deletes the log that a folder lacks": _bug(
        "not_backed_up",
        "cli/backups.py",
        'Options(create=False), "marram backup")',
        "Options(create=False))",
    ),
    "the shell writes in a node's directory": _bug(
        "stopped_node", _SHELL, "if self._is_replicated:\n", "if False:\n"
    ),
    "the shell promotes a stopped node": _bug(
        "stopped_node", _SHELL, "if self._is_replicated and args", "if False and args"
    ),
    "the shell changes the leader in place of a node": _bug(
        "follower", _SHELL, "if self._is_for_named_node(args):", "if False:"
    ),
    "a dump has later changes of a shard": _bug(
        "copy_ends_after", "api/client/feeds.py", "(self._follows or feed.place is None)", "True"
    ),
    "an import takes a shard for all": _bug(
        "slot_that_has_moved", "server/control/info.py", '"cluster" if is_divided else ', ""
    ),
    "a feed's copy keeps discarded writes": _bug(
        "rolls_back",
        _FEED,
        "not is_kept):\n            return None",
        "not is_kept):\n            pass",
    ),
    "a snapshot's close hides a commit's doubt": _bug(
        "keeps_the_writes",
        "api/client/thread_transport.py",
        "except Error:\n                # The server forgets",
        "except KeyError:\n                # The server forgets",
    ),
    "a new primary serves a revoked user": _bug(
        "just_before_a_promotion",
        "server/replication/intake.py",
        "self._node.users.row_changed()",
        "pass",
    ),
    "a late body keeps its user's former rights": _bug(
        "without_commands",
        "server/listeners/calls.py",
        "_no_close, current)",
        "_no_close, user)",
    ),
    "a script keeps its user's former rights": _bug(
        "without_these_keys",
        "server/node/units/scripts.py",
        "if own.user is not caller.user:",
        "if own.user.name != caller.user.name:",
    ),
    "a node without a leader holds commands for ever": _bug(
        "finds_no_leader",
        "server/raft/membership.py",
        "elif self.is_seeking and not",
        "elif self.is_seeking and self.leader and not",
    ),
    "a stop answers HTTP in plain text": _bug(
        "primary_that_stops",
        "server/listeners/http/app.py",
        "except asyncio.CancelledError:\n            if TASK in scope",
        "except asyncio.InvalidStateError:\n            if TASK in scope",
    ),
}

if __name__ == "__main__":
    for name in sys.argv[1:] or BUGS:
        bug, tests = BUGS[name], Path(__file__).parent
        with tempfile.TemporaryDirectory(prefix="planted-") as directory:
            found = hunt(
                bug, Path(directory), tests, f"all_calls and {bug.system}", TEST_DEPTH="0.5"
            )
        print(f"{name}: {found or 'NOT FOUND'}", flush=True)

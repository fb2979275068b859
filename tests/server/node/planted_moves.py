"""Mistakes against each rule under "Why nothing is lost" in server/sharding/slot_migration.py.

python -m tests.server.node.planted_moves            # all, one after the other
python -m tests.server.node.planted_moves NAME ...   # only these
"""

from __future__ import annotations

import sys
import tempfile
from pathlib import Path

from tests.lab.prove.planted import Bug
from tests.server.node.simulation.planted import hunt

_IMPORT = "server/sharding/slot_migration.py"
_LEADER = "server/sharding/shard_leader.py"
_SHARD = "server/sharding/shard.py"
_FEED = "storage/store/read/feed.py"


def _bug(file: str, right: str, wrong: str) -> Bug:
    return Bug("", "", file, right, wrong)


BUGS = {
    "an uncommitted change arrives": _bug(
        _FEED, "tail.read(_PIECE_BYTES, committed)", "tail.read(_PIECE_BYTES, store.last)"
    ),
    "an uncommitted key is copied": _bug(
        _FEED, "while store.committed < pin.position <= store.last:", "while False:"
    ),
    "asks before its copy is committed": _bug(
        _IMPORT,
        "if self._shard.store.committed < self._written_at:\n            self._shard.later(_P",
        "if False:\n            self._shard.later(_P",
    ),
    "deletes the keys as it gives them": _bug(
        _LEADER,
        "replace(shard.moves, leaving={",
        "replace(shard.moves, orphaned=shard.moves.orphaned | slots, leaving={",
    ),
    "takes before the source's position": _bug(
        _IMPORT, "if _sequence_of(self._after.decode()) >= _sequence_of(position):", "if True:"
    ),
    "resumes without its position": _bug(_IMPORT, 'arrival, position or b"",', 'arrival, b"",'),
    "resumes at an earlier attempt's position": _bug(
        _IMPORT, 'position if number == b"%d" % arrival.number else None', "position or None"
    ),
    "copies over an unfinished copy": _bug(_IMPORT, 'if position == b"":', "if False:"),
    "keeps the keys of an abandoned copy": _bug(
        _IMPORT, "orphaned=moves.orphaned | slots,", "orphaned=moves.orphaned,"
    ),
    "skips the source's range deletion": _bug(
        _IMPORT, "is None:\n            return None", "is None:\n            continue"
    ),
    "goes on after its own range deletion": _bug(
        _SHARD, "leader.importer.restart(RANGE_DELETED)", "pass"
    ),
    "is copied while it imports": _bug(
        _SHARD, "if self.is_idle or not slots <= self.own | self.moves.unconfirmed:", "if False:"
    ),
    "a feed goes on after its slots came back": _bug(
        "foundation/coding/event.py", "if any(map(int.__and__, slots, taken)):", "if False:"
    ),
    "imports before the receiver has confirmed": _bug(
        _IMPORT, "wanted & (moves.orphaned | moves.unconfirmed) or", "wanted & moves.orphaned or"
    ),
    "imports before its old keys are deleted": _bug(
        _IMPORT, "wanted & (moves.orphaned | moves.unconfirmed) or", "wanted & moves.unconfirmed or"
    ),
    "asks without a promise": _bug(
        _IMPORT, "if not arrival.slots <= shard.moves.promised:", "if False:"
    ),
    "asks before its promise is committed": _bug(
        _IMPORT,
        "self._written_at = shard.store.last\n        self._ask(",
        "pass\n        self._ask(",
    ),
    "cancels promised slots that are wanted": _bug(
        _LEADER, "wanted=shard.moves.wanted & shard.moves.promised", "wanted=NO_SLOTS"
    ),
    "takes back an earlier request's promise": _bug(_IMPORT, "if is_first:", "if True:"),
    "trusts any earlier leader": _bug(_IMPORT, "shard.is_next_leader(arrival.epoch)", "True"),
    "vouches for any earlier leader": _bug(
        _IMPORT, "if self.may_cancel:\n            arrival =", "if True:\n            arrival ="
    ),
    "forgets its doubt at a restart": _bug(
        _IMPORT, "NO_SLOTS if self.may_cancel else slots", "NO_SLOTS"
    ),
    "does not log an empty copy": _bug(_IMPORT, "(events or is_whole_copy)", "events"),
    "takes from a replaced source": _bug(
        _IMPORT, "if shard.is_idle or not self._has_all(arrival):", "if shard.is_idle:"
    ),
    "imports on from a replaced source": _bug(
        _IMPORT, "if arrival.source not in known.present:", "if False:"
    ),
}

if __name__ == "__main__":
    tests = Path(__file__).with_name("test_move_rules.py")
    for name in sys.argv[1:] or BUGS:
        with tempfile.TemporaryDirectory(prefix="planted-") as directory:
            # The test that each bug still fits the code fails with any bug.
            found = hunt(BUGS[name], Path(directory), tests, "not still_fits")
        print(f"{name}: {found or 'NOT FOUND'}", flush=True)

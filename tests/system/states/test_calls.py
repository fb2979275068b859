"""The table of calls is complete."""

from __future__ import annotations

from pathlib import Path

import marram
from tests.system.states.calls import CALLS, Scene

WITHOUT_A_CALL = {
    # These only make an object, or the state in which the other calls are made.
    "Handle": "batch close dict hash list lock number queue set sorted_set transaction typed",
    "Batch": "end",
    "Snapshot": "is_closed position",
    "Transaction": "position",
    "Queue": "name task",
    "Job": "attempt id releases should_stop value",
    "Lock": "key name token",
    **dict.fromkeys(["Hash", "List", "Set", "SortedSet"], "key"),
}


def test_every_public_method_has_a_call(tmp_path: Path) -> None:
    with marram.open(tmp_path, durability="none") as db:
        scene = Scene(db, 0, "")
        scene.queue.put("work")
        things = {
            "Handle": db,
            "Batch": db.batch(),
            "Snapshot": db.snapshot(),
            "Transaction": db.transaction(),
            "Hash": scene.hash,
            "List": scene.list,
            "Set": scene.set,
            "SortedSet": scene.ranks,
            "TypedDB": scene.typed,
            "Queue": scene.queue,
            "Job": scene.queue.take(),
            "Lock": scene.lock,
        }
        public = {
            f"{owner}.{name}"
            for owner, thing in things.items()
            for name in dir(thing)
            if name[0] != "_" and name not in WITHOUT_A_CALL.get(owner, "").split()
        }
    assert not public - {call.name.partition(" ")[0] for call in CALLS}

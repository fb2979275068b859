"""Majorities, by the vectors of etcd-io/raft."""

from __future__ import annotations

from pathlib import Path

import pytest

from marram.cluster.replication.quorum import EVERYTHING, reached
from tests.cluster.replication.vectors import FOLDER, Case, cases, ids

FILES = sorted((FOLDER / "quorum").iterdir())


def answer(case: Case) -> str:
    """What reached() makes of a case, as the file has it."""
    fields = case.arguments
    old = "" if fields.get("cfgj") == "zero" else fields.get("cfgj", "")
    sets = ids(fields.get("cfg", "")), ids(old)
    all_nodes = list(dict.fromkeys([*sets[0], *sets[1]]))
    given = [part.decode() for part in ids(fields.get("idx", "") or fields.get("votes", ""))]
    told = dict(zip(all_nodes, given, strict=True))
    if case.command == "committed":
        found = reached({each: int(at) for each, at in told.items() if at != "_"}, *sets)
        return "∞" if found == EVERYTHING else str(found)
    if reached({each: 1 for each, vote in told.items() if vote == "y"}, *sets):
        return "VoteWon"
    is_open = reached({each: 1 for each, vote in told.items() if vote != "n"}, *sets)
    return "VotePending" if is_open else "VoteLost"


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_majorities_are_those_of_etcds_vectors(path: Path) -> None:
    found = list(cases(path))
    assert len(found) > 15
    for case in found:
        assert answer(case) == case.output[-1].rpartition(">")[2].strip(), case

"""The notes of a whole cluster: those that each node reports, and the differences between nodes.

Every connected node is asked, with commands that a node of the last release has too. To compare
something else, add a function of the nodes' answers to _COMPARISONS.

Not here: what a note is (server/node/reports/problems.py), and the problems (status.py).
Threading: the main thread.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import Final, NamedTuple

from marram.api.client.figures import info_sections
from marram.api.client.url import Target
from marram.cli.cluster.status import (
    Json,
    addresses,
    ask,
    ask_status,
    differing,
    problem,
    status_of,
    target_at,
    users_of,
)
from marram.errors import Error


class Answers(NamedTuple):
    """What one node has answered. name: the node in messages. info: INFO's fields by section."""

    name: str
    info: dict[str, Json]
    users: dict[str, object]


def status_with_notes(server: Target) -> Json:
    """ask_status(), in which `notes` has the notes of all nodes. Raises as that does."""
    found, notes = ask_status(server), list[Json]()
    unasked: dict[str, list[str]] = defaultdict(list)  # the nodes, by the error
    for shard in found["groups"]:
        nodes = []
        for member in shard["members"]:
            for address in addresses([member] if member["connected"] else []):
                name, node = f"node {member['node'][:8]} at {address}", target_at(server, address)
                try:
                    notes += status_of(node).get("notes", [])
                    nodes.append(Answers(name, info_sections(ask(node, b"INFO")), users_of(node)))
                except Error as error:
                    unasked[str(error)].append(name)
        notes += [note for compare in _COMPARISONS if nodes for note in compare(*nodes)]
    for why, names in unasked.items():
        text = f"{', '.join(names)} could not be compared with the other nodes: {why}"
        advice = "Check the network, and that this login may run INFO and ACL LIST on every node"
        notes.append(problem("not_compared", text, advice))
    return found | {"notes": list({note["text"]: note for note in notes}.values())}


def _of_users(first: Answers, *others: Answers) -> Iterator[Json]:
    """Between shards, users that differ are a problem (status.py)."""
    for other in others:
        if names := differing(first.users, other.users):
            text = f"{other.name} differs from {first.name} in {', '.join(sorted(names))}"
            advice = (
                "Give both the same password. With --users-file, give both the same file, and "
                "send `ACL LOAD` to each"
            )
            yield problem("users_differ", text, advice)


_COMPARISONS: Final = (_of_users,)
"""Each gets the answers of one shard's nodes, with the leader's first, and yields notes."""

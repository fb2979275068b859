"""Somebody who reads the changes of all groups in a Net, as marram.connect(...).watch() does."""

from __future__ import annotations

from typing import Any

from marram.api.client.feeds import Feeds, Question, places_of
from marram.api.client.leader import Route, read_topology
from marram.api.client.refusals import Redirected
from marram.api.client.shards import Shards
from marram.api.client.url import parse_url
from marram.errors import ConnectionLost, Error
from marram.foundation.coding.event import Event
from tests.server.node.harness import PENDING, Client
from tests.server.node.replicas import Net


class Watcher:
    """A feed that begins at the world `at`, and what it told; see Feeds for after and copies."""

    def __init__(self, net: Net, at: str, after: str = "", *, copies: bool = False) -> None:
        self.events: list[Event] = []
        self._net = net
        self._groups = Shards(parse_url(f"marram://{at}:7379"))
        self._feeds = Feeds(
            self._groups, 0, b"", places_of(after), copies=copies, timeout_s=1_000_000
        )
        self._feeds._restless_ns = 0
        self._clients: dict[Route, Client] = {}

    @property
    def has_begun(self) -> bool:
        """Whether what is written from now on is told."""
        return self._feeds.has_begun

    @property
    def position(self) -> str:
        """To go on after."""
        return self._feeds.position

    def read(self) -> None:
        """Take what there is, as far as the servers answer, and a copy can begin."""
        self._feeds.hurry()
        is_lost = False
        for _ in range(100):
            self.events += self._feeds.take()
            if self._feeds.is_quiet or is_lost:
                return
            for question in self._feeds.questions(0):
                try:
                    found = question.call.read(self._replies(question))
                except Error as error:
                    client = self._clients.pop(question.route, None)
                    if client is not None:
                        client.close()
                    self._feeds.failed(question, error)
                    is_lost = True
                else:
                    self._feeds.answered(question, found)

    def _replies(self, question: Question) -> list[Any]:
        """What a group answers. Raises ConnectionLost, Elsewhere."""
        route = question.route
        world = self._net.worlds.get(route.target.host)
        if world is None:
            raise ConnectionLost("the machine is gone")
        client = self._clients.get(route)
        if client is None or client.world is not world:
            client = self._clients[route] = world.client()
            told = read_topology(
                {b"mode": b"cluster"}, client("CLUSTER", "MYID"), client("CLUSTER", "SLOTS")
            )
            part = world.node.member.membership
            if not part.leads:
                raise Redirected("no", part.address_of(part.leader).get("resp"))
            self._groups.learn(told, route)
        replies = []
        for words in question.call.commands:
            replies.append(client(*words))
            if replies[-1] is PENDING or client.reply_position > world.store.committed:
                raise ConnectionLost("no answer")
        return replies


def check(events: list[Event], kept: dict[str, list[str]]) -> None:
    """See that each key's values came in order and once, and all that were acknowledged."""
    told: dict[str, list[int]] = {}
    for event in events:
        if event.kind == "put":
            told.setdefault(event.key.decode(), []).append(int(event.value or b""))
    for key, values in told.items():
        assert values == sorted(set(values)), f"{key} was told as {values}"
    for key, values in kept.items():
        missing = {int(value) for value in values} - set(told.get(key, ()))
        assert not missing, f"{key}: {missing} were not told, but {told.get(key)}"

"""Times the requests of the catalog on each contender, and counts the slow ones.

A figure is the server's processor time, with all its threads, for one request in a pipeline. The
contenders take turns, and the lower quartile of each one's turns counts; of up to four turns, that
is the least. A turn takes about a millisecond, so a task in the background can multiply its time,
and a moment in which the machine is quicker can halve it.

Threading: the main thread.
"""

from __future__ import annotations

import os
import re
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from itertools import islice
from math import inf

from benchmarks.command_costs.catalog import KEYS, LARGE, SMALL, Case, expanded, words_of
from benchmarks.command_costs.clients import Node, Request, connected
from benchmarks.command_costs.measuring import REDIS
from benchmarks.command_costs.servers import Contender, start
from benchmarks.command_costs.workloads import each
from benchmarks.kit.rounds import Failed, Run, rotations
from marram.lab.bench.resources import cpu_seconds
from tests.polling import until

_DEPTH_MAX = 200
_TURN_US = 20_000
# So many rounds are taken, unless a case has used so many seconds of processor time.
_ROUNDS_WITHIN_S = {2: inf, 3: 3.0, 15: 0.4}
_LONG_US = 200_000  # so long a turn scatters little, and is not repeated
_FALLS_ASLEEP_S = 0.0005

COUNTS: dict[str, Callable[[float, float], bool]] = {
    "compared with Redis": lambda _own_us, _redis_us: True,
    "cost more than Redis's": lambda own_us, redis_us: own_us > redis_us,
    "cost over three times as much": lambda own_us, redis_us: own_us > 3 * redis_us,
    "cost over ten times as much, and take over a millisecond": (
        lambda own_us, redis_us: own_us > max(10 * redis_us, 1000)
    ),
}
"""What is counted. A request counts if that is true at one of its sizes."""


def measure(run: Run, contenders: Mapping[str, Contender], cases: Sequence[Case]) -> Iterator[Case]:
    """Add each case's microseconds to the run's figures, and then yield the case."""
    with ExitStack() as stack:
        servers = {
            name: _Server(start(run, contender, "unsynced", stack)[0], stack)
            for name, contender in contenders.items()
        }
        elements = {SMALL: SMALL, LARGE: run.size(LARGE, 2 * SMALL)}
        for server in servers.values():
            for count in elements.values():
                server.fill(cases, count)
        for case in cases:
            asked = {name: it for name, it in servers.items() if case.has_peer or name != REDIS}
            for size in case.sizes:
                try:
                    costs_us = _take_turns(run, asked, case, size, elements[size])
                except Failed as error:
                    raise Failed(f"{case.row(size)}: {error}") from None
                for name, cost_us in costs_us.items():
                    run.keep(case.row(size), name, cost_us)
            yield case


def counts(run: Run, cases: Sequence[Case], contender: str) -> dict[str, int]:
    """For each of COUNTS: of how many of these measured cases it is true."""

    def holds(test: Callable[[float, float], bool], case: Case) -> bool:
        rows = [run.figures[case.row(size)] for size in case.sizes]
        return any(test(*row[contender], *row[REDIS]) for row in rows)

    compared = [case for case in cases if case.has_peer]
    return {title: sum(holds(test, case) for case in compared) for title, test in COUNTS.items()}


def _take_turns(
    run: Run, servers: Mapping[str, _Server], case: Case, size: int, elements: int
) -> dict[str, float]:
    """Return each server's microseconds for a request."""
    turns = {name: server.turn_of(case, elements) for name, server in servers.items()}
    depth_max = run.size(_DEPTH_MAX, 2) if case.is_pipelined(size) else 1
    costs_us: dict[str, list[float]] = {name: [] for name in turns}
    for order in islice(_rounds(servers), run.size(max(_ROUNDS_WITHIN_S), 2)):
        for name in order:
            least_us = min(costs_us[name], default=_TURN_US)  # the first turn has one request
            if least_us < _LONG_US:
                depth = max(1, min(depth_max, int(_TURN_US / least_us)))
                costs_us[name].append(turns[name](depth))
    for server in servers.values():
        server.send(f"UNLINK t o {each('t#', depth_max)}", elements)
    return {name: sorted(found)[(len(found) - 1) // 4] for name, found in costs_us.items()}


def _rounds(servers: Mapping[str, _Server]) -> Iterator[list[str]]:
    """Yield the order of each round, as long as _ROUNDS_WITHIN_S allows another."""

    def used_s() -> float:
        return time.process_time() + sum(cpu_seconds(server.pid) for server in servers.values())

    began_s = used_s()
    for done, order in enumerate(rotations(list(servers))):
        spent_s = used_s() - began_s
        if not any(done < most and spent_s < most_s for most, most_s in _ROUNDS_WITHIN_S.items()):
            return
        yield order


def _pin(pid: int) -> None:
    """Keep a server's threads on the core that all contenders get.

    A server tends to stay on its core, and one virtual core can be twice as fast as another.
    """
    for thread in os.listdir(f"/proc/{pid}/task"):
        with suppress(ProcessLookupError):
            os.sched_setaffinity(int(thread), {max(os.sched_getaffinity(0))})


class _Server:
    """A contender's server, and its only client."""

    def __init__(self, node: Node, stack: ExitStack) -> None:
        self.pid = node.pid
        _pin(node.pid)
        self._client = connected(node, stack, "SCRIPT LOAD return(1)")
        self._dumps: dict[int, dict[str, str]] = {}  # by the number of elements, and by word
        self.send("FUNCTION LOAD $LIBRARY", SMALL)

    def fill(self, cases: Sequence[Case], elements: int) -> None:
        """Create the keys that these cases use."""
        text = " ".join(f"{case.before} {case.request}" for case in cases)
        dumps = self._dumps.setdefault(elements, {})
        for letter, (_, request) in KEYS.items():
            if re.search(rf"\b{letter}@|\$DUMP_{letter}", text):
                self.send(request, elements)
            if f"$DUMP_{letter}" in text:
                (payload,) = self._client.ask(f"DUMP {letter}{elements}")
                assert isinstance(payload, bytes)
                dumps[f"$DUMP_{letter}"] = payload.decode("latin-1")
        if "$DATABASE" in text:
            self.send("SELECT $DATABASE; MSET {key:# v}; SELECT 0", elements)

    def send(self, text: str, elements: int) -> None:
        """Run a request without timing it."""
        self._client.exchange(self._request(text, elements).encoded())

    def turn_of(self, case: Case, elements: int) -> Callable[[int], float]:
        """A function that sends a pipeline of some depth, and returns a request's microseconds."""
        before, request = (self._request(text, elements) for text in (case.before, case.request))
        return partial(self._cost_us, before, request, prepares_each="<i>" in case.before)

    def _cost_us(
        self, before: Request, request: Request, depth: int, *, prepares_each: bool
    ) -> float:
        self._client.exchange(b"".join(map(before.encoded, range(depth if prepares_each else 1))))
        pipeline = b"".join(map(request.encoded, range(depth)))
        began_s = self._clock_s()
        self._client.exchange(pipeline)
        return 1e6 * (self._clock_s(began_s) - began_s) / depth

    def _clock_s(self, after_s: float = 0.0) -> float:
        # The kernel brings another process's clock up to date only when that process stops running.
        time.sleep(_FALLS_ASLEEP_S)
        return until(lambda: now if (now := cpu_seconds(self.pid)) > after_s else None)

    def _request(self, text: str, elements: int) -> Request:
        meanings = words_of(elements) | self._dumps.get(elements, {})
        return Request(expanded(text, elements).replace("<i>", "<c>"), meanings)

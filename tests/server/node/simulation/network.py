"""Connections that behave as TCP's do: in order, late, and silent while their path is cut.

What is sent during a cut arrives after it, unless an end has given up meanwhile. Only messages of
the election are ever lost on a connection that lives, which their contract allows.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable
from random import Random
from typing import Any, NamedTuple, Protocol

from marram.cluster.encoding import Decoder
from marram.cluster.raft.election import HeartbeatReply, LeaderHeartbeat, TimeoutNow
from tests.server.node.simulation.agenda import Time

SILENCE_MS = 3000
"""After so long without an answer, a connection between members ends (rule silent-link-ends)."""


class Process(Protocol):
    """A server or a client, on the host of that name."""

    name: str

    def run(self, call: Callable[[], object]) -> None:
        """Make a call in this process: now, after its pause, or never if it has ended."""


class SlowLink(NamedTuple):
    """A host's link. rate: bytes a second, of each connection to it. delay_ms: each way."""

    rate: int
    delay_ms: int = 0


class Wire:
    """One end of a connection: a LinkTransport, and enough of a Transport for a client's."""

    def __init__(self, network: Network, process: Process) -> None:
        self.process = process
        self.peer: Wire
        self.received: Callable[[bytes], None] = lambda data: None
        self.lost: Callable[[], None] = lambda: None
        self.on_message: Callable[[Any], None] | None = None
        """Called with each message that this end sends, after its request or first reply."""
        self.gives_up = False
        """Whether rule silent-link-ends applies."""
        self.is_open = True
        self._network = network
        self._decoder: Decoder | None = None
        self._is_paused = False
        self._free_ms = 0.0  # when a slow link has carried all that was sent to this end
        self._inbox: deque[tuple[int, bytes | None]] = deque()  # (when it arrives, what)

    def write(self, data: bytes) -> None:
        if self.is_open and not self._is_dropped(data):
            self.peer._arrives(bytes(data))

    def writelines(self, pieces: list[bytes]) -> None:
        self.write(b"".join(pieces))

    def close(self) -> None:
        if self.is_open:
            self.is_open = False
            self.peer._arrives(None)

    def reset(self) -> None:
        """This end finds the connection broken, and the other is not notified."""
        self._inbox.clear()
        self.process.run(self._end)

    def pause(self) -> None:
        self._is_paused = True

    def resume(self) -> None:
        self._is_paused = False
        self.deliver_soon()

    def unsent_bytes(self) -> int:
        return 0

    def unanswered_s(self) -> float:
        return math.inf if self.is_cut or self.peer.is_cut else 0

    get_write_buffer_size = unsent_bytes
    abort = close
    pause_reading = pause
    resume_reading = resume

    def is_closing(self) -> bool:
        return not self.is_open

    def get_extra_info(self, name: str) -> None:
        """There is no socket."""

    def set_write_buffer_limits(self, high: int) -> None:
        """Nothing is buffered."""

    def deliver_soon(self, delay_ms: int = 0) -> None:
        self._network.time.later(delay_ms, lambda: self.process.run(self._deliver))

    @property
    def is_cut(self) -> bool:
        """Whether nothing arrives at this end."""
        return self._network.is_cut(self.peer.process.name, self.process.name)

    def _is_dropped(self, data: bytes) -> bool:
        if self.on_message is None:
            return False
        if self._decoder is None:
            self._decoder = Decoder()
            return False
        messages = self._decoder.feed(data)
        for message in messages:
            self.on_message(message)
        may_be_lost = [
            type(each) in (LeaderHeartbeat, HeartbeatReply, TimeoutNow) for each in messages
        ]
        return may_be_lost == [True] and self._network.rng.random() < self._network.heartbeat_loss

    def _arrives(self, data: bytes | None) -> None:
        """The other end has sent something; None: it has closed."""
        network, now_ms = self._network, self._network.time.now_ms
        delay_ms = network.delay_ms()
        if link := network.slow_links.get(self.process.name):
            self._free_ms = max(self._free_ms, now_ms) + 1000 * len(data or b"") / link.rate
            delay_ms += int(self._free_ms - now_ms) + link.delay_ms
        elif link := network.slow_links.get(self.peer.process.name):
            delay_ms += link.delay_ms
        at_ms = max(self._inbox[-1][0] if self._inbox else 0, now_ms + delay_ms)
        self._inbox.append((at_ms, data))
        self.deliver_soon(at_ms - now_ms)

    def _deliver(self) -> None:
        now_ms = self._network.time.now_ms
        while self._inbox and self._inbox[0][0] <= now_ms and not (self._is_paused or self.is_cut):
            _, data = self._inbox.popleft()
            if data is None:
                self._end()
            elif self.is_open:
                self.received(data)
            else:
                self.peer._arrives(None)  # as a reset

    def _end(self) -> None:
        if self.is_open:
            self.is_open = False
            self.lost()


class Network:
    """All connections, and the paths between hosts that are cut."""

    def __init__(self, time: Time, rng: Random) -> None:
        self.time = time
        self.rng = rng
        self.delay_ms: Callable[[], int] = lambda: 1
        """How long what is sent now is in flight."""
        self.heartbeat_loss = 0.0
        """How likely a heartbeat, its reply or a TimeoutNow is lost."""
        self.slow_links: dict[str, SlowLink] = {}
        """By the name of the host."""
        self.off: set[str] = set()
        """The hosts without power."""
        self._cuts: set[tuple[str, str]] = set()  # (from, to)
        self._wires: list[Wire] = []

    def connect(self, one: Process, other: Process) -> tuple[Wire, Wire]:
        near, far = Wire(self, one), Wire(self, other)
        near.peer, far.peer = far, near
        self._wires = [*(wire for wire in self._wires if wire.is_open), near, far]
        return near, far

    def wires_of(self, process: Process) -> list[Wire]:
        return [wire for wire in self._wires if wire.process is process and wire.is_open]

    def is_cut(self, source: str, target: str) -> bool:
        return (source, target) in self._cuts or source in self.off or target in self.off

    def cut(self, source: str, target: str) -> None:
        """Let nothing pass in this direction."""
        self._cuts.add((source, target))
        self.time.later(SILENCE_MS, self._end_silent_links)

    def power_off(self, name: str) -> None:
        self.off.add(name)
        self.time.later(SILENCE_MS, self._end_silent_links)

    def abandon(self, process: Process) -> None:
        """Its connections end without a word. The other ends notice within SILENCE_MS."""
        for wire in self.wires_of(process):
            wire.is_open = False
            self.time.later(self.rng.randrange(SILENCE_MS), wire.peer.reset)

    def power_on(self, name: str) -> None:
        self.off.discard(name)
        self._retransmit()

    def heal(self) -> None:
        """End all cuts, and lose no more heartbeats."""
        self._cuts.clear()
        self.heartbeat_loss = 0.0
        self._retransmit()

    def _retransmit(self) -> None:
        for wire in self._wires:
            wire.deliver_soon(self.delay_ms())

    def _end_silent_links(self) -> None:
        for wire in list(self._wires):
            if wire.gives_up and wire.is_open and (wire.is_cut or wire.peer.is_cut):
                wire.reset()

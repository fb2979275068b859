"""A host, and the server that runs on it. The parts are connected as in server/app.py.

Each job of a thread runs in one piece, after a delay that stands for the disk. So a vote, a commit
group or a full copy may take longer than an election, and finish in any order.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from marram.errors import Corruption, InvalidArgument
from marram.foundation.protocol.resp import RespLimits
from marram.server.commit import Committer
from marram.server.config import ServerConfig
from marram.server.listeners.connection import ConnectionRegistry
from marram.server.listeners.links import EventLoopHooks
from marram.server.listeners.resp import RespConnection
from marram.server.node.access.passwords import RANDOM_BYTES, Password
from marram.server.node.settings import ReplicationSettings, Settings
from tests.server.node.harness import World
from tests.server.node.replicas import TICK_MS, accept_link
from tests.server.node.simulation.network import SILENCE_MS, Process, Wire
from tests.simulated.disk import MemoryEnv

if TYPE_CHECKING:
    from tests.server.node.simulation.shard import Shard

FRAME_PORT = 7381
PROGRAM_BYTES = 8 << 20
"""The memory of a server without data."""
_CONFIG = ServerConfig()


class Host:
    """A machine. What it is told here, it is told at each start.

    cluster: its --cluster: "new", names of hosts with commas between, or "". options: of its store.
    replication: its ReplicationSettings. server: None while none runs.
    beside: with `--shard new`, the host that its --cluster names; `cluster` is then "new".
    """

    def __init__(self, shard: Shard, name: str, cluster: str) -> None:
        self.shard = shard
        self.name = name
        self.cluster = cluster
        self.beside = ""
        self.is_clone = False
        """Whether it has the node id of another host, and so is not among the shard's members."""
        self.is_apart = False
        """Whether it serves outside the shard, so that the shard's rules don't apply to it."""
        self.is_retired = False
        self.users = shard.users
        """The text of its --users-file; "" if it has none."""
        self.options: dict[str, Any] = dict(shard.options)
        self.replication: dict[str, Any] = dict(shard.replication)
        self.machine = MemoryEnv(seed=shard.rng.getrandbits(32))
        self.sync_ms: Callable[[], int] = lambda: shard.sync_ms()
        """How long a job that needs the disk takes, if it begins now."""
        self.memory_bytes = 0
        """The limit of its control group; 0 for none. Its disk's size is `machine.capacity`."""
        self.server: Server | None = None
        self._clock_ms = 0  # the simulation's time, when the machine's clocks were last advanced
        self._ahead_ms = 0

    def __repr__(self) -> str:
        return self.name

    def start(self) -> None:
        """Power it on, and start its server unless that runs."""
        if self.server is None:
            self.shard.network.power_on(self.name)
            self.advance_clocks()
            self.server = Server(self)
            self.server.run(self.server.open)

    def try_start(self, wait_ms: int) -> str:
        """start(), and let time pass. Returns the error with which the server exits, or ""."""
        try:
            self.start()
            self.shard.time.advance(wait_ms)
        except (InvalidArgument, Corruption) as error:
            if self.server is not None and self.server.has_role:
                raise
            self.shard.note(f"{self} exits: {error}")
            self.kill()
            self.shard.time.advance(wait_ms)
            return f"{error}\n"
        return ""

    def retire(self) -> None:
        """kill(), for good."""
        self.kill()
        self.is_retired = True

    def stop(self) -> None:
        """SIGTERM: a leader first hands over. Then the store is closed."""
        if (server := self.server) and not server.takes_part:
            self.kill()
        elif server:
            server.run(lambda: server.membership.resign(server.stop))

    def kill(self) -> None:
        """SIGKILL: the disk keeps all that was written, and the connections are closed."""
        self._end(survival=1.0)

    def power_off(self) -> None:
        """Lose a part of what is not synced, and go silent."""
        self.shard.network.power_off(self.name)
        self._end(survival=self.shard.rng.choice((0.0, 0.0, 0.5, 1.0)))

    def power_off_at(self, calls: int) -> None:
        """power_off(), before the server's so-manieth call from now on that changes its disk."""
        machine, last = self.machine, self.machine.total_calls + calls
        machine.on_call = lambda *_: machine.total_calls == last and self.power_off()

    def vanish(self) -> None:
        """power_off(), for a reboot so quick that the other hosts keep its connections open."""
        if self.server is not None:
            self.shard.network.abandon(self.server)
        self._end(survival=0.0)

    # -- what an operator does to its disk. Those that change the disk kill the server first. ------

    def snapshot(self) -> MemoryEnv:
        """The disk as it is now. Its files keep their identities, as on a virtual machine."""
        self.advance_clocks()
        return self.machine.crash_clone(1.0, self.shard.rng.getrandbits(32))

    def put_back(self, disk: MemoryEnv) -> None:
        """Replace the disk by a snapshot, of this host or another. The clocks stay."""
        self.kill()
        self.advance_clocks()
        before, self.machine = self.machine, disk.crash_clone(1.0, self.shard.rng.getrandbits(32))
        self.machine.advance(max(0, before.monotonic_ns() - disk.monotonic_ns()) // 10**6)
        self.machine.set_wall_ms(before.wall_ms())
        self.shard.rules.forget(self)

    def wipe(self) -> None:
        """Replace the disk by an empty one."""
        self.put_back(MemoryEnv())

    def move(self) -> None:
        """Copy the directory to another disk, which gives its files new identities."""
        self.kill()
        disk = MemoryEnv()
        for path in self.files(""):
            disk.put_file(path, self.machine.contents(path))
        self.put_back(disk)

    def files(self, *prefixes: str) -> list[str]:
        """The paths of the store's files whose names begin with one of these."""
        names = self.machine.list_dir("/data")
        if "tables" in names:
            names.remove("tables")
            names += [f"tables/{name}" for name in self.machine.list_dir("/data/tables")]
        return [f"/data/{name}" for name in sorted(names) if name.startswith(prefixes)]

    def damage(self, path: str, share: float = 0.5) -> None:
        """Invert the byte that is this far into what a file has. The server keeps running."""
        if data := self.machine.contents(path).rstrip(b"\0"):
            offset = int(share * len(data))
            self.shard.note(f"{path} of {self} is damaged at {offset} of {len(data)}")
            self.machine.mutate(path, offset, bytes([data[offset] ^ 0xFF]))

    def clone(self) -> Host:
        """A new host with a snapshot of this one, and its options. It is not started yet."""
        clone = self.shard.add_host()
        clone.cluster, clone.beside, clone.is_clone = self.cluster, self.beside, True
        clone.options, clone.replication = dict(self.options), dict(self.replication)
        clone.put_back(self.snapshot())
        return clone

    # -- its room ----------------------------------------------------------------------------------

    def limit_memory(self, data_bytes: int) -> None:
        """Set the limit that leaves so much for data, beside the program and the reserve."""
        self.memory_bytes = (PROGRAM_BYTES + data_bytes) * 5 // 4

    def lift_limits(self) -> None:
        self.memory_bytes = self.machine.capacity = 0

    # -- its clocks --------------------------------------------------------------------------------

    def advance_clocks(self) -> None:
        if passed_ms := self.shard.time.now_ms - self._clock_ms:
            self._clock_ms += passed_ms
            self.machine.advance(passed_ms)

    def set_clock(self, ahead_ms: int) -> None:
        """Step the wall clock, so that it is that far ahead of the right time."""
        self.advance_clocks()
        self.machine.set_wall_ms(self.machine.wall_ms() + ahead_ms - self._ahead_ms)
        self._ahead_ms = ahead_ms

    def _end(self, survival: float) -> None:
        if self.server is not None:
            self.server.end()
            self.machine = self.machine.crash_clone(survival, self.shard.rng.getrandbits(32))


class Server:
    """One run of a host's server."""

    def __init__(self, host: Host) -> None:
        self.host = host
        self.name = host.name
        self.is_running = True
        self.has_role = False
        self._shard = host.shard
        self._after_pause: list[Callable[[], object]] | None = None
        self._wakes_ms: set[int] = set()  # when the loop is going to be run
        self._tasks: set[object] = set()  # the background tasks that have their time
        contact, beside = (
            at if at in ("", "new") else ",".join(f"{name}:{FRAME_PORT}" for name in at.split(","))
            for at in (host.cluster, host.beside)
        )
        given: dict[str, Any] = {"cluster_mode": "compatible", **host.replication}
        settings = Settings(replication=ReplicationSettings(**given))
        if password := settings.replication.password:
            settings.password = Password(password, host.machine.random_bytes(RANDOM_BYTES))
        if host.users:
            settings.users_file = "/users"
            host.machine.put_file(settings.users_file, host.users.encode())
        self.world = World(
            settings=settings,
            machine=host.machine,
            cluster=contact,
            other_shard=beside,
            **host.options,
        )
        self.node, self.store = self.world.node, self.world.store
        self.replication: Any = self.node.replication
        self.membership: Any = self.node.member and self.node.member.membership
        self._used_bytes = 0
        self.replication.room.memory.read = self._memory
        self.replication.room.memory.trim = lambda: None
        self._loop: Any = self.world.loop
        self._committer = self._make_committer()
        self.clients = ConnectionRegistry(self.node, self._committer, _CONFIG, self._loop)

    def __repr__(self) -> str:
        return self.name

    def used_bytes(self) -> int:
        """Its memory, with an allocator that reuses what is freed, but never gives it back."""
        self._used_bytes = max(self._used_bytes, self.store.engine.memory_bytes())
        return PROGRAM_BYTES + self._used_bytes

    def _memory(self) -> list[tuple[int, int]]:
        if not (limit := self.host.memory_bytes):
            return []
        assert self.used_bytes() <= limit, f"{self} is killed at its memory limit"
        frame_bytes = 2 * self.replication.room.arrived_bytes  # as received, and decoded
        return [(limit - self.used_bytes() - frame_bytes, limit)]

    def _make_committer(self) -> Committer:
        """Its thread runs when a job's sync would end, and returns when there is no job left."""
        jobs: list[int] = []
        threads: list[Callable[[], None]] = []

        def put(job: int) -> None:
            jobs.append(job)
            self._later(self.host.sync_ms(), threads[0])

        queue = SimpleNamespace(put=put, get=lambda: jobs.pop() if jobs else None)
        env: Any = SimpleNamespace(start=lambda _, work: threads.append(work))
        with patch("marram.server.commit.SimpleQueue", lambda: queue):
            return Committer(self.store, env, self._loop)

    def open(self) -> None:
        replication, committer = self.replication, self._committer
        replication.hooks = _Hooks(self, committer, self.clients, self._loop)
        replication.address = f"resp={self.name}:7379 frame={self.name}:{FRAME_PORT}"
        committer.audience = replication
        if hold_s := self.node.leadership_source.hold_start():
            self._later(int(hold_s * 1000), self._take_role)
        else:
            self._take_role()

    @property
    def takes_part(self) -> bool:
        """Whether it is a node of the shard, or tries to become one."""
        expected = self.replication.expected
        return bool(self.membership) and not (
            self.host.is_apart or expected.is_holding or expected.stop
        )

    def _take_role(self) -> None:
        self.node.leadership_source.open("")
        self.has_role = True
        if not self.membership:
            self.replication.witnesses.hold(is_exposed=True)
        if self.membership:
            self._committer.request_heartbeat = self.membership.ask
        self._later(self._shard.rng.randrange(TICK_MS), self._tick)

    def stop(self) -> None:
        """Close the links, and then the store."""

        def close() -> None:
            self.node.close()
            self.store.close()
            self.host.kill()

        self.replication.stop(close)

    def end(self) -> None:
        """The process is gone. A call that is running goes on, but reaches no disk and no wire."""
        self.is_running, self.host.server = False, None
        self.world.machine.on_call = None
        for wire in self._shard.network.wires_of(self):
            wire.close()
        self._shard.ended.append(self)

    def release(self) -> None:
        """After the simulation: close the store, so that no finalizer finds it open."""
        with suppress(Exception):  # a kill may have left it in any state
            self.store.close()

    # -- running -----------------------------------------------------------------------------------

    def pause(self, ms: int) -> None:
        """SIGSTOP for so long. What has become due meanwhile then runs in any order."""
        if self._after_pause is None:
            self._after_pause = []
            self._shard.time.later(ms, self._resume)

    @property
    def is_paused(self) -> bool:
        return self._after_pause is not None

    def _resume(self) -> None:
        calls, self._after_pause = self._after_pause or [], None
        self._shard.rng.shuffle(calls)
        for call in calls:
            self.run(call)

    def run(self, call: Callable[[], object]) -> None:
        """Make a call on its loop, and then all that is due there."""
        if not self.is_running:
            return
        if self._after_pause is not None:
            self._after_pause.append(call)
            return
        self.host.advance_clocks()
        call()
        while self.is_running and self._loop.run():
            pass
        if self.is_running:
            self._shard.rules.check(self)
            self._schedule()

    def _later(self, delay_ms: int, call: Callable[[], object]) -> None:
        self._shard.time.later(delay_ms, partial(self.run, call))

    def _schedule(self) -> None:
        for task in self.world.machine.tasks:
            if task not in self._tasks:
                self._tasks.add(task)
                self._later(self.host.sync_ms(), task.join)
        left_ms, now_ms = self._loop.left_ms(), self._shard.time.now_ms
        if left_ms is not None and left_ms < TICK_MS and now_ms + left_ms not in self._wakes_ms:
            self._wakes_ms.add(now_ms + left_ms)
            self._later(left_ms, partial(self._wakes_ms.discard, now_ms + left_ms))

    def _tick(self) -> None:
        self._later(TICK_MS, self._tick)
        self.node.tick()
        self._committer.wake()

    # -- connections -------------------------------------------------------------------------------

    def accept_client(self, client: Process) -> Wire:
        """Return the client's end of a new connection for RESP."""
        near, far = self._shard.network.connect(client, self)
        connection = RespConnection(self.clients, RespLimits())

        def first(data: bytes) -> None:
            connection.connection_made(far)
            connection.session.is_connected = lambda: far.is_open
            far.received = connection.data_received
            far.lost = lambda: connection.connection_lost(None)
            far.received(data)

        far.received = first
        return near

    def dial(self, name: str, made: Callable[[Wire], None], failed: Callable[[str], None]) -> None:
        """Connect to a host's frame port."""
        network = self._shard.network

        def answered() -> None:
            target = self._shard.hosts[name].server
            if network.is_cut(self.name, name) or network.is_cut(name, self.name):
                self._later(SILENCE_MS, lambda: failed("cannot connect: no answer in time"))
            elif target is None:
                failed("cannot connect: Connection refused")
            else:
                near, far = network.connect(self, target)
                accept_link(target.world, far, self.name)
                made(near)

        self._later(2 * network.delay_ms(), answered)


class _Hooks(EventLoopHooks):
    """The server's own hooks, with the simulation's connections."""

    def __init__(self, server: Server, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._server = server
        self._rules = server.host.shard.rules

    def dismiss(self) -> None:
        """As the server does, but in an order that the seed fixes."""
        for connection in sorted(self._clients.connections, key=lambda each: each.session.id):
            connection.finish()

    def connect(self, host: str, port: int, upstream_connection: Any) -> None:
        link = upstream_connection.link

        def made(wire: Wire) -> None:
            wire.received = partial(upstream_connection.received, link)
            wire.lost = partial(upstream_connection.lost, link, "the connection was closed")
            self._rules.watch_follower(wire)
            if not upstream_connection.connected(link, wire):
                wire.close()

        self._server.dial(host, made, partial(upstream_connection.lost, link))

    def meet(self, host: str, port: int, peer: Any) -> None:
        def made(wire: Wire) -> None:
            wire.received = peer.received
            wire.lost = partial(peer.lost, "the connection was closed")
            for end in (wire, wire.peer):
                end.gives_up = True
                self._rules.watch_member(end)
            peer.connected(wire)

        self._server.dial(host, made, peer.lost)

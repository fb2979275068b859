"""Faults that a seed draws, under the load of `marram prove`, whose checkers judge the history.

    TEST_DEPTH=6 TEST_SEED=7 make test-network ARGS="-rP tests/system/network/test_random_faults.py"

is the long form: each system has faults for 20 minutes. A round injects one to three faults, lets
them last for some seconds, and repairs them. Then the clients must write again within RECOVERY_S.
"""

import signal
import time
from collections import Counter
from contextlib import ExitStack
from random import Random

import pytest

import marram
from marram.foundation.coding.slots import slot_of
from marram.lab.prove.anomalies import anomalies
from marram.lab.prove.clients import HandleClient
from marram.lab.prove.plan import Plan
from marram.lab.prove.registers import violations
from marram.lab.prove.workload import TAGS, Workload, until_burst_s
from tests.depth import DEPTH, SEED, deep
from tests.system.network.hosts import within
from tests.system.network.servers import FRAME_PORT, Server, Shard, hosts_of, url
from tests.system.upgrade.releases import released

RECOVERY_S = 45
SYSTEMS = ["three shards", "one shard", "replicas"]
PARTITIONS = ["isolate", "vanish", "deafen", "mute", "split"]
OTHERS = ["lose", "limit", "close_port", "stop_names", "forget", "slow", "hang", "pause", "clock"]
ENDINGS = ["kill", "power"]
BALLAST = {f"{tag}{n}".encode(): b"%1000d" % n for tag in TAGS for n in range(400)}


class Faults:
    """Each fault is a method, which leaves its repair in `repairs`, unless heal() ends it."""

    def __init__(self, net, servers, random):
        self.net, self.servers, self.random = net, servers, random
        self.hosts = hosts_of(servers)
        self.repairs = ExitStack()

    def isolate(self, server):
        self.net.cut([server.host], self.hosts)

    def vanish(self, server):
        self.net.cut([server.host])

    def deafen(self, server):
        self.net.drop(self.hosts, [server.host])

    def mute(self, server):
        self.net.drop([server.host], self.hosts)

    def split(self, _):
        hosts = self.random.sample(self.hosts, len(self.hosts))
        self.net.cut(hosts[::2], hosts[1::2])

    def lose(self, _):
        self.net.lose(self.net.hosts, self.random.choice((3, 10, 30)))

    def limit(self, server):
        self.net.limit(server.host, self.random.choice((0.5, 5)))
        self.repairs.callback(self.net.limit, server.host, None)

    def close_port(self, server):
        self.net.drop(self.hosts, [server.host], f"tcp dport {FRAME_PORT}")

    def stop_names(self, _):
        self.net.stop_names()

    def forget(self, server):
        self.net.forget([server.host])

    def slow(self, _):
        sync_ms = self.random.choice((20, 500, 5000))
        for server in self.servers:
            self.hang(server, sync_ms)

    def hang(self, server, sync_ms=10**6):
        server.disk.set_slow(sync_ms)
        self.repairs.callback(server.disk.set_slow, 0)

    def pause(self, server):
        server.process.send_signal(signal.SIGSTOP)
        self.repairs.callback(server.process.send_signal, signal.SIGCONT)

    def clock(self, server):
        server.set_clock(self.random.choice((-7200, -30, 30, 7200)))
        self.repairs.callback(server.set_clock, 0)

    def kill(self, server):
        server.kill()
        self.repairs.callback(server.start)
        self.repairs.callback(server.disk.set_slow, 0)

    def power(self, server):
        self.net.power_off(server.host)
        server.disk.set_slow(0)
        server.disk.lose_unsynced(self.random)
        self.repairs.callback(server.boot, new_address=self.random.random() < 0.5)


class Run:
    """A system, of which the seed draws the engine, TLS and leases.

    is_mixed: one server of every three runs the last release.
    """

    def __init__(self, net, system, is_mixed):
        self.net, self.random = net, Random(f"{SEED} {system} {is_mixed}")
        self.counts = Counter()
        variant = SEED + SYSTEMS.index(system) + is_mixed
        options = ["--engine", ("memory", "lsm")[variant % 2], "--sync-rate", "200kb"]
        options += ["--checkpoint-log-bytes", "1mb", "--replica-log-bytes", "1mb"]
        how = {"named": True, "faulty_disk": True, "tls": variant % 4 > 1}
        self.shards = []
        if system == "replicas":
            primary = Server(net, *options, "--min-acks", "1", **how).start()
            options += ["--replica-of", primary.frames]
            self.servers = [primary, *(Server(net, *options, **how).start() for _ in range(2))]
            self.url = url(primary)
            within(30, lambda: primary.write("first"))
        else:
            options += ["--read-lease-ms", self.random.choice(("0", "500"))]
            self.shards.append(first := Shard(net, *options, **how))
            for _ in range(2 * (system == "three shards")):
                self.shards.append(Shard(net, *options, joins=first, **how))
            self.servers = [node for shard in self.shards for node in shard.nodes]
            self.url = first.url
        print(*options, how)
        with marram.connect(self.url, timeout=30) as db:
            db.put_many(BALLAST)
        for server in self.servers[self.random.randrange(3) :: 3] if is_mixed else ():
            server.release = released()
            server.kill()
            server.start()

    def owners(self):
        """The server that serves each tag, once every tag has one."""
        found, replies = {}, {}

        def find():
            asked = ((tag, each) for tag in TAGS for each in self.servers if tag not in found)
            for tag, server in asked:
                replies[server] = server.ask("SET", f"{tag}probe", "1", timeout=2)
                if replies[server] == b"OK":
                    found[tag] = server
            return len(found) == len(TAGS)

        try:
            within(RECOVERY_S, find, "an owner for each tag")
        except AssertionError as error:
            error.add_note(f"the last replies: {replies}")
            raise
        return found

    def begin_moves(self, owners):
        """Have other shards take the tags' slots. Returns by tag the shard that has agreed."""
        moves = {}
        for tag, owner in owners.items():
            shard = self.random.choice([each for each in self.shards if owner not in each.nodes])
            slot = str(slot_of(tag.encode()))
            if b"OK" in [node.ask("CLUSTER", "TAKE", slot) for node in shard.nodes]:
                moves[tag] = shard
        return moves

    def round(self, workload):
        random, faults = self.random, Faults(self.net, self.servers, self.random)
        owners = self.owners()
        moves = self.begin_moves(owners) if len(self.shards) > 1 else {}
        names = random.sample(OTHERS, random.choice((0, 1, 1, 2)))
        if moves or not names or random.random() < 0.3:
            names.insert(0, random.choice(PARTITIONS))
        if random.random() < 0.3:
            names.append(random.choice(ENDINGS))
        targets = [node for shard in moves.values() for node in shard.nodes] or self.servers
        time.sleep(until_burst_s())
        with faults.repairs:
            for name in names:
                server = random.choice(random.choice(([*owners.values()], targets)))
                print(time.strftime("%X"), name, server)
                getattr(faults, name)(server)
            time.sleep(random.choice((0.5, 2, 4, 7, 12)))
            self.net.heal()
        since = len(workload.history)
        took_s = within(RECOVERY_S, lambda: workload.has_written(since), "a write of the clients")
        print(time.strftime("%X"), f"the clients write again after {took_s:.1f} s")
        within(
            2 * RECOVERY_S,
            lambda: all(self.owners()[tag] in shard.nodes for tag, shard in moves.items()),
            "the end of the moves",
        )
        self.counts.update([*names, *["slot move"] * len(moves)])


def history_marks(servers):
    infos = [str(server.ask("INFO", "replication")) for server in servers]
    assert all("history_mark:" in info for info in infos), [*zip(servers, infos, strict=True)]
    return {info.split("history_mark:")[1].partition("\\r")[0] for info in infos}


CASES = [(system, is_mixed) for is_mixed in (False, True) for system in SYSTEMS]


@pytest.mark.timeout(400)
@pytest.mark.parametrize(("system", "is_mixed"), CASES if DEPTH >= 1 else CASES[::2])
def test_no_write_is_lost_and_the_history_is_linearizable(net, system, is_mixed):
    run = Run(net, system, is_mixed)

    def client(number):
        return HandleClient(lambda: marram.connect(run.url, timeout=(1, 10)[number < 2]))

    workload, end = Workload(Plan(system, SEED, rate=36), client), time.monotonic() + deep(200)
    workload.start()
    try:
        while time.monotonic() < end:
            run.round(workload)
    finally:
        net.heal()
        has_stopped = workload.stop(RECOVERY_S)
    assert has_stopped and workload.read_all(RECOVERY_S)
    history = workload.history
    print(dict(run.counts), dict(Counter(operation.outcome for operation in history)))
    print(f"{run.counts.total() - run.counts['slot move']} faults, {len(history)} operations")
    assert not [*workload.errors, *violations(history), *anomalies(history)]
    with marram.connect(run.url, timeout=30) as db:
        assert list(db.get_many(list(BALLAST))) == list(BALLAST.values())
    for shard in run.shards:
        shard.await_health()
    for copies in [shard.nodes for shard in run.shards] or [run.servers]:
        within(RECOVERY_S, lambda copies=copies: len(history_marks(copies)) == 1, "equal copies")

"""One history of an operator: mistakes from a seed, one node at a time, under steady writes.

"All is well" means that any one node can fail now, and clients keep their data, their logins and
their writes. So whenever `marram cluster status` says that, a node is killed, and the clients check
it. Whatever else it says, the operator follows the advice, which must end the trouble.
"""

from __future__ import annotations

import re
from collections import Counter
from contextlib import closing
from unittest.mock import patch

from marram.foundation.protocol.replies import OK
from tests.server.node.simulation.clients import Connection
from tests.server.node.simulation.hosts import Host
from tests.server.node.simulation.mistakes import ENGINES, MISTAKES, Mistake, a_file_is_damaged
from tests.server.node.simulation.shard import Shard
from tests.server.node.simulation.terminal import exchange, marram

_MISTAKES = 3
_NOTICE_MS = 4000  # the nodes may need so long to notice a change
_ROUNDS = 8  # of reading the status, and following one piece of advice
_ADA = "ada on >hers ~* +@all"


def check_operations(seed: int) -> Counter[str]:
    """Run a history, and return how often things have happened. A failure names the seed."""
    scrypt = patch("marram.server.node.access.passwords._scrypt", lambda *b: b"".join(b).ljust(32))
    try:
        with scrypt, Shard(seed, election_timeout_ms=1000, password=b"secret") as shard:
            operator = Operator(shard)
            for mistake in shard.rng.choices(MISTAKES, k=_MISTAKES):
                operator.live_through(mistake)
            operator.check_equal_data()
            return operator.counts
    except Exception as error:
        again = f"python -m tests.server.node.simulation operations {seed}"
        raise AssertionError(f"{error!r}; its story: {again}") from error


class Operator:
    """Founds a shard, and looks after it."""

    def __init__(self, shard: Shard) -> None:
        self.counts: Counter[str] = Counter()
        self._shard, rng = shard, shard.rng
        self._data = {f"key{number}": rng.randbytes(200).hex() for number in range(40)}
        shard.options = rng.choice(ENGINES) | {"replica_log_bytes": rng.choice((1, 1 << 30))}
        shard.users = rng.choice(("", f"user {_ADA}"))
        shard.found(rng.choice((3, 3, 3, 4, 5)))
        if not shard.users:
            assert shard.ask(shard.leader, "ACL", "SETUSER", *_ADA.split()) == OK
        for key, value in self._data.items():
            assert shard.ask(shard.leader, "SET", key, value) == OK
        shard.add_writers(2, pause_ms=800)

    def live_through(self, mistake: Mistake) -> None:
        shard = self._shard
        host = (shard.rng.random() < 0.3 and shard.leader) or shard.any_host()
        shard.note(f"{host}: {mistake.__name__}")
        host = mistake(host) or host
        for _ in range(_ROUNDS):
            refusal = "" if host.is_retired else host.try_start(_NOTICE_MS)
            sound = shard.rng.choice([it for it in shard.members if it is not host and it.server])
            if mistake is a_file_is_damaged:
                marram(sound, "verify")
            said = refusal + marram(sound, "cluster", "status").out
            if host.server and host not in shard.members:  # `status` cannot know of it
                said += "\n".join(map(str, host.server.replication.problems.present()))
            if said.endswith("All is well.\n") and not refusal:
                self._check_any_node_may_fail(host)
                return
            self.counts[self._follow_advice(said, host, sound)] += 1
            shard.time.advance(_NOTICE_MS if host.is_retired else 0)
        raise AssertionError(f"after {mistake.__name__}, the advice does not end: {said}")

    def _follow_advice(self, said: str, host: Host, sound: Host) -> str:
        """Do one thing that the output asks for, and return its words."""
        shard = self._shard
        if found := re.search(f"Stop the server (?=at {host}:)", said):
            host.retire()
        elif found := re.search(r"[Ss]tart it with --cluster|Check that --cluster names", said):
            host.kill()
            host.cluster, host.beside = sound.name, ""
        elif found := re.search(
            r"empty directory, then run `marram cluster remove (?=(\w+))", said
        ):
            host.wipe()
            host.cluster, host.beside = sound.name, ""
            host.start()
            assert marram(sound, "cluster", "remove", found[1]).code == 0
        elif found := re.search(r"moved directory, run `marram cluster remove (?=(\w+))", said):
            assert marram(sound, "cluster", "remove", found[1]).code == 0
        elif found := re.search("run `marram compact`, then `marram verify`", said):
            marram(sound, "compact")
            if marram(sound, "verify").code:
                # The runbook replaces no leader, and a damaged one must give way by itself.
                assert shard.time.until(lambda: shard.leader not in (None, host), 10_000)
                self._replace(host, sound)
        elif found := re.search("Give all (nodes )?the same|needs durability sync", said):
            host.kill()
            host.options = shard.options | {"engine": None}
            host.replication, host.users = dict(shard.replication), shard.users
        elif host.server is None and (found := re.search("If it is lost, start a new node", said)):
            self._replace(host, sound)
        elif found := re.search("If it runs, check the network|Open its frame port", said):
            shard.network.heal()
        return found[0] if found else "waited"

    def _replace(self, host: Host, sound: Host) -> None:
        shard, old = self._shard, self._shard.node_id(host)
        new = shard.add_host()
        assert not new.try_start(_NOTICE_MS)
        if new not in shard.members:  # the runbook waits until `status` shows it
            shard.time.advance(3 * _NOTICE_MS)
            if "Delete the file `member`" in str(list(new.server.replication.problems.present())):
                new.kill()  # a failover has undone its admission, which looks like a removal
                new.machine.remove("/data/member")
                shard.rules.forget(new)
                assert not new.try_start(_NOTICE_MS)
        assert new in shard.members, shard.describe()
        if old in shard.roster.voters and shard.node_id(new) in shard.roster.learners:
            done = marram(sound, "cluster", "replace", old.hex(), shard.node_id(new).hex())
        else:
            done = marram(sound, "cluster", "remove", old.hex())
        assert done.code == 0, done
        host.retire()

    def _check_any_node_may_fail(self, harmed: Host) -> None:
        """The worst cases are that the leader fails, and that the harmed node comes to lead."""
        shard = self._shard
        assert len(shard.roster.voters) >= 3, "the advice has left too few voters"
        victim = (shard.rng.random() < 0.7 and shard.leader) or shard.any_host()
        shard.note(f"all is well, so {victim} fails")
        shard.rng.choice((victim.kill, victim.power_off))()
        self._check_clients()
        if harmed.server and shard.node_id(harmed) in shard.roster.voters:
            assert shard.time.until(shard.is_settled, 10_000), shard.describe()
            assert shard.ask(shard.leader, "CLUSTER", "HANDOVER", shard.node_id(harmed).hex()) == OK
            self._check_clients()
        victim.start()
        assert shard.time.until(shard.is_settled, 10_000), shard.describe()
        shard.time.advance(_NOTICE_MS)
        self.counts["all is well"] += 1

    def _check_clients(self) -> None:
        shard, data = self._shard, self._data
        assert shard.time.until(lambda: shard.leader, 10_000), shard.describe()
        assert shard.leader is not None
        key = shard.rng.randbytes(20).hex()
        data[key] = shard.rng.randbytes(600).hex()
        with closing(Connection(shard.leader)) as connection:
            commands = ("AUTH", "ada", "hers"), ("SET", key, data[key]), ("MGET", *data)
            login, write, values = exchange(connection, *commands)
        assert (login, write) == (OK, OK), f"clients get {login} and {write}"
        assert values == [value.encode() for value in data.values()], "clients have lost data"

    def check_equal_data(self) -> None:
        self._shard.has_clients = False
        self._shard.time.advance(1000)
        found = marram(self._shard.any_host(), "verify", "--json").json
        assert found["ok"] and not found["not_compared"] and not found["warnings"], found

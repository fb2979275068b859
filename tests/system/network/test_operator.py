"""An operator's mistakes on real hosts, with certificates: the advice ends the trouble.

Not here: many more of them, from seeds (tests/server/node/simulation/operations.py).
"""

import os
import re
import shutil
import signal

import pytest

import marram
from tests.cli.running import Cli
from tests.system.network.hosts import within
from tests.system.network.outages import Writers
from tests.system.network.servers import Server, Shard, url


class Site:
    """Three nodes with data, and their operator."""

    def __init__(self, net, cli):
        self.cli = cli
        self.shard = Shard(net, "--engine", "lsm", tls=True)
        self.leader, self.other, _ = self.shard.by_role()
        self.data = {b"key%d" % number: os.urandom(100) for number in range(2000)}
        with marram.connect(self.shard.url, timeout=30) as db:
            db.put_many(self.data)

    def run(self, *words):
        return self.cli(*words, "--connect", url(self.other))

    def await_status(self, pattern):
        found = []

        def is_shown():
            found.extend(re.findall(pattern, self.run("cluster", "status").text))
            return found

        within(30, is_shown, pattern)
        return found[0]

    def check_the_leader_may_fail(self):
        self.await_status("All is well")
        done = self.run("verify")
        assert (done.code, done.text.count("OK ("), "equal data" in done.text) == (0, 3, True), done
        leader, *others = self.shard.by_role()
        leader.kill()
        within(20, lambda: any(node.write("afterwards") for node in others))
        with marram.connect(url(*others), timeout=30) as db:
            assert db.get_many(list(self.data)) == list(self.data.values())


@pytest.fixture
def site(net, monkeypatch, capfdbinary):
    return Site(net, Cli(monkeypatch, capfdbinary))


def test_a_damaged_leader_hands_over_and_is_replaced(net, site):
    old = site.leader
    assert site.run("compact").text.count("OK (") == 3
    table = max(old.directory.glob("tables/*.sst"), key=os.path.getsize)
    with table.open("r+b") as file:
        file.seek(table.stat().st_size // 2)
        file.write(b"damage")
    assert site.run("verify").code == 1
    site.await_status(f"{old.name}:7379 has a damaged file")
    site.await_status(f"voter .*resp={old.name}:")
    new = Server(net, "--cluster", site.other.frames, tls=True).start()  # with the other engine
    site.await_status("learner")
    assert site.run("cluster", "replace", f"{old.name}:7379", f"{new.name}:7379").code == 0
    old.kill()
    site.shard.nodes = [new if node is old else node for node in site.shard.nodes]
    site.check_the_leader_may_fail()


def test_a_wiped_founder_serves_nothing_and_joins_as_advised(site):
    founder, site.other, _ = site.shard.nodes
    founder.kill()
    shutil.rmtree(founder.directory)
    founder.options += ["--election-timeout-ms", "3000"]  # its wait, for a busy machine
    assert not founder.start().write("lost")
    peer, old = re.findall(r"with --cluster (\S+) .* remove (\w+)", founder.problems())[0]
    founder.kill()
    founder.options[-2:] = ["--cluster", peer]
    founder.start()
    site.await_status("has its address now")
    assert site.run("cluster", "remove", old).code == 0
    site.check_the_leader_may_fail()


def test_a_clone_of_a_busy_leader_is_refused_and_no_write_is_lost(net, site):
    original, clone = site.leader, Server(net, "--cluster", "new", tls=True)
    with Writers(*(node.write for node in (*site.shard.nodes, clone))) as writers:
        writers.next_write_s()
        original.process.send_signal(signal.SIGSTOP)
        shutil.copytree(original.directory, clone.directory)
        # A cloned disk keeps the inode, by which a node tells its directory from a copy.
        (clone.directory / "member").unlink()
        os.link(original.directory / "member", clone.directory / "member")
        original.process.send_signal(signal.SIGCONT)
        clone.start()
        site.await_status(f"Stop the server at {clone.frames}")
        clone.kill()
    site.data |= {key.encode(): b"1" for *_, key in writers.acknowledged}
    site.check_the_leader_may_fail()

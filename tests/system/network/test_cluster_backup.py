"""One command backs up three shards, all hosts are lost, and the runbook restores every key."""

import json
import shlex
import subprocess

import marram
from tests.depth import DEPTH
from tests.system.e2e.test_runbooks import steps
from tests.system.network.hosts import within
from tests.system.network.servers import RESP_PORT, Server, Shard, url
from tests.system.upgrade.releases import NEW

KEYS = {b"key %d" % number: b"%d" % number for number in range(3000)}
IS_LONG = DEPTH > 1
NODES = 3 if IS_LONG else 1  # in each shard


def run(server, line):
    """Run a command line of marram's on a server's host; return what it prints."""
    variables = NEW.environment() | server.variables
    words = shlex.split(line.replace("$ANY", f"{server.name}:{RESP_PORT}"))
    process = server.host.spawn(NEW.python, "-m", *words, env=variables, stdout=subprocess.PIPE)
    return process.communicate()[0].decode()


def test_a_lost_cluster_is_restored_from_the_backups_of_one_command(net):
    options = "--backup-dir", str(net.disks / "backups")
    first = Shard(net, *options, size=NODES)
    shards = [first, *(Shard(net, *options, size=NODES, joins=first) for _ in range(2))]
    node = first.nodes[-1]
    with marram.connect(first.url) as db:
        db.put_many(KEYS)
    within(60, lambda: len(node.status()["groups"]) == 3, "three shards")
    assert "OK" in run(node, "marram cluster rebalance --connect $ANY --yes")

    made = json.loads(run(node, "marram backup --connect $ANY monday --json"))["shards"]
    for lost in (each for shard in shards for each in shard.nodes):
        if IS_LONG:  # `recover` then waits for each silent host
            net.power_off(lost.host)
        else:
            lost.kill()

    new = {Server(net): net.disks / "backups" / shard["target"] for shard in made}
    head, *others = new
    *commands, (_, status, healthy) = steps("The cluster is lost")
    for prompt, line, _ in commands:
        for server in {"each": new, "first": [head], "others": others}[prompt]:
            if line.startswith("marram serve"):
                server.options += line.replace("$PEER", head.frames).split()[2:]
                server.start()
            else:
                here = line.replace("--dir data", f"--dir {server.directory}")
                print(run(server, here.replace("$BACKUP", str(new[server]))))
    within(60, lambda: not any(each.problems() for each in new), "the shards to find each other")
    within(60, lambda: healthy in run(head, status), "a healthy cluster")
    with marram.connect(url(head)) as db:
        assert len(made) == 3 and dict(db.items()) == KEYS

"""The services of deploy/docker/compose.yaml, as Compose reads them, serve a client from outside.

dnsmasq stands in for Docker's name server, and Debian's HAProxy for that image.
"""

import json
import os
import signal
import subprocess
from urllib.request import Request, urlopen

import marram
from tests.system.deploy.containers import BUILT, ROOT, Container, image, needs
from tests.system.network.hosts import within
from tests.system.network.servers import PASSWORD

pytestmark = needs("bwrap", "docker-compose")
NODES = ("node1", "node2", "node3")


class Project:
    """Only the containers can resolve the services' names."""

    def __init__(self, net):
        self.net, self.containers = net, {}
        command = ["docker-compose", "-f", "deploy/docker/compose.yaml", "config", "--format=json"]
        variables = os.environ | {"MARRAM_PASSWORD": PASSWORD}
        found = subprocess.check_output(command, cwd=ROOT, env=variables)
        self.services = json.loads(found)["services"]
        self.hosts = {name: net.boot() for name in self.services}
        self._name_server = net.boot()
        (resolver := net.disks / "resolver").write_text(f"nameserver {self._name_server.address}\n")
        self._mounts = {"/etc/resolv.conf": resolver}

    def start_proxy(self):
        (volume,) = self.services["proxy"]["volumes"]
        path = "/run/haproxy.cfg"
        self._start("proxy", ["haproxy", "-f", path], {path: volume["source"]}, "machine")

    def start_node(self, name):
        (volume,) = self.services[name]["volumes"]
        (folder := self.net.disks / volume["source"]).mkdir(0o700, exist_ok=True)
        os.chown(folder, int(image()["User"]), 0)
        command = image()["Entrypoint"] + self.services[name]["command"]
        self._start(name, command, {volume["target"]: folder}, "image")
        _, check = image()["Healthcheck"]["Test"]
        within(60, lambda: not self.containers[name].run("sh", "-c", check).returncode)

    def cluster(self, *words):
        """The output of `marram cluster`."""
        return self.containers["node2"].run("marram", "cluster", *words, "--connect=node2").stdout

    def _start(self, name, command, mounts, files):
        self._name_server.kill_all()
        self._name_server.spawn(
            *("chroot", str(BUILT / "machine"), "dnsmasq", "--no-daemon", "--no-resolv"),
            *("--no-hosts", "--local=/#/"),
            *(f"--host-record={n},{self.hosts[n].address}" for n in {*self.containers, name}),
            stderr=subprocess.DEVNULL,
        )
        variables, log = self.services[name].get("environment", {}), self.net.folder / f"{name}.log"
        mounts |= self._mounts
        self.containers[name] = Container(self.hosts[name], command, variables, mounts, log, files)


def test_a_client_outside_follows_the_leader_also_to_a_new_address(net):
    project = Project(net)
    project.start_proxy()
    for name in NODES:
        project.start_node(name)
    within(60, lambda: "All is well" in project.cluster("status"))
    address = project.hosts["proxy"].address

    with marram.connect(f"marram://:{PASSWORD}@{address}") as db:
        db[b"key"] = b"value"
        project.containers["node1"].send(signal.SIGKILL)
        assert db[b"key"] == b"value"
        net.power_off(project.hosts["node1"])
        net.power_on(project.hosts["node1"], new_address=True)
        project.start_node("node1")
        within(60, lambda: "All is well" in project.cluster("status"))
        assert "node1" in project.cluster("handover", "node1:7379")
        assert db[b"key"] == b"value"

    for name in "proxy", "localhost":
        headers = {"Host": f"{name}:7380", "Authorization": f"Bearer {PASSWORD}"}
        with urlopen(Request(f"http://{address}:7380/v1/kv/key", headers=headers)) as response:
            assert response.status == 200
    for name in NODES:
        project.containers[name].send(signal.SIGTERM)
        assert project.containers[name].process.wait(60) == 0

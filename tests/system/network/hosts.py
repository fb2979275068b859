"""Test hosts: network namespaces on one switch, and the faults of a real network between them.

    with Network(folder) as net:
        a, b = net.boot(), net.boot()       # host1 at 10.0.0.1, host2 at 10.0.0.2
        a.spawn("marram", "serve", ...)
        net.cut([a], [b])
        net.heal()

The hosts use the kernel's own TCP, with its retransmissions and timeouts. The switch drops packets
without notifying the sender, and a host that is off is silent, as it would be behind a router.

The first Network moves this process into a namespace of its own, for good: that is the host
`net.client`. No host has a route out, and names come from a private /etc/hosts. So no packet leaves
the test hosts, and the machine's network is not changed. Namespaces and processes end with this
process, even if it is killed. A process has one Network at a time.

Not here: marram's servers on the hosts (servers.py).
"""

from __future__ import annotations

import ctypes
import os
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from functools import cache
from itertools import count
from pathlib import Path
from typing import Any, Self

from tests.polling import until

_CLONE_NEWNS, _CLONE_NEWNET = 0x20000, 0x40000000
_CLIENT = 250  # the last byte of its address; the other hosts count from 1
_PROGRAMS = {
    "tc": "iproute2",
    "nft": "nftables",
    "vde_switch": "vde-switch",
    "wirefilter": "vde-wirefilter",
}
_ON_LAN = 'iifname != "near-*" oifname != "near-*"'  # a delayed packet crosses more bridges
# A new connection can get the ports of a forgotten one, so its SYN ends the dropping.
_FILTER = """table bridge switch {
    set flows { type ipv4_addr . inet_service . ipv4_addr . inet_service; flags dynamic; }
    chain faults { type filter hook forward priority 0; }
    chain forgotten {
        type filter hook forward priority 1;
        tcp flags & syn == syn delete @flows { ip saddr . tcp sport . ip daddr . tcp dport }
        ip saddr . tcp sport . ip daddr . tcp dport @flows drop
    }
}"""


def lacking() -> str:
    """Why this machine can have no test hosts; "" if it can."""
    if sys.platform != "linux" or os.geteuid():
        return "test hosts need Linux and root"
    packages = [package for program, package in _PROGRAMS.items() if not shutil.which(program)]
    return f"test hosts need: apt install {' '.join(packages)}" if packages else ""


def within(seconds: float, condition: Callable[[], object], what: str = "") -> float:
    """Wait until condition() is true, and return how long that took. Fails after `seconds`."""
    began = time.monotonic()
    until(condition, what, within_s=seconds, pause_s=0.1)
    return time.monotonic() - began


def _run(*command: str, text: str = "") -> str:
    done = subprocess.run(command, input=text, capture_output=True, text=True, check=False)
    assert not done.returncode, f"{command} {text[:300]}: {done.stderr}"
    return done.stdout


def _system_call(name: str, *arguments: int) -> None:
    if getattr(ctypes.CDLL(None, use_errno=True), name)(*arguments):
        raise OSError(ctypes.get_errno(), name)


@cache
def _leave_the_machines_network() -> None:
    """Namespaces belong to threads, so a thread that runs already would stay behind."""
    others = [each for each in threading.enumerate()[1:] if not each.name.startswith("Dummy")]
    assert not others, "test hosts need a process of their own: make test-network"
    _system_call("unshare", _CLONE_NEWNS | _CLONE_NEWNET)
    _run("mount", "--make-rprivate", "/")
    _run("mount", "--mkdir", "--types", "tmpfs", "none", "/run/netns")
    _run("ip", "netns", "attach", "client", str(threading.get_native_id()))
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        del os.environ[name]


def _mac(number: int) -> str:
    return f"02:00:00:00:00:{number:02x}"


def _addresses(hosts: Iterable[Host]) -> str:
    return "{" + ",".join(host.address for host in hosts) + "}"


class Namespace:
    """A network stack, and the processes that use it."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.enter = ("nsenter", f"--net=/run/netns/{name}", "setpriv", "--pdeathsig", "KILL")
        """The words before a command that is to run here."""
        self._processes: list[subprocess.Popen[Any]] = []

    def __repr__(self) -> str:
        return self.name

    def run(self, *command: str, text: str = "") -> str:
        """Run a command here, with `text` as its input, and return its output."""
        return _run(*self.enter, *command, text=text)

    def ip(self, *commands: str) -> None:
        """Run commands of the program `ip` here."""
        self.run("ip", "-batch", "-", text="\n".join(commands))

    def spawn(self, *command: str, **popen: Any) -> subprocess.Popen[Any]:
        """Start a process here. It is killed at the latest when the calling thread ends."""
        self._processes.append(subprocess.Popen([*self.enter, *command], **popen))
        return self._processes[-1]

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Open this thread's sockets here. Threads that it starts meanwhile stay here."""
        with open("/proc/thread-self/ns/net") as before, open(f"/run/netns/{self.name}") as here:
            _system_call("setns", here.fileno(), _CLONE_NEWNET)
            try:
                yield
            finally:
                _system_call("setns", before.fileno(), _CLONE_NEWNET)

    def kill_all(self) -> None:
        """Kill the processes that spawn() has started."""
        while self._processes:
            with self._processes.pop() as process:
                process.kill()


class Host(Namespace):
    """A machine. Its name stays the same when it comes back at a new address."""

    def __init__(self, name: str, number: int) -> None:
        super().__init__(name)
        self.number = number
        self.is_on = False
        self.bridge = "lan"  # of the switch; a delayed host has one of its own

    @property
    def address(self) -> str:
        return f"10.0.0.{self.number}"


class Network:
    """A switch and its hosts.

    folder: for logs. disks: a folder in memory, so that a busy disk disturbs no timing.
    """

    def __init__(self, folder: Path) -> None:
        self.folder, self.disks = folder, folder / "disks"
        self.client = Host("client", _CLIENT)
        self.hosts = [self.client]
        self._switch = Namespace("switch")
        self._numbers = count(1)
        self._has_names = True
        self._aliases: dict[str, Host] = {}

    def __enter__(self) -> Self:
        _leave_the_machines_network()
        files = {
            "hosts": "",
            "nsswitch.conf": "passwd: files\ngroup: files\nhosts: files dns\n",
            "resolv.conf": f"nameserver {self.client.address}\n",  # where none listens
        }
        with ExitStack() as undo:
            _run("mount", "--mkdir", "--types", "tmpfs", "none", str(self.disks))
            undo.callback(_run, "umount", "--lazy", str(self.disks))
            for name, text in files.items():
                (self.disks / name).write_text(text)
                _run("mount", "--bind", str(self.disks / name), f"/etc/{name}")
                undo.callback(_run, "umount", "--lazy", f"/etc/{name}")
            _run("ip", "netns", "add", "switch")
            undo.callback(_run, "ip", "netns", "delete", "switch")
            undo.callback(self._switch.kill_all)
            self._switch.ip("link add lan up type bridge")
            self._switch.run("nft", _FILTER)
            self.power_on(self.client)
            self._undo = undo.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        with self._undo:
            for host in self.hosts:
                self.power_off(host)

    # -- power -------------------------------------------------------------------------------------

    def boot(self) -> Host:
        """Add a host."""
        number = next(self._numbers)
        self.hosts.append(host := Host(f"host{number}", number))
        self.power_on(host)
        return host

    def give_name(self, host: Host, name: str) -> None:
        """Let one more name lead to this host, and no longer to another."""
        self._aliases[name] = host
        self._write_names()

    def power_off(self, host: Host) -> None:
        """The host vanishes with its processes, and closes no connection."""
        if host.is_on:
            host.is_on = False
            self._switch.ip(f"link delete {host.name}")
            host.kill_all()
            if host is not self.client:
                _run("ip", "netns", "delete", host.name)

    def power_on(self, host: Host, *, new_address: bool = False) -> None:
        """The host is back, without processes, and knows no earlier connection."""
        if new_address:
            host.number = next(self._numbers)
            assert host.number < _CLIENT
        if host is not self.client:
            _run("ip", "netns", "add", host.name)
        self._switch.ip(
            f"link add {host.name} up master {host.bridge} type veth peer eth0 netns {host.name}"
        )
        host.is_on = True
        host.ip(
            "link set lo up",
            f"link set eth0 address {_mac(host.number)} up",
            f"address add {host.address}/24 dev eth0",
            # ARP would report that a host is off.
            *(f"neigh replace 10.0.0.{n} lladdr {_mac(n)} dev eth0" for n in range(1, _CLIENT + 1)),
        )
        self._write_names()

    # -- faults that heal() ends -------------------------------------------------------------------

    def drop(self, sources: Iterable[Host], targets: Iterable[Host], only: str = "") -> None:
        """Drop the packets of one direction. only: a match of nftables, as `tcp dport 7381`."""
        match = f"ip saddr {_addresses(sources)} ip daddr {_addresses(targets)} {only}"
        self._switch.run("nft", f"add rule bridge switch faults {_ON_LAN} {match} drop")

    def cut(self, some: list[Host], others: list[Host] | None = None) -> None:
        """Drop the packets of both directions. others: by default all, including the client."""
        others = others or [host for host in self.hosts if host not in some]
        self.drop(some, others)
        self.drop(others, some)

    def lose(self, hosts: list[Host], percent: int) -> None:
        """Lose some of the packets between these hosts."""
        self.drop(hosts, hosts, f"numgen random mod 100 < {percent}")

    def stop_names(self) -> None:
        """Stop the name service: a lookup waits for ten seconds, and fails."""
        self.drop(self.hosts, [self.client], "udp dport 53")
        self._has_names = False
        self._write_names()

    def heal(self) -> None:
        """End drop(), cut(), lose() and stop_names()."""
        self._switch.run("nft", "flush chain bridge switch faults")
        self._has_names = True
        self._write_names()

    # -- firewalls ---------------------------------------------------------------------------------

    def forget(self, hosts: Iterable[Host]) -> None:
        """A firewall loses its state: it drops these hosts' open connections, but not new ones."""
        flows = set()
        for host in hosts:
            for line in host.run("ss", "-Htn", "state", "established").splitlines():
                ends = line.replace("[::ffff:", "").replace("]", "").split()[2:4]
                here, there = (end.replace(":", " . ") for end in ends)
                flows |= {f"{here} . {there}", f"{there} . {here}"}
        if flows:
            self._switch.run("nft", f"add element bridge switch flows {{ {', '.join(flows)} }}")

    def forget_when_idle(self, host: Host, seconds: int) -> None:
        """Give a host without connections a firewall, which forgets those that are idle so long."""
        assert host is not self.client, "its rules would outlast this network"
        for hook in ("input", "output"):
            chain = f"type filter hook {hook} priority 0; ct state invalid drop;"
            host.run("nft", f"table ip firewall {{ chain {hook} {{ {chain} }}; }}")
        with host.entered():
            for name, value in (("loose", 0), ("timeout_established", seconds)):
                Path(f"/proc/sys/net/netfilter/nf_conntrack_tcp_{name}").write_text(str(value))

    # -- links -------------------------------------------------------------------------------------

    def limit(self, host: Host, mbit: float | None) -> None:
        """Limit the rate at which a host receives, until it is powered off; None for no limit."""
        queue = f"tbf rate {mbit or 100_000}mbit burst {'64kb' if mbit else '16mb'} latency 50ms"
        self._switch.run("tc", "qdisc", "replace", "dev", host.name, "root", *queue.split())

    def delay(self, host: Host, ms: float) -> None:
        """Delay what a host sends, and what it receives, by so much each. This is for good.

        Not every kernel has netem, so the packets pass through a process, between two taps.
        """
        near, far = f"near-{host}", f"far-{host}"
        hub = tempfile.mkdtemp(dir="/run/netns")  # private, and short enough for a socket
        quiet = dict.fromkeys(("stdout", "stderr"), subprocess.DEVNULL) | {"stdin": subprocess.PIPE}
        urgent = ("nice", "-n", "-15")  # a busy processor must not lengthen the delay
        switch, host.bridge = self._switch, f"lan-{host}"
        switch.ip(f"tuntap add {near} mode tap", f"tuntap add {far} mode tap")
        switch.spawn(*urgent, "vde_switch", "--hub", "--tap", near, "--sock", hub, **quiet)
        within(30, Path(hub, "ctl").exists)
        switch.spawn(*urgent, "wirefilter", "-v", f"{hub}:tap://{far}", "-d", str(ms), **quiet)
        switch.ip(
            f"link add {host.bridge} up type bridge",
            f"link set {near} up master {host.bridge}",
            f"link set {far} up master lan",
            f"link set {host} master {host.bridge}",
        )
        within(30, lambda: "state UP" in switch.run("ip", "link", "show", far))

    def _write_names(self) -> None:
        named = {host.name: host for host in self.hosts} | self._aliases
        lines = [f"{host.address} {name}\n" for name, host in named.items() if self._has_names]
        with (self.disks / "hosts").open("r+") as file:  # a lookup must never find it empty
            file.write("".join(["127.0.0.1 localhost\n", *lines]).ljust(2048, "\n"))

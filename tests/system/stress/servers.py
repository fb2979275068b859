"""The systems of marram's servers: one with replicas, a cluster, and several shards."""

from __future__ import annotations

import json
import os
import signal
import sys
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import marram
from marram.lab.prove.machine import Machine
from tests.ports import free_ports
from tests.system.stress.plan import Plan
from tests.system.stress.processes import PATIENCE_S, check_alive, exit_status, until
from tests.system.stress.systems import System
from tests.system.stress.wires import PORTS, Address, Resp

_PASSWORD = "open-sesame"


class Server(Machine):
    """role: the options that it keeps in all its lives."""

    address: Address
    engine: str
    role: dict[str, Any]

    def ask(self, *words: str) -> Any:
        """Its reply to a command; None if it cannot give one now."""
        with suppress(OSError, EOFError, marram.Error), closing(Resp(self.address)) as connection:
            return connection.ask(*words)
        return None

    def at(self, protocol: str) -> str:
        return f"{self.address.host}:{self.address.port_of(protocol)}"

    def is_primary(self) -> bool:
        return (self.ask("ROLE") or [None])[0] == b"master"

    def position(self) -> str:
        return "{}-{}".format(*until(f"the position of {self.name}", lambda: self.ask("POSITION")))

    def has_reached(self, position: str) -> bool:
        return self.ask("WAITPOS", position, "200") == 1


class Servers:
    """Starts and stops the servers of a system, with the same password and certificates."""

    def __init__(self, system: System) -> None:
        self._system, plan = system, system.plan
        # An address of this run alone, so that no other takes a port while a server is down.
        self._host = "127.{}.{}.{}".format(*(os.getpid() + (1 << 22)).to_bytes(3))
        self._ports = free_ports(20, apart=len(PORTS))
        self._common: dict[str, Any] = {
            "host": self._host,
            "announce": self._host,
            "ack_timeout_s": PATIENCE_S,
            "shutdown_timeout_s": PATIENCE_S,
            "http_keepalive_s": 3600,
        }
        self._password = _PASSWORD if plan.traits & {"password", "password file"} else ""
        self._certificate = self._issue_certificate() if "tls" in plan.traits else ""
        if "password file" in plan.traits:
            (secret := system.folder / "secret").write_text(_PASSWORD)
            self._common |= {"password_file": secret, "primary_password_file": secret}
        elif self._password:
            self._common |= {"password": _PASSWORD, "primary_password": _PASSWORD}

    def new(self, name: str, engine: str, **role: Any) -> Server:
        server = Server(self._system.folder / name, self._system.shim)
        server.address = Address(self._host, self._ports.pop(), self._password, self._certificate)
        server.engine, server.role = engine, role
        if "slow start" in self._system.plan.traits and name != "reader":
            server.set_slow(self._system.plan.random("slow start").choice((60, 130)))
        if "users file" in self._system.plan.traits:
            (users := server.folder / "users").touch()
            server.role["users_file"] = users
        self._system.machines.append(server)
        return server

    def move(self, server: Server) -> None:
        """Give a server that is down other ports."""
        server.address = server.address._replace(port=self._ports.pop())

    def start(self, server: Server) -> None:
        """Start it with new options, and wait until it listens."""
        faces = self._system.plan.faces | {"resp", "frame"}
        options = self._system.store_options(server.name, server.engine, True) | self._common
        for name in PORTS:
            options[f"{name}_port"] = server.address.port_of(name) if name in faces else "off"
        server.command = [sys.executable, "-m", "marram.cli.main", "serve"]
        for name, value in (options | {"dir": server.data} | server.role).items():
            flag = name.replace("_", "-")
            switch = f"--{flag}" if value else f"--no-{flag}"
            server.command.append(switch if isinstance(value, bool) else f"--{flag}={value}")
        (log := server.folder / "log").touch()
        before = log.stat().st_size
        server.start()
        until(
            f"{server.name} to be ready",
            lambda: check_alive(server) or b"marram ready " in log.read_bytes()[before:],
        )

    def stop(self, server: Server) -> None:
        check_alive(server)
        server.send_signal(signal.SIGTERM)
        until(f"{server.name} to stop", lambda: server.has_died)
        assert exit_status(server) == 0, f"{server.name} did not stop well: {server.last_words()}"
        server.kill()

    def url(self, servers: list[Server]) -> str:
        login = f":{self._password}@" if self._password else ""
        url = f"://{login}{','.join(server.at('resp') for server in servers)}"
        if pem := self._certificate:
            return f"marrams{url}?ca={pem}&cert={pem}&key={pem}"
        return f"marram{url}"

    def _issue_certificate(self) -> str:
        import trustme

        authority, path = trustme.CA(), str(self._system.folder / "all.pem")
        authority.issue_cert(self._host).private_key_and_cert_chain_pem.write_to_path(path)
        authority.cert_pem.write_to_path(path, append=True)
        self._common |= dict.fromkeys(("tls_cert", "tls_key", "tls_ca", "tls_client_ca"), path)
        return path


class Served(System):
    """nodes: the servers that have the data. holder: the one that takes the writes."""

    holder: Server

    def __init__(self, plan: Plan, folder: Path, shim: Path) -> None:
        super().__init__(plan, folder, shim)
        self.servers = Servers(self)
        self.nodes: list[Server] = []

    def connect(self) -> None:
        """Give the program a new handle. It does not know a replica, whose reads may be stale."""
        for node in self.nodes:
            node.set_slow(0)
        known = [self.holder] if self.plan.system == "server" else self.nodes
        self.open_program(self.program, self.servers.url(known), timeout=PATIENCE_S / 2)

    def bring_up(self, machine: Machine) -> None:
        self.servers.start(machine)

    def shut_down(self, machine: Machine) -> None:
        self.servers.stop(machine)

    def stop(self) -> None:
        super().stop()
        position = self.leader().position()
        for node in self.nodes if self.plan.system != "shards" else ():
            until(f"{node.name} to catch up", lambda node=node: node.has_reached(position))
        order = self.random.sample(self.nodes, len(self.nodes))
        is_slow = self.plan.system == "cluster" and self.plan.random("stop").random() < 0.5
        if is_slow:  # the followers stop, and the leader notices that, before it is stopped too
            order.sort(key=lambda node: node is self.holder)
        for node in order[:-1]:
            self.shut_down(node)
        if is_slow and len(order) > 1:
            until("the leader to step down", lambda: not order[-1].is_primary())
        self.shut_down(order[-1])

    def leader(self) -> Server:
        return self.holder

    def address(self, face: str) -> Address:
        return self.holder.address

    def where(self) -> list[str]:
        return ["--connect", self.servers.url([self.leader()])]

    def directories(self) -> list[Path]:
        return [node.data for node in self.nodes]

    def backups(self, name: str) -> Path:
        return self.folder / name / "backups"

    def _any_engine(self) -> str:
        return self.random.choice(("memory", "lsm"))


class Primary(Served):
    """One server, and perhaps a replica."""

    def start(self) -> None:
        role = self.bucket_options() | {"backup_dir": self.backups("a")}
        if "series" in self.plan.copies and "bucket" not in self.plan.copies:
            role["backup_every"] = 1
        acks = {"min_acks": 1} if "acks" in self.plan.traits else {}
        self.holder = self.servers.new("a", self.plan.engine, **role, **acks)
        self.nodes = [self.holder]
        if "replica" in self.plan.copies:
            role = {"replica_of": self.holder.at("frame"), "backup_dir": self.backups("b")}
            self.nodes.append(self.servers.new("b", self._any_engine(), **role, **acks))
        for node in self.nodes:
            self.bring_up(node)
        self.await_replica()
        self.connect()

    @property
    def replica(self) -> Server:
        return next(node for node in self.nodes if node is not self.holder)

    def await_replica(self) -> None:
        if "acks" in self.plan.traits:
            until("the replica", lambda: self.holder.ask("DEL", "nothing") == 0)


class Cluster(Served):
    """One shard. On a busy machine it may hold an election at any time."""

    def __init__(self, plan: Plan, folder: Path, shim: Path) -> None:
        super().__init__(plan, folder, shim)
        self._balancer = plan.random("balancer")

    def start(self) -> None:
        self.disturb()
        for name in "a" if "lone voter" in self.plan.traits else "abc":
            self._join(name, **self.bucket_options())
        until("all nodes to vote", self._is_complete)
        self.connect()

    def _join(self, name: str, **role: Any) -> None:
        role.pop("restore_from", None)
        role |= {
            "cluster": self.nodes[0].at("frame") if self.nodes else "new",
            # The writers on RESP find the leader by MOVED.
            "cluster_mode": "compatible",
            "backup_dir": self.backups(name),
            "election_timeout_ms": self.plan.random("elections").choice((600, 1000)),
            "read_lease_ms": 200 * ("lease" in self.plan.traits),
        }
        engine = self._any_engine() if self.nodes else self.plan.engine
        self.nodes.append(self.servers.new(name, engine, **role))
        self.holder = self.nodes[0]
        self.bring_up(self.nodes[-1])

    def _is_complete(self) -> bool:
        status = json.loads(self.leader().ask("CLUSTER", "STATUS") or '{"groups": []}')
        roles = [member["role"] for group in status["groups"] for member in group["members"]]
        return len(roles) == len(self.nodes) and "learner" not in roles and status["healthy"]

    def leader(self) -> Server:
        self.holder = until("a leader", lambda: next(filter(Server.is_primary, self.nodes), None))
        return self.holder

    def address(self, face: str) -> Address:
        """Every node answers HTTP and gRPC, for all shards."""
        if face not in ("http", "grpc"):
            return super().address(face)
        node = self._balancer.choice(self.nodes)
        print(f"{face} goes to {node.name}; the holder is {self.holder.name}", flush=True)
        return node.address

    def victim(self) -> Machine:
        return self.leader() if self.random.random() < 0.7 else self.random.choice(self.nodes)


class Shards(Cluster):
    """Shards with one node each; two at first."""

    def start(self) -> None:
        self._names = iter("cdefghijklmnopqrst")
        self._join("a")
        self._join("b", shard="new")
        self.await_shards()
        self.connect()

    def new_shard(self, contact: Server | None) -> Server:
        """A server that has not started. Without a contact it founds a cluster."""
        name = next(self._names)
        role = {"cluster": contact.at("frame"), "shard": "new"} if contact else {"cluster": "new"}
        server = self.servers.new(name, self._any_engine(), backup_dir=self.backups(name), **role)
        server.set_slow(0)
        return server

    def add_shard(self) -> None:
        self.admit(self.new_shard(self.random.choice(self.nodes)))

    def admit(self, server: Server) -> None:
        self.bring_up(server)
        self.nodes.append(server)
        self.await_shards()

    def await_shards(self) -> None:
        """Wait until each shard knows exactly the others, and has no problem."""

        def agree() -> bool:
            reports = [json.loads(node.ask("CLUSTER", "STATUS") or "null") for node in self.nodes]
            if not all(report and report["healthy"] for report in reports):
                return False
            ids = {report["groups"][0]["id"] for report in reports}
            return all({each["id"] for each in report["groups"]} == ids for report in reports)

        until("the shards to meet", agree)

    def victim(self) -> Machine:
        return self.random.choice(self.nodes)

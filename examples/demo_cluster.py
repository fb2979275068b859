"""A cluster of three nodes takes writes, its leader is killed, and every write is still there.

`make demo` runs this. The nodes listen on loopback, and their data is in a temporary folder.
"""

import socket
import subprocess
import sys
import tempfile
from contextlib import ExitStack

import marram

SERVE = [sys.executable, "-m", "marram", "serve", "--resp-port", "0", "--frame-port", "0"]
SERVE += ["--host", "127.0.0.1", "--http-port", "off", "--grpc-port", "off"]


class Node:
    """`marram serve --cluster CONTACT` on free ports, until the end of `stack`."""

    def __init__(self, stack: ExitStack, contact: str) -> None:
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        command = [*SERVE, "--dir", folder, "--cluster", contact]
        self.process = subprocess.Popen(
            command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        )
        stack.enter_context(self.process)
        stack.callback(self.process.kill)
        words = self.wait_for("marram ready").split()
        self.addresses = dict(word.split("=", 1) for word in words if "=" in word)

    def leads(self) -> bool:
        """Ask the node for its role, in Redis's protocol."""
        host, _, port = self.addresses["resp"].partition(":")
        with socket.create_connection((host, int(port))) as connection:
            connection.sendall(b"ROLE\r\n")
            return b"master" in connection.recv(100)

    def wait_for(self, text: str) -> str:
        """Read the node's log up to the line that has this text."""
        line = ""
        for line in self.process.stdout or ():
            if text in line:
                return line
        sys.exit(f"A node has ended: {line}")


def write(db: marram.RemoteDB, numbers: range) -> None:
    for number in numbers:
        try:
            db.put(b"key/%d" % number, b"%d" % number)
        except marram.OutcomeUnknown:  # the leader died meanwhile; a put is safe to repeat
            db.put(b"key/%d" % number, b"%d" % number)


def main(stack: ExitStack) -> None:
    print("A cluster (examples/demo_cluster.py)")
    print("1. Three nodes start, and elect a leader by Raft. A client writes 500 keys.")
    first = Node(stack, "new")
    nodes = [first, *(Node(stack, first.addresses["frame"]) for _ in range(2))]
    first.wait_for("voters are")
    url = "marram://" + ",".join(node.addresses["resp"] for node in nodes)
    db = stack.enter_context(marram.connect(url))
    write(db, range(500))

    print("2. The leader is killed. The same client writes 500 more.")
    leader = next(node for node in nodes if node.leads())
    leader.process.kill()
    leader.process.wait()
    write(db, range(500, 1000))

    found = sum(db.get(b"key/%d" % number) == b"%d" % number for number in range(1000))
    print(f"   writes that the new leader has: {found} of 1000")
    if found != 1000:
        sys.exit(1)


if __name__ == "__main__":
    try:
        with ExitStack() as stack:
            main(stack)
    except KeyboardInterrupt:
        sys.exit(130)

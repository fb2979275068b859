"""A reader of the manual, who saves a page's files and types its examples into one shell.

What a fenced block is for follows from its first line:

    ```LANGUAGE title="NAME"    a file, which is saved under that name
    ```LANGUAGE title="NAME (continued)"
                                more text for the end of that file
    ```python                   a program; it prints what its comments say: those behind a print(),
                                and those that begin with "prints:"
    ```console                  commands behind "$ ", each followed by what it prints. "..." stands
                                for any text, and alone in a line for the rest of the output.
                                Behind "host1$ " is a server, which runs in that machine's folder
    ```console no-run           commands that install or build software, or that measure
    ```sh                       commands without prompts, which are pasted whole. Their output ends
                                as the comments with "prints:" say. no-run works here, too

Every command must succeed. Only addresses differ from the page: a machine 10.0.0.N is 127.0.0.N,
and the ports are free ones.

Threading: one thread, and a shell that gets its commands one by one.
"""

from __future__ import annotations

import os
import re
import select
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from tests.machine import is_alive
from tests.ports import free_ports

ROOT = Path(__file__).parents[2]
DEADLINE_S = 90
PROGRAMS = {
    "python": "",
    "marram": "-m marram.cli.main",
    "pytest": "-m pytest",
    "uvicorn": "-m uvicorn",
}

_BLOCK = re.compile(r'(?ms)^```(\w*)(?: title="([^"]+)"|( no-run))?\n(.*?)^```$')
_PRINTED = re.compile(r"(?:print\(.*\)  # |# prints: )(.+)")
_END = "(the end of the output)"


class Block(NamedTuple):
    language: str
    title: str
    no_run: str
    text: str


def blocks_of(page: str) -> list[Block]:
    """The fenced blocks of a page, whose path is given from the repository's root."""
    return [Block(*found) for found in _BLOCK.findall((ROOT / page).read_text())]


def as_printed(shown: str) -> str:
    """A pattern for a line as the page shows it; redis-cli adds types only on a terminal."""
    line = re.sub(r'^"(.*)"$|^\(integer\) (.*)$', r"\1\2", shown)
    return re.escape(line).replace(r"\.\.\.", ".*")


def as_a_person_runs(command: str) -> str:
    """A person repeats `status` until all is well, and sees `get` end its line on a terminal."""
    if "marram cluster status" in command:
        return f"until {command} > /dev/null; do sleep 0.2; done; {command}"
    if "marram cluster rebalance" in command and "--yes" not in command:
        # The page says to wait until the new shard has joined, and has its voters.
        return f"while {command} | grep 'only one' > /dev/null; do sleep 0.2; done; {command}"
    return f"{command}; echo" if command.startswith("marram get") else command


class Reader:
    """A shell in an empty folder. addresses: what to write in place of a page's other addresses."""

    def __init__(self, folder: Path, addresses: dict[str, str]) -> None:
        self._folder, self._addresses, self._unread = folder, addresses, b""
        first = free_ports(3, apart=10)[0]
        self._ports = {str(7379 + step): str(first + step) for step in range(24)}
        self._ports |= {"6379": str(first + 28), "8000": str(first + 29)}
        programs = folder / "bin"
        programs.mkdir()
        for name, call in PROGRAMS.items():
            (programs / name).write_text(f'#!/bin/sh\nexec "{sys.executable}" {call} "$@"\n')
            (programs / name).chmod(0o755)
        # A person waits until a server is up, and a terminal ends the last line of a reply.
        (programs / ".curlrc").write_text(
            'silent\nnoproxy = "*"\nretry = 6\nretry-connrefused\nwrite-out = "\\n"\n'
        )
        variables = {name: text for name, text in os.environ.items() if "_PORT" not in name}
        variables |= {"PATH": f"{programs}:{os.environ['PATH']}", "CURL_HOME": str(programs)}
        for step, name in enumerate(("RESP", "HTTP", "FRAME", "GRPC")):
            variables[f"MARRAM_{name}_PORT"] = str(first + step)
        self._shell = subprocess.Popen(
            ["bash"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            bufsize=0,
            cwd=folder,
            env=variables,
            start_new_session=True,
        )
        self._type("set -o pipefail; trap 'echo \"this has failed: $BASH_COMMAND\"' ERR")

    def follow(self, page: str) -> None:
        """Do all that a page shows, in its order."""
        for block in blocks_of(page):
            self.do(block)

    def do(self, block: Block) -> None:
        if block.title:
            name = block.title.removesuffix(" (continued)")
            with (self._folder / name).open("w" if name == block.title else "a") as file:
                file.write(self._local(block.text))
        elif block.language == "python":
            (self._folder / "example.py").write_text(self._local(block.text))
            self._type(f"python example.py < /dev/null; echo '{_END}'")
            assert self._rest() == _PRINTED.findall(block.text), block.text
        elif block.language == "console" and not block.no_run:
            self.enter(block.text)
        elif block.language == "sh" and not block.no_run:
            self._type(f"{self._local(block.text)}echo; echo '{_END}'")
            printed = "\n".join(self._rest()).rstrip()
            assert "this has failed" not in printed, printed
            assert printed.endswith("\n".join(_PRINTED.findall(block.text))), printed

    def enter(self, session: str) -> None:
        """Type the commands of a console block, and check what they print."""
        for line in self._local(session).splitlines():
            if line.startswith("$ "):
                self._type(as_a_person_runs(line[2:]))
            elif server := re.fullmatch(r"(host\d)\$ (.*)", line):
                machine, command = server.groups()
                named = re.findall(r"--(?:\w+-file|tls-ca|tls-cert|tls-key) (\S+)", command)
                files = " ".join({"secret", *named})
                self._type(
                    f"(mkdir {machine}; cp {files} {machine}; cd {machine}; exec {command}) &"
                )
                assert self._line().startswith("marram ready"), command
            elif line == "...":
                self._type(f"echo '{_END}'")
                printed = self._rest()
                assert printed
                assert not any(each.startswith("this has failed") for each in printed), printed
            else:
                printed = self._line()
                assert re.fullmatch(as_printed(line), printed), f"{printed!r} is not {line!r}"

    def finish(self) -> None:
        """Check that nothing more was printed, stop the servers, and wait for the owners to end."""
        self._type(f"echo '{_END}'")
        assert self._rest() == []
        self._type(f"jobs -pr | xargs -r kill -9; wait; echo '{_END}'")
        self._rest()
        deadline = time.monotonic() + DEADLINE_S
        # owner.sock is no sign: it stays if a signal ends a process that has the store itself.
        for log in self._folder.rglob("owner.log"):
            while any(is_alive(int(pid)) for pid in re.findall(r"pid=(\d+)", log.read_text())):
                assert time.monotonic() < deadline, log.read_text()
                time.sleep(0.05)

    def close(self) -> None:
        with self._shell, suppress(ProcessLookupError):
            os.killpg(self._shell.pid, signal.SIGKILL)

    def _local(self, text: str) -> str:
        """The text with the addresses of this test in place of the page's."""
        for shown, real in self._addresses.items():
            text = text.replace(shown, real)
        text = text.replace("10.0.0.", "127.0.0.").replace("cluster try", "cluster try --port 7379")
        return re.sub(r"(?<=[: ])\d{4}\b", lambda port: self._ports.get(port[0], port[0]), text)

    def _type(self, command: str) -> None:
        assert self._shell.stdin is not None
        print("$", command)
        self._shell.stdin.write(f"{command}\n".encode())

    def _line(self) -> str:
        output = self._shell.stdout
        assert output is not None
        while b"\n" not in self._unread:
            assert select.select([output], [], [], DEADLINE_S)[0], "the shell prints nothing more"
            more = output.read(65536)
            assert more, "the shell has ended"
            self._unread += more
        line, _, self._unread = self._unread.partition(b"\n")
        print(line.decode())
        return line.decode().rstrip("\r")

    def _rest(self) -> list[str]:
        return list(iter(self._line, _END))


@contextmanager
def reading(folder: Path, addresses: dict[str, str] | None = None) -> Iterator[Reader]:
    """A reader, who leaves no process behind."""
    reader = Reader(folder, addresses or {})
    try:
        yield reader
        reader.finish()
    finally:
        reader.close()

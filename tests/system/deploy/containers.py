"""Containers without an engine: the files that build.sh has made, on a test host.

A container has a read-only root, its own processes with the command as pid 1, the image's user
and variables, and no capabilities. It has no seccomp profile and no limits.
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any

import pytest

from tests.system.network.hosts import Host, within

ROOT = Path(__file__).parents[3]
BUILT = ROOT / "build" / "deploy"


def needs(*programs: str) -> pytest.MarkDecorator:
    """Skip a test without the image, or without these programs."""
    is_there = (BUILT / "image.json").exists() and all(map(shutil.which, programs))
    reason = f"these test hosts need `make test-deploy`, and {', '.join(programs)}"
    return pytest.mark.skipif(not is_there, reason=reason)


@cache
def image() -> Any:
    """The settings that the Dockerfile has made, such as Env and Entrypoint."""
    return json.loads((BUILT / "image.json").read_text())["Docker"]["config"]


def _child_of(pid: int) -> int:
    """Wait until a process has a child, and return its id."""
    children = Path(f"/proc/{pid}/task/{pid}/children")
    within(30, children.read_text, f"a child of {pid}")
    return int(children.read_text())


class Container:
    """It starts at once. mounts: the folders or files, by their paths in the container."""

    def __init__(
        self,
        host: Host,
        command: Sequence[str],
        variables: Mapping[str, str],
        mounts: Mapping[str, Path | str],
        log: Path,
        files: str = "image",
    ) -> None:
        user = image()["User"]
        as_user = [
            *("setpriv", "--reuid", user, "--regid", user, "--clear-groups", "--no-new-privs"),
            *("env", "-i", *image()["Env"]),
            *(f"{name}={value}" for name, value in variables.items()),
        ]
        names = {path: path for path in ("/etc/hosts", "/etc/nsswitch.conf", "/etc/resolv.conf")}
        # bwrap drops the right to signal another user, so the container would outlive it.
        box = ["unshare", "--pid", "--kill-child", "--mount-proc"]
        box += ["bwrap", "--ro-bind", str(BUILT / files), "/", "--unshare-pid", "--as-pid-1"]
        box += ["--dev", "/dev", "--proc", "/proc", "--tmpfs", "/run", "--chdir", "/"]
        for target, source in {**names, **mounts}.items():
            box += ["--bind", str(source), target]
        with log.open("a") as file:
            self.process = host.spawn(*box, *as_user, *command, stdout=file, stderr=file)
        self._pid = _child_of(_child_of(self.process.pid))
        within(30, lambda: os.stat(f"/proc/{self._pid}").st_uid, "the container's user")
        self.enter = ["nsenter", f"--target={self._pid}", "-m", "-n", "-p", "-r", "-w", *as_user]
        """The words before a command that is to run in it."""

    def run(self, *command: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run([*self.enter, *command], capture_output=True, text=True, check=False)

    def send(self, number: signal.Signals) -> None:
        """Send its first process a signal, unless that has ended."""
        if self.process.poll() is None:
            with suppress(ProcessLookupError):
                os.kill(self._pid, number)

"""The commands in the headers of deploy/systemd do what they say, under a real systemd."""

import os
import re
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.system.deploy.containers import BUILT, ROOT, needs
from tests.system.network.hosts import within

pytestmark = needs("systemd-nspawn")
UNITS = ROOT / "deploy/systemd"
JOURNAL = "journalctl -u marram -n 20 -o cat"


class Machine:
    """A booted container, with marram in /opt/marram, and deploy/ in its working directory."""

    def __init__(self, pid):
        self._enter = ["nsenter", f"--target={pid}", "-m", "-u", "-i", "-n", "-p", "-r", "-w"]

    def attempt(self, line):
        variables = ["PATH=/opt/marram/bin:/usr/sbin:/usr/bin"]
        command = [*self._enter, "env", "-i", *variables, "sh", "-c", line]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    def run(self, line):
        done = self.attempt(line)
        assert not done.returncode, f"{done}\n{self.attempt(JOURNAL).stdout}"
        return done.stdout.strip()

    def follow(self, words, unit="marram.service"):
        """Run the commands that come after these words in a unit's header."""
        rest = (UNITS / unit).read_text().partition(words)[2]
        for line in re.search(r"(?m)(^#   .*\n)+", rest)[0].splitlines():
            if "pip install" not in line:
                self.run(line.removeprefix("#"))


@contextmanager
def own_cgroup():
    """A cgroup below this process's, so that systemd manages nothing but its container."""
    mounts = subprocess.check_output(["findmnt", "-nt", "cgroup2", "-o", "TARGET"], text=True)
    present = Path("/proc/self/cgroup").read_text().rpartition("0::/")[2].strip()
    (group := Path(mounts.split()[0], present, f"marram-test-{os.getpid()}")).mkdir()
    try:
        yield group
    finally:
        (group / "cgroup.kill").write_text("1")
        within(60, lambda: "populated 0" in (group / "cgroup.events").read_text())
        mirror = Path("/sys/fs/cgroup/systemd", present, group.name)  # nspawn's, beside cgroup v1
        for top in group, mirror:
            for folder, *_ in os.walk(top, topdown=False):
                os.rmdir(folder)


@pytest.fixture
def machine(net):
    files = net.disks / "machine"
    subprocess.run(["cp", "-a", BUILT / "machine", files], check=True)
    with own_cgroup() as group, (net.folder / "console.txt").open("w") as log:
        net.boot().spawn(
            *("sh", "-c", f'echo $$ > {group}/cgroup.procs && exec "$@"', "sh"),
            *("systemd-nspawn", f"--directory={files}", "--boot", "--private-network"),
            *("--register=no", "--keep-unit", f"--bind-ro={ROOT}/deploy:/deploy"),
            f"--bind-ro={BUILT}/image/opt/marram:/opt/marram",
            env=os.environ | {"SYSTEMD_NSPAWN_UNIFIED_HIERARCHY": "1"},
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
        )
        init = group / "payload/init.scope/cgroup.procs"
        within(60, lambda: init.exists() and len(init.read_text().split()) == 1, "systemd")
        booted = Machine(int(init.read_text().split()[0]))
        within(120, lambda: not booted.attempt("systemctl is-active multi-user.target").returncode)
        yield booted


def test_the_service_takes_a_password_restores_a_backup_and_runs_behind_its_socket(machine):
    def marram(words):
        login = "MARRAM_PASSWORD_FILE=/etc/marram/secret"
        return machine.run(f"{login} marram {words} --connect localhost")

    machine.follow("install the program")
    machine.follow("To set a password")
    assert machine.attempt("marram put key open --connect localhost").returncode
    marram("put key saved")

    machine.follow("Backups belong")
    within(60, lambda: not machine.attempt("marram verify --dir /mnt/backups/marram").returncode)
    marram("put key mistaken")
    machine.follow("To restore")
    assert marram("get key") == "saved"

    machine.follow("Optional", "marram-resp.socket")
    marram("put key last")
    # systemd refuses a sixth start within ten seconds, unless its count is reset.
    machine.run("systemctl reset-failed marram")
    machine.run("systemctl reload marram && systemctl kill --signal KILL marram")
    assert marram("get key") == "last"


@pytest.mark.parametrize("has_user", [False, True])
def test_an_installation_with_a_dynamic_user_keeps_its_data(machine, has_user):
    if has_user:
        machine.run("useradd --system marram")
    former_unit = "sed '/^User=/a DynamicUser=yes' deploy/systemd/marram.service"
    machine.run(f"{former_unit} > /etc/systemd/system/marram.service && systemctl start marram")
    machine.run("test -L /var/lib/marram && marram put old kept --connect localhost")

    machine.follow("To replace the unit")

    assert machine.run("marram get old --connect localhost") == "kept"
    machine.run("test ! -L /var/lib/marram && marram put new value --connect localhost")

"""With `--cluster-mode disabled`, marram's handles and command line work at any node.

That also holds for those of the last release, which know nothing of the mode.
"""

import subprocess

import pytest

from tests.system.network.servers import PASSWORD, url
from tests.system.programs.setups import start_setup
from tests.system.upgrade.releases import NEW, released

PROGRAM = """
import asyncio, sys, marram

async def increment():
    async with await marram.connect_async(sys.argv[1]) as db:
        return await db.increment(b"count")

with marram.connect(sys.argv[1]) as db:
    events = db.watch(b"key")
    for value in b"before", b"after":
        db.get(b"key")
        with db.transaction() as transaction:
            transaction.put(b"key", value)
        assert next(events).value == value
        assert list(db.scan(prefix=b"key")) == [(b"key", value)]
        assert asyncio.run(increment()) == int(db.get(b"count"))
        print("done", flush=True)
        input()
"""


@pytest.mark.parametrize("is_old", [True, False], ids=["last release", "this one"])
def test_handles_and_the_command_line_work_at_each_node(net, is_old):
    release = released() if is_old else NEW
    setup = start_setup(net, "disabled")
    how = {"env": release.environment() | {"MARRAM_PASSWORD": PASSWORD}, "text": True}

    def run(node, *words):
        words = release.python, "-m", "marram", *words, "--connect", f"{node.name}:7379"
        return subprocess.run(words, stdout=subprocess.PIPE, check=True, **how).stdout

    for role in range(3):
        node = setup.cluster.by_role()[role]
        run(node, "put", "name", node.name)
        assert run(node, "get", "name").strip() == node.name
        assert "leader" in run(node, "cluster", "status")

        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with subprocess.Popen(
            [release.python, "-c", PROGRAM, url(node)], **pipes, **how
        ) as program:
            assert program.stdout.readline() == "done\n"
            setup.hand_over()
            assert program.communicate("\n\n", 60)[0] == "done\n"
        assert program.returncode == 0

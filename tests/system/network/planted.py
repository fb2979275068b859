"""A mistake for each rule of the network, to plant in a copy of marram. Its test must then fail.

python -m tests.system.network.planted            # all, one after the other
python -m tests.system.network.planted NAME ...   # only these
"""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.lab.prove.planted import SOURCE, Bug, planted

# In place of a system, each has a part of the name of the test that finds it.
BUGS = {
    "silent link stays": Bug(
        "a_firewall_forgets_all_connections",
        "a connection between members waits for TCP's own timeout",
        "server/listeners/links.py",
        ", probe_s=1, give_up_s=self._hooks.silence_s",
        "",
    ),
    "silence by messages": Bug(
        "a_write_that_takes_long_to_send",
        "only a whole message restarts a replica's timeout",
        "server/replication/upstream_connection.py",
        "self.follower.heard_ns = now_ns  # rule silence-by-bytes",
        "pass",
    ),
    "handle asks no other node": Bug(
        "handles_follow_within_five_seconds",
        "a call waits at a silent leader for its whole timeout",
        "api/client/patience.py",
        "ask_in_background(route, ask, min(silent_s / 5, _ASK_AGAIN_S))",
        "pass",
    ),
    "stalled leader stays": Bug(
        "gives_way",
        "a leader that cannot commit goes on leading",
        "server/raft/membership.py",
        "self._give_way(now_ns, why)",
        "pass",
    ),
    "names are not kept": Bug(
        "while_names_do_not_resolve",
        "each connection waits for the name service",
        "server/sockets/names.py",
        "        lookup = self._lookups.get(host)\n",
        "        lookup = self._lookups.get(host)\n        self._known.clear()\n",
    ),
}


def is_found(bug, folder):
    shutil.copytree(SOURCE, folder / "marram", ignore=shutil.ignore_patterns("*.so"))
    (folder / "marram" / bug.file).write_text(planted(bug))
    command = [sys.executable, "-m", "pytest", "-x", "--tb=line", "--show-capture=no"]
    command += [str(Path(__file__).parent), "-k", bug.system]
    variables = os.environ | {"PYTHONPATH": str(folder)}
    return subprocess.run(command, env=variables, check=False).returncode == 1


if __name__ == "__main__":
    for name in sys.argv[1:] or BUGS:
        with tempfile.TemporaryDirectory(prefix="planted-") as directory:
            found = is_found(BUGS[name], Path(directory))
            print(f"{name}: {'found' if found else 'NOT FOUND'}", flush=True)

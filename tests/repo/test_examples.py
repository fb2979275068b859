"""The programs in examples/ and the examples of the manual run, and print what they say."""

from __future__ import annotations

import os
import pathlib
import re
import shutil
import signal
import subprocess
import sys
from contextlib import suppress

import pytest

from tests.foreign.etcd_server import etcd
from tests.foreign.postgres_server import postgres
from tests.repo.reader import ROOT, blocks_of, reading
from tests.repo.test_documents import manual
from tests.system.e2e.cluster import until

EXAMPLES = sorted({*ROOT.glob("examples/*.py")} - {ROOT / "examples/demo_cluster.py"})
MAKE_DEMO = ["make", "--no-print-directory", f"-C{ROOT}", "demo", f"PYTHON={sys.executable}"]
LINKS = "{'/': ['/a', '/b'], '/a': ['/b', '/c'], '/b': ['/'], '/c': ['/a']}\n"
DEMO = """\
A cluster (examples/demo_cluster.py)
1. Three nodes start, and elect a leader by Raft. A client writes 500 keys.
2. The leader is killed. The same client writes 500 more.
   writes that the new leader has: 1000 of 1000
A library (examples/demo.py)
1. Three processes open one directory. Each asks for a price, and sells 100 times.
   sales in the shared dict: 300
   times that the cached price was computed: 1
2. A worker process runs a task, which multiplies the sales by the price of 3.
   the task's result: 900
3. That worker is killed in the middle of its next task, and another one starts.
   the task before the kill: RUNNING
   the task was completed by: the second worker
All checks have passed.
"""
EXPECTED = {
    "crawler.py": LINKS,
    "crawler_diskcache.py": LINKS,
    "demo.py": DEMO,
    "embedded.py": "user:1 Alice\nuser:3 Carol\nuser:4 Dan\nsession ends in an hour: True\n",
    "transactions.py": "total: 500\n",
    "counter_cas.py": "visits: 10\n",
    "web_app.py": "sessions: 2 orders: 1\nwanted: 2\nmails: ['ada ordered tea, tea']\n",
    "feature_store.py": "loaded: 2000\nserved: [(64,), (64,), None]\nsample: (256, 64)\n"
    "as of: 2026-01-05 6.0\nmean: 0.5\nleft: 3 1000\n",
    "thumbnails.py": "waiting: 2\nto alan: alan/dog.png is online\nto ada: ada/cat.png is online\n"
    "thumbnails: 2\n",
    "invoices.py": "Receipt(number=1, attempts=1)\nReceipt(number=2, attempts=2)\n"
    "FAILED ValueError: alan cannot pay 70.00\nincome: 25.00 left: 75.00\n",
    "agent_memory.py": "tokens: [4, 9, 12]\nrecent: ['Book a flight']\n"
    "recalled: My cat is called Tom 1\nexpiring: 2\nleft: 0\n",
}


@pytest.mark.slow
@pytest.mark.parametrize("path", EXAMPLES, ids=lambda path: path.name)
def test_the_example_runs(path: pathlib.Path, tmp_path: pathlib.Path) -> None:
    if "diskcache" in path.name:
        pytest.importorskip("diskcache")
    command = MAKE_DEMO if path.name == "demo.py" else [sys.executable, str(path)]
    out = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert out.returncode == 0, out.stderr
    assert out.stdout == EXPECTED[path.name]


@pytest.mark.slow
@pytest.mark.parametrize("step", ["The leader is killed", "the task before the kill"])
def test_ctrl_c_ends_the_demo_quietly_and_leaves_nothing(step: str, tmp_path: pathlib.Path) -> None:
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    variables = os.environ | {"TMPDIR": str(tmp_path)}
    with subprocess.Popen(MAKE_DEMO, env=variables, start_new_session=True, **pipes) as demo:
        assert any(step in line for line in demo.stdout)
        os.killpg(demo.pid, signal.SIGINT)
        printed, errors = demo.communicate()

    def is_of_the_demo(environment: pathlib.Path) -> bool:
        with suppress(OSError):
            return f"TMPDIR={tmp_path}\0".encode() in environment.read_bytes()
        return False

    assert "All checks" not in printed
    assert [line for line in errors.splitlines() if not line.startswith("make")] == []
    until(lambda: not any(map(is_of_the_demo, pathlib.Path("/proc").glob("*/environ"))), "its end")
    assert not list(tmp_path.glob("tmp*"))


SERVER = "$ marram serve --durability none &\nmarram ready ..."
SECRET = "$ echo 'a long secret' > secret"
BEFORE = {  # what a page takes for granted
    "README.md": "$ marram serve --dir ./data &\nmarram ready ...",
    "docs/console.md": SERVER,
    "docs/diskcache.md": """$ python -c 'from diskcache import Cache; c = Cache("old-cache"); \
c["text"] = "a"; c["set"] = {1}'""",
    "docs/from-redis.md": """$ redis-server --bind 127.0.0.1 --port 6379 --save '' \
--repl-diskless-sync-delay 0 > /dev/null &
$ until redis-cli -p 6379 SET greeting hello; do sleep 0.1; done
OK""",
    "docs/protocols/grpc.md": SERVER,
    "docs/replication.md": SECRET,
    "docs/scripts.md": SERVER,
}
NEEDS = {"docs/web.md": "fastapi"}  # the extra `dev` has it
ELSEWHERE = {  # pages that have a test of their own
    "docs/access.md": "below",
    "docs/adapters.md": "tests/adapters/test_page.py",
    "docs/cluster.md": "below",
    "docs/etcd.md": "below",
    "docs/postgres.md": "below",
    "docs/runbooks.md": "tests/system/e2e/test_runbooks.py",
    "docs/shards.md": "below",
}
NOT_RUN = (
    "pip install",
    "MARRAM_PURE=1 pip install",
    "MARRAM_PURE=1 uv ",
    "python3 -m venv",
    "cd ~",
    "uv tool",
    "uv add",
    "make ",
    "source ",
    "mkdir ~",
    "docker ",
    "marram bench",
)
"""What no-run may hide: commands that install or build software, and those that measure."""


def has_examples(page: str) -> bool:
    return any(block.language in ("python", "console", "sh") for block in blocks_of(page))


def skip_without_redis(page: str) -> None:
    uses_redis = any("redis-cli" in block.text for block in blocks_of(page))
    if uses_redis and not (shutil.which("redis-cli") and shutil.which("redis-server")):
        pytest.skip("needs redis-server and redis-tools")


PAGES = [page for page in [*manual(), "docs/protocols/grpc.md"] if has_examples(page)]


@pytest.mark.slow
@pytest.mark.parametrize("page", [page for page in PAGES if page not in ELSEWHERE])
def test_a_page_does_what_it_shows(page: str, tmp_path: pathlib.Path) -> None:
    skip_without_redis(page)
    if page in NEEDS:
        pytest.importorskip(NEEDS[page])
    with reading(tmp_path) as reader:
        reader.enter(BEFORE.get(page, ""))
        reader.follow(page)


@pytest.mark.slow
def test_the_pages_set_up_a_cluster_and_add_a_shard(tmp_path: pathlib.Path) -> None:
    with reading(tmp_path) as reader:
        reader.enter(SECRET)
        reader.follow("docs/cluster.md")
        reader.follow("docs/shards.md")


@pytest.mark.slow
def test_the_page_about_tls_does_what_it_shows(tmp_path: pathlib.Path) -> None:
    skip_without_redis("docs/access.md")
    authority = pytest.importorskip("trustme").CA()
    issued = authority.issue_cert("127.0.0.1")
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    issued.cert_chain_pems[0].write_to_path(tmp_path / "server.pem")
    issued.private_key_pem.write_to_path(tmp_path / "server.key")
    with reading(tmp_path) as reader:
        reader.enter(SECRET)
        reader.follow("docs/access.md")


@pytest.mark.slow
def test_the_page_about_etcd_does_what_it_shows(tmp_path: pathlib.Path) -> None:
    with etcd(tmp_path) as server, reading(tmp_path, {"127.0.0.1:2379": server.address}) as reader:
        reader.follow("docs/etcd.md")


@pytest.mark.slow
def test_the_page_about_postgresql_does_what_it_shows(tmp_path: pathlib.Path) -> None:
    shown = "postgresql://app@localhost/shop?schema=app"
    with postgres() as server, server.session() as sql:
        sql.execute("CREATE ROLE reader; CREATE ROLE writer")
        with reading(tmp_path, {shown: server.url("app")}) as reader:
            for block in blocks_of("docs/postgres.md"):
                if block.language == "sql":
                    sql.execute(block.text.encode())
                reader.do(block)


def test_no_example_of_the_manual_escapes_the_tests() -> None:
    escaping = []
    for page in manual():
        for block in blocks_of(page):
            typed = re.findall(r".+" if block.language == "sh" else r"(?m)^\$ (.*)", block.text)
            is_excused = typed and all(line.startswith(NOT_RUN) for line in typed)
            if not block.language or (block.no_run and not is_excused):
                escaping.append(f"{page}: {block.text}")
        prose = re.sub(r"(?ms)^```.*?^```$", "", (ROOT / page).read_text())
        if page not in (
            "docs/buckets.md",
            "docs/cluster-clients.md",
            "docs/kubernetes.md",
            "docs/runbooks.md",
            "docs/runbooks-recovery.md",
        ):  # other tests read their indented steps
            escaping += [f"{page}: {line}" for line in re.findall(r"\n\n {4}(.*)", prose)]
    assert escaping == []

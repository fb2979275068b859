"""A client that openapi-python-client generates from /openapi.json works with its defaults."""

from __future__ import annotations

import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.server.serving import serving
from tests.server.test_http import Web

pytestmark = pytest.mark.slow

GENERATE = "generate --path api.json --config own.yml --meta none --output-path made"
PROGRAM = """
import sys
from made import Client
from made.api.default import batch, checkpoint, command, compact, delete, get, put, scan
from made.models import Batch, Put

with Client(sys.argv[1], httpx_args={"trust_env": False}) as client:
    print(put.sync("a/b", client=client, body=Put("MQ==")).ok)
    print(put.sync("a/b", client=client, body=Put("Mg=="), if_none_match="*").error.code)
    print(get.sync("a/b", client=client)["value"])
    print(batch.sync(client=client, body=Batch([{"op": "put", "key": "n", "value": "MQ=="}])).ok)
    print(command.sync(client=client, body={"command": ["INCR", "n"]}).reply)
    print(delete.sync("a/b", client=client).ok)
    print(*[item["key"] for item in scan.sync(client=client).items])
    print(checkpoint.sync(client=client).ok, compact.sync(client=client).ok)
"""


@pytest.mark.skipif(not find_spec("openapi_python_client"), reason="needs openapi-python-client")
def test_a_generated_client_reads_and_writes(tmp_path: Path) -> None:
    def python(*words: str) -> list[str]:
        return subprocess.check_output([sys.executable, *words], cwd=tmp_path, text=True).split()

    with serving(tmp_path, http_port=0) as running, Web(running) as web:
        (tmp_path / "api.json").write_bytes(web.ask("GET", "/openapi.json").raw)
        (tmp_path / "own.yml").write_text("post_hooks: []")  # it would run a formatter
        python("-m", "openapi_python_client", *GENERATE.split(), "--fail-on-warning")
        said = python("-c", PROGRAM, f"http://{running.server.addresses['http']}")
    assert said == ["True", "check_failed", "MQ==", "True", "2", "True", "n", "True", "True"]

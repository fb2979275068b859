"""What a newcomer types first, with the flags of Go programs, and only the README's extras."""

import os
import re
import shlex
import shutil
import socket

import pytest

from marram.cli.serve import serve
from tests.cli.running import process
from tests.machine import linux_only
from tests.ports import free_ports
from tests.repo.reader import reading

pytestmark = pytest.mark.essential

OTHER_EXTRAS = "grpc lupa redis psycopg isal obstore cronsim matplotlib numpy pydantic msgspec"

# The servers get a loopback address of their own, on which the default ports are free.
HOST = "127.0.80.80"
CURL = """\
$ marram serve -dir ./data -create -addr :8080 &
marram ready dir=.../data engine=memory resp=... http=localhost:8080 ...
$ curl http://localhost:8080/v1/health
{"ok": true}
$ curl -X PUT http://localhost:8080/v1/kv/hello -H 'Content-Type: application/json' \
-d '{"value":"d29ybGQ=","encoding":"base64"}'
{"ok": true}
$ curl http://localhost:8080/v1/kv/hello
{"key": "hello", "value": "d29ybGQ=", "encoding": "base64"}
$ curl -X POST http://localhost:8080/v1/checkpoint
{"ok": true}
$ cp -r data backup
$ curl -X DELETE http://localhost:8080/v1/kv/hello
{"ok": true}
$ curl -X PUT http://localhost:8080/v1/kv/later -H 'Content-Type: application/json' \
-d '{"value":"yes","encoding":"utf-8"}'
{"ok": true}
"""
FOLLOWER = """\
$ marram serve {} localhost:8080 -addr :{port} 2> log &
marram ready ... resp=...:... http=localhost:{port} frame=...:... replica-of=...
$ grep -c 'using a free port' log
2
$ until curl -f http://localhost:{port}/v1/kv/later > /dev/null; do sleep 0.1; done
$ curl -o /dev/null -w '%{{http_code}}\\n' http://localhost:{port}/v1/kv/hello
404
$ curl -o /dev/null -w '%{{http_code}}\\n' -X DELETE http://localhost:{port}/v1/kv/later
421
"""
TYPED = """\
PUT user:1 {"name":"Alice","age":30}
GET user:1
PUT user:2 {"name": "Bob", "age": 25}
DELETE user:1
GET user:1
QUIT
"""
PROMPT = """\
$ marram shell -data ./my-data < typed
OK
{"name":"Alice","age":30}
OK
OK
Error: key not found
Shutting down...
$ printf 'GET user:2\\nSTATS\\n' | marram shell -data=my-data
{"name": "Bob", "age": 25}
Statistics:
  num_keys: 1
...
"""


@pytest.fixture
def reader(tmp_path, monkeypatch):
    (absent := tmp_path / "absent").mkdir()
    for name in OTHER_EXTRAS.split():
        (absent / f"{name}.py").write_text(f"raise ModuleNotFoundError(name={name!r})")
    monkeypatch.setenv("PYTHONPATH", str(absent), prepend=os.pathsep)
    with reading(tmp_path, {":8080": ":8000", "localhost": HOST}) as found:
        found.enter("$ export MARRAM_GRPC_PORT=off")
        yield found


@pytest.mark.skipif(not shutil.which("curl"), reason="curl is not installed")
@linux_only("it uses another loopback address")
def test_a_server_answers_curl_and_is_followed(reader):
    reader.enter(f"$ unset MARRAM_{{RESP,HTTP,FRAME}}_PORT; export MARRAM_HOST={HOST}")
    reader.enter(CURL)
    reader.enter(FOLLOWER.format("-dir backup -backup-of", port=7390))
    reader.enter(FOLLOWER.format("-data=replica -replica-of", port=7400))


@linux_only("it uses another loopback address")
@pytest.mark.parametrize(
    "flags", ["--http-port PORT", "-addr :PORT --resp-port 7379", "-addr :PORT --cluster new"]
)
def test_only_a_default_port_gives_way_and_only_with_addr_outside_a_cluster(flags, tmp_path):
    (port,) = free_ports(1)
    host = f"127.0.{port // 256}.{port % 256}"
    arguments = flags.replace("PORT", str(port)).split()
    with socket.create_server((host, 7379)):
        done = process("serve", "--dir", tmp_path, "--host", host, "--grpc-port=off", *arguments)
    assert done.code == 1
    assert b"--resp-port sets another port" in done.err


def test_the_prompt_keeps_json_as_it_was_typed(reader, tmp_path):
    (tmp_path / "typed").write_text(TYPED)
    reader.enter(PROMPT)


@pytest.mark.parametrize(
    ("flags", "advice"),
    [("-addr 0.0.0.0:8080", "also give --host 0.0.0.0"), ("-host 127.0.0.1", "dashes: --host")],
)
def test_a_flag_that_is_refused_names_the_one_that_works(flags, advice, capsys):
    assert serve(flags.split()) == 2
    assert advice in capsys.readouterr().err


@pytest.mark.parametrize(
    ("typed", "prints"),
    [
        ("-data DIR", b"v\n"),
        ("get k -dir DIR", b"v"),
        ("-dir=DIR get k", b"v"),
        ("scan -limit 1 -data DIR", b"k\tv\n"),
    ],
)
def test_a_misplaced_flag_gets_the_command_that_works(typed, prints, tmp_path):
    assert process("put", "k", "v", "--dir", tmp_path).code == 0
    refused = process(*typed.replace("DIR", str(tmp_path)).split())
    assert refused.code == 2
    advised = re.findall("`marram (.*?)`", refused.error)[-1]
    assert process(*shlex.split(advised), stdin=b"GET k\n").out == prints


@pytest.mark.parametrize(("typed", "advised"), [("-version", "version"), ("-help", "--help")])
def test_a_flag_that_asks_about_the_program_is_not_taken_for_the_servers(typed, advised):
    assert f"Try `marram {advised}`" in process(typed).error


@pytest.mark.parametrize(
    "typed", ["--password secret", "-password=secret", "get k -connect marram://:secret@host"]
)
def test_an_advised_command_shows_no_password(typed):
    error = process(*typed.split()).error
    assert "`marram " in error
    assert "secret" not in error

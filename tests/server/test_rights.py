"""The rights that each of marram's own commands, HTTP routes and gRPC methods needs.

A new one fails these tests until it has a line in COMMANDS, REQUESTS or CALLS below. That line is
the decision on who may use it.
"""

from __future__ import annotations

import base64
import http.client
import json
import re
from contextlib import closing

import pytest

import marram
from marram.commands.spec import Support
from marram.server.control.table import TABLE
from marram.server.listeners.http.app import ROUTES
from marram.server.node.access.categories import categories
from tests.polling import DEADLINE_S
from tests.server.serving import serving

ADMIN = "admin dangerous"  # it changes the server or the cluster, or works on its files
ANYONE = ""  # it changes only its own connection, and reveals no data

# Each command that Redis lacks, with its categories other than @fast and @slow. Its flags
# "readonly", "write", "admin" and "blocking" give them.
COMMANDS = {
    "acks": ANYONE,
    "backup": ADMIN,
    "cas": "write",
    "changes": "read blocking",
    "checkpoint": ADMIN,
    "cluster|feed": "read",
    "cluster|give": ADMIN,
    "cluster|handover": ADMIN,
    "cluster|hear": ADMIN,
    "cluster|define": ADMIN,
    "cluster|remove": ADMIN,
    "cluster|replace": ADMIN,
    "cluster|share": ANYONE,  # like CLUSTER SLOTS
    "cluster|status": ANYONE,  # like CLUSTER NODES
    "cluster|take": ADMIN,
    "commitat": "write",
    "commitif": "write",
    "compact": ADMIN,
    "compact|pause": ADMIN,
    "compact|range": ADMIN,
    "compact|resume": ADMIN,
    "compact|status": ADMIN,
    "forwarded": ANYONE,  # the command that it runs is checked by itself
    "getahead": "read",
    "incrat": "write",
    "position": ANYONE,
    "scanrange": "read",
    "snapshot": ANYONE,  # only its subcommands run
    "snapshot|changed": "read",
    "snapshot|close": "read",
    "snapshot|count": "read",
    "snapshot|get": "read",
    "snapshot|keys": "read",
    "snapshot|lock": "write dangerous",
    "snapshot|open": "read",
    "snapshot|scan": "read",
    "sretain": "write set",
    "step": "write blocking",
    "verify": ADMIN,
    "waitpos": "blocking",
}

PUBLIC = "public"  # it needs no login
LOGIN = "login"  # every user may ask; a command that it runs is checked by itself

# Each HTTP route by its name: PUBLIC, LOGIN, or the category that it needs and a valid request.
REQUESTS = {
    "health": PUBLIC,
    "livez": PUBLIC,
    "readyz": PUBLIC,
    "page": PUBLIC,
    "page_file": PUBLIC,
    "openapi": LOGIN,
    "command": LOGIN,
    "shard_command": LOGIN,
    "shard_queues": LOGIN,
    "shards": LOGIN,  # it has the addresses that a redirection shows too
    "get": ("read", "/v1/kv/k", None),
    "put": ("write", "/v1/kv/k", '{"value": ""}'),
    "delete": ("write", "/v1/kv/k", None),
    "scan": ("read", "/v1/kv", None),
    "batch": ("write", "/v1/batch", '{"ops": [{"op": "delete", "key": "k"}]}'),
    "watch": ("read", "/v1/watch", None),
    "stats": ("dangerous", "/v1/stats", None),
    "node_stats": ("dangerous", f"/v1/nodes/{40 * '0'}/stats", None),
    "recent": ("dangerous", "/v1/recent", None),
    "metrics": ("dangerous", "/metrics", None),
    "checkpoint": ("admin", "/v1/checkpoint", "{}"),
    "compact": ("admin", "/v1/compact", "{}"),
    "queues": ("read", "/v1/queues", None),
    "queue_metrics": ("read", "/metrics/queues", None),
}

# Each gRPC method: the category that it needs, and the fields of a valid request.
CALLS = {
    "Get": ("read", {"key": b"k"}),
    "Put": ("write", {"key": b"k"}),
    "Delete": ("write", {"key": b"k"}),
    "Scan": ("read", {}),
    "Batch": ("write", {"changes": [{"delete": {"key": b"k"}}]}),
    "Watch": ("read", {}),
}


def login_without(running, category):
    """The header of a user that may do everything but this category."""
    with running.connect() as client:
        rules = f"ACL SETUSER {category} on >pw ~* &* +@all -@{category}"
        assert client.ask(*rules.encode().split()).text == "OK"
    return "Basic " + base64.b64encode(f"{category}:pw".encode()).decode()


def test_every_command_of_marrams_own_has_the_categories_that_were_decided():
    commands = [command for each in TABLE.values() for command in (each, *each.subcommands)]
    own = [
        command
        for command in commands
        if command.support is Support.OWN or command.group == "marram"
    ]
    found = {
        command.name: set(categories(command)) - {"fast", "slow"}
        for command in own
        if not command.name.endswith("|help")
    }
    assert found == {name: set(words.split()) for name, words in COMMANDS.items()}


def test_every_http_route_refuses_a_user_without_its_category(tmp_path):
    assert {route.name for route in ROUTES} == set(REQUESTS)
    with serving(tmp_path, http_port=0) as running:
        for route in ROUTES:
            decided = REQUESTS[route.name]
            assert route.is_public == (decided == PUBLIC), route.name
            if decided not in (PUBLIC, LOGIN):
                category, path, body = decided
                login = login_without(running, category)
                headers = {"Authorization": login, "Content-Type": "application/json"}
                connection = http.client.HTTPConnection(*running.address("http"))
                connection.request(route.method, path, body, headers)
                status = connection.getresponse().status
                connection.close()
                assert status == 403, route.name


def test_every_grpc_method_refuses_a_user_without_its_category(tmp_path):
    grpc = pytest.importorskip("grpc")
    from marram.grpc import KVStub, marram_pb2

    methods = marram_pb2.DESCRIPTOR.services_by_name["KV"].methods
    assert {method.name for method in methods} == set(CALLS)
    with (
        serving(tmp_path, grpc_port=0) as running,
        grpc.insecure_channel("{}:{}".format(*running.address("grpc"))) as channel,
    ):
        for method in methods:
            category, fields = CALLS[method.name]
            request = getattr(marram_pb2, method.input_type.name)(**fields)
            metadata = [("authorization", login_without(running, category))]
            with pytest.raises(grpc.RpcError) as refused:
                next(getattr(KVStub(channel), method.name)(request, metadata=metadata))
            assert refused.value.code() == grpc.StatusCode.PERMISSION_DENIED, method.name


HIDDEN = b"HIDDEN"
OF_OTHERS = {
    "/v1/kv/k": ["/v1/kv/theirs"],
    "/v1/kv": ["/v1/kv", "/v1/kv?prefix=their", "/v1/kv?prefix=mine:", "/v1/kv?start=mine:"],
    "/v1/watch": ["/v1/watch?after=0-0", "/v1/watch?after=0-0&prefix=their"],
}
"""The requests that take the place of one in REQUESTS, and aim at other users' keys."""


@pytest.fixture
def confined(tmp_path):
    """A server, and the login of a user that has only `mine:*`. No other key may change."""
    with serving(tmp_path, http_port=0, grpc_port=0) as running, running.connect() as admin:
        admin.ask(b"ACL", b"SETUSER", b"ann", b"on", b">pw", b"~mine:*", b"+@all", b"-@admin")
        admin.ask(b"MSET", b"k", HIDDEN, b"theirs", HIDDEN, HIDDEN, b"", b"mine:1", b"")
        with marram.connect("marram://{}:{}".format(*running.address())) as db:
            db.queue(HIDDEN.decode()).put(HIDDEN)
        before = admin.ask(b"SCANRANGE", b"", b"")
        yield running, "Basic " + base64.b64encode(b"ann:pw").decode()
        assert admin.ask(b"SCANRANGE", b"", b"") == before


def test_no_http_route_shows_or_changes_the_keys_of_others(confined):
    running, login = confined
    commands = [["KEYS", "*"], ["SCAN", 0], ["GET", "k"], ["DEL", "k"], ["FLUSHALL"]]
    answered = set()
    for route in ROUTES:
        decided = REQUESTS[route.name]
        if decided in (PUBLIC, LOGIN):
            body = json.dumps({"commands": commands}) if route.writes else None
            decided = "", re.sub(r"{.*?}", "0", route.path), body
        _, usual, body = decided
        for path in (usual, *OF_OTHERS.get(usual, ())):
            headers = {"Authorization": login, "Content-Type": "application/json"}
            with closing(running.connect_http(DEADLINE_S)) as connection:
                connection.request(route.method, path, body, headers)
                response = connection.getresponse()
                text = response.read()
            assert response.status in (200, 403, 404), (path, text)
            assert HIDDEN not in text, path
            assert base64.b64encode(HIDDEN) not in text, path
            answered |= {route.name} if response.status == 200 else set()
    assert answered >= {"command", "scan", "stats", "metrics"}


def test_no_grpc_method_shows_or_changes_the_keys_of_others(confined):
    grpc = pytest.importorskip("grpc")
    from marram.grpc import KVStub, marram_pb2

    running, login = confined
    with grpc.insecure_channel("{}:{}".format(*running.address("grpc"))) as channel:
        for method in marram_pb2.DESCRIPTOR.services_by_name["KV"].methods:
            request = getattr(marram_pb2, method.input_type.name)(**CALLS[method.name][1])
            with pytest.raises(grpc.RpcError) as refused:
                call = getattr(KVStub(channel), method.name)
                next(call(request, metadata=[("authorization", login)]))
            assert refused.value.code() == grpc.StatusCode.PERMISSION_DENIED, method.name
            assert HIDDEN.decode() not in refused.value.details()

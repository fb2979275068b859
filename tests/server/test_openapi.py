"""The OpenAPI document says what the routes do."""

from __future__ import annotations

import http.client
import json
import re
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from starlette.responses import Response

from marram.server.listeners.ack_headers import ACK_LEVEL, ACKS, CONSISTENCY, MIN_POSITION, WAIT_MS
from marram.server.listeners.http import app
from marram.server.listeners.http.api import Api, Request
from marram.server.listeners.http.app import ROUTES
from marram.server.listeners.http.openapi import document
from marram.server.listeners.http.query import read_query
from marram.server.listeners.http.replies import JsonResponse
from marram.server.listeners.http.route import NamedSchema, Routes, closed_object, query_parameter
from tests.server.serving import Running, serving

DOCUMENT = document(ROUTES)


def get(running: Running, target: str) -> Any:
    with closing(http.client.HTTPConnection(*running.address("http"), timeout=20)) as web:
        web.request("GET", target)
        return json.load(web.getresponse())


def test_every_route_is_described_and_nothing_else() -> None:
    described = {
        (method.upper(), path) for path, methods in DOCUMENT["paths"].items() for method in methods
    }
    assert described == {(route.method, route.path.replace(":path", "")) for route in ROUTES}


def test_references_lead_somewhere_and_all_schemas_are_used() -> None:
    names = set(re.findall(r"'#/components/schemas/(\w+)'", repr(DOCUMENT)))
    assert names == set(DOCUMENT["components"]["schemas"])


def test_operations_are_complete() -> None:
    seen = set()
    for path, methods in DOCUMENT["paths"].items():
        for operation in methods.values():
            seen.add(operation["operationId"])
            parameters: list[dict[str, Any]] = operation.get("parameters", [])
            in_path = {p["name"] for p in parameters if p["in"] == "path"}
            assert in_path == set(re.findall(r"{(\w+)}", path))
            assert all(p["required"] for p in parameters if p["in"] == "path")
            for status, response in operation["responses"].items():
                assert status == "default" or re.fullmatch(r"[2-5]\d\d", status)
                assert response["description"]
    assert len(seen) == len(ROUTES)


def test_one_declaration_is_served_checked_and_described(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    routes = Routes()
    echo = NamedSchema("Echo", closed_object({"text": {"type": "string"}}))

    @routes.add(
        "GET",
        "/v1/echo",
        name="echo",
        summary="Echoes.",
        parameters=[query_parameter("text", "What to echo.")],
        responses={200: ("The text.", echo)},
    )
    async def get_echo(api: Api, request: Request) -> Response:
        return JsonResponse({"text": read_query(request)["text"].decode()})

    monkeypatch.setattr(app, "ROUTES", (*ROUTES, *routes))
    with serving(tmp_path, http_port=0) as running:
        assert get(running, "/v1/echo?text=a") == {"text": "a"}
        refusal = get(running, "/v1/echo?other=a")["error"]["message"]
        served = get(running, "/openapi.json")
    assert refusal == "unknown parameter 'other' (known: text)"
    assert served["paths"]["/v1/echo"]["get"]["parameters"][0]["name"] == "text"
    assert served["components"]["schemas"]["Echo"] == echo.schema


def test_the_parameters_of_a_scan_are_those_that_are_read(tmp_path: Path) -> None:
    scan = DOCUMENT["paths"]["/v1/kv"]["get"]
    in_query = [p["name"] for p in scan["parameters"] if p["in"] == "query"]
    with serving(tmp_path, http_port=0) as running:
        refusal = get(running, "/v1/kv?other=a")["error"]["message"]
    assert refusal == f"unknown parameter 'other' (known: {', '.join(in_query)})"


def test_reads_and_writes_name_the_headers_about_replicas() -> None:
    def headers(method: str) -> list[str]:
        operation = DOCUMENT["paths"]["/v1/kv/{key}"][method]
        return [p["name"] for p in operation["parameters"] if p["name"].startswith("X-")]

    assert headers("get") == [MIN_POSITION, WAIT_MS, CONSISTENCY]
    assert headers("put") == headers("delete") == [MIN_POSITION, WAIT_MS, ACKS, ACK_LEVEL]


def test_it_is_openapi_3_1() -> None:
    assert DOCUMENT["openapi"] == "3.1.0"
    assert {"title", "version"} <= set(DOCUMENT["info"])

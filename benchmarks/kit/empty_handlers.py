"""Servers of HTTP and gRPC that do no work: what the libraries below marram's listeners cost.

python empty_handlers.py PROTOCOL PORT VALUE

Each reads a request, and answers with VALUE, whatever was asked. Threading: one event loop.
"""

from __future__ import annotations

import sys
from base64 import b64encode

import grpc
import uvicorn
import uvloop
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

_HOST = "127.0.0.1"


async def _serve_http(port: int, value: bytes) -> None:
    body = b'{"value": "%b"}' % b64encode(value)

    async def answer(request: Request) -> Response:
        if request.method == "PUT":
            await request.body()
        return Response(body)

    app = Starlette(routes=[Route("/v1/kv/{key}", answer, methods=["GET", "PUT"])])
    config = uvicorn.Config(
        app, _HOST, port, ws="none", access_log=False, proxy_headers=False, server_header=False
    )
    await uvicorn.Server(config).serve()


async def _serve_grpc(port: int, value: bytes) -> None:
    async def answer(request: bytes, context: object) -> bytes:
        return value

    methods = dict.fromkeys(("Get", "Put"), grpc.unary_unary_rpc_method_handler(answer))
    service = grpc.method_handlers_generic_handler("marram.v1.KV", methods)
    server = grpc.aio.server(handlers=[service])
    server.add_insecure_port(f"{_HOST}:{port}")
    await server.start()
    await server.wait_for_termination()


if __name__ == "__main__":
    serve = {"http": _serve_http, "grpc": _serve_grpc}[sys.argv[1]]
    uvloop.run(serve(int(sys.argv[2]), sys.argv[3].encode()))

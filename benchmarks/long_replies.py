"""How long other clients wait while a server sends one long value.

    python -m benchmarks.long_replies [--mib 45] [--engine lsm] [--dir DIR]

Measured as in large_values.py, by each protocol, without and with TLS.
"""

from __future__ import annotations

import argparse
import http.client
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from ssl import create_default_context

import grpc
import trustme

from benchmarks.catch_up import HOST, Server, serving
from benchmarks.large_values import Client, measured
from marram.grpc import marram_pb2, marram_pb2_grpc

Read = Callable[[], object]


def fetch(server: Server, size_bytes: int, path: str, body: bytes | None = None) -> None:
    """Read the first `size_bytes` of a response, which has to be that long."""
    port, headers = server.ports["http"], {"Content-Type": "application/json"}
    connection = http.client.HTTPConnection(HOST, port)
    if server.ca:
        context = create_default_context(cadata=server.ca)
        connection = http.client.HTTPSConnection(HOST, port, context=context)
    with closing(connection):
        connection.request("POST" if body else "GET", f"/v1/{path}", body, headers)
        response = connection.getresponse()
        for _ in range(size_bytes >> 20):
            if not response.read(1 << 20):
                raise SystemExit(f"{path} ended early, with status {response.status}")


def get_by_grpc(server: Server) -> None:
    address, options = f"{HOST}:{server.ports['grpc']}", [("grpc.max_receive_message_length", -1)]
    with grpc.insecure_channel(address, options) as channel:
        marram_pb2_grpc.KVStub(channel).Get(marram_pb2.GetRequest(key=b"long"))


def reads(server: Server, client: Client, size_bytes: int) -> Iterator[tuple[str, Read]]:
    get = partial(fetch, server, size_bytes)
    yield "GET", partial(client, "GET", "long")
    yield "GET behind a write", partial(client.many, [("SET", "other", 1), ("GET", "long")])
    yield "HTTP, base64", partial(get, "kv/long")
    yield "HTTP, utf-8", partial(get, "kv/long?encoding=utf-8")
    yield "HTTP, a page", partial(get, "kv?prefix=long")
    yield "HTTP, a command", partial(get, "command", b'{"command":["GET","long"]}')
    yield "HTTP, a watch's copy", partial(get, "watch?prefix=long&snapshot=true")
    yield "HTTP, a watch from the log", partial(get, "watch?prefix=long&after=0-0")
    if not server.ca:
        yield "gRPC", partial(get_by_grpc, server)


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--mib", type=int, default=45)
    parser.add_argument("--dir", default=".")
    parser.add_argument("--engine", default="memory", choices=("memory", "lsm"))
    parser.set_defaults(durability="sync")
    args = parser.parse_args()
    print("| TLS | read | wall, ms | cpu, ms | took, ms |\n" + "|---" * 5 + "|")
    for has_tls in (False, True):
        with ExitStack() as stack:
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=args.dir)))
            options, ca = ["--http-port", "0", "--grpc-port", "0"], ""
            if has_tls:
                authority, pem = trustme.CA(), str(directory / "server.pem")
                authority.issue_cert(HOST).private_key_and_cert_chain_pem.write_to_path(pem)
                options += ["--tls-cert", pem, "--tls-key", pem]
                ca = authority.cert_pem.bytes().decode()
            server = stack.enter_context(serving(directory / "data", args, *options))
            server = server._replace(ca=ca)
            client = stack.enter_context(closing(Client(server)))
            client("SET", "long", b"A" * (args.mib << 20))
            for name, read in reads(server, client, args.mib << 20):
                wall, cpu, took = measured(server, read)
                figures = f"{wall:.1f} | {cpu:.1f} | {took:,.0f}"
                print(f"| {'yes' if has_tls else 'no'} | {name} | {figures} |", flush=True)


if __name__ == "__main__":
    main()

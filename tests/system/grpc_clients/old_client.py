"""python old_client.py ADDRESS: cancels calls early beside a watch, and prints what it saw as JSON.

It sends plain bytes, because the generated code of marram.proto refuses an older grpcio.
"""

import json
import sys
from contextlib import suppress

import grpc

KEY = b"\x0a\x01k"
PUT = KEY + b"\x12\x80\x80\x80\x01" + bytes(2 << 20)

with grpc.insecure_channel(sys.argv[1], [("grpc.enable_http_proxy", 0)]) as channel:
    get, put = (channel.unary_unary(f"/marram.v1.KV/{name}") for name in ("Get", "Put"))
    for each in [put.future(PUT, 60) for _ in range(40)]:
        each.result()
    whole = sum(len(each.result()) > 2 << 20 for each in [get.future(KEY, 60) for _ in range(40)])
    watch = channel.unary_stream("/marram.v1.KV/Watch")(b"")
    watch.initial_metadata()
    for n in range(3000):
        with suppress(grpc.RpcError):
            get(b"\x0a\x01x", n % 100 / 200_000)
        get.future(b"\x0a\x01x").cancel()
        if watch.done():
            break
    was_dropped = watch.done()
    print(json.dumps({"version": grpc.__version__, "whole": whole, "was_dropped": was_dropped}))

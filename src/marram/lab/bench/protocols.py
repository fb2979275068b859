"""Picks the Wire that implements a server's protocol.

Threading: no state.
"""

from __future__ import annotations

from marram.lab.bench.target import Endpoint
from marram.lab.bench.wire import Wire
from marram.lab.bench.wire_frames import FrameWire
from marram.lab.bench.wire_http import HttpWire
from marram.lab.bench.wire_resp import RespWire


def make_wire(endpoint: Endpoint) -> Wire:
    """Return the Wire for the server's protocol."""
    if endpoint.protocol == "http":
        return HttpWire(endpoint.target)
    if endpoint.protocol == "frame":
        return FrameWire(endpoint.target)
    if endpoint.protocol == "grpc":
        from marram.lab.bench.wire_grpc import GrpcWire  # grpcio is optional

        return GrpcWire()
    return RespWire(endpoint.target)

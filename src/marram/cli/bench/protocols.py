"""Picks the Wire that implements a server's protocol.

Threading: no state.
"""

from __future__ import annotations

from marram.cli.bench.target import Place
from marram.cli.bench.wire import Wire
from marram.cli.bench.wire_frames import FrameWire
from marram.cli.bench.wire_http import HttpWire
from marram.cli.bench.wire_resp import RespWire


def make_wire(place: Place) -> Wire:
    """Return the Wire for the server's protocol."""
    if place.protocol == "http":
        return HttpWire(place.target)
    if place.protocol == "frame":
        return FrameWire(place.target)
    if place.protocol == "grpc":
        from marram.cli.bench.wire_grpc import GrpcWire  # grpcio is optional

        return GrpcWire(place.target)
    return RespWire(place.target)

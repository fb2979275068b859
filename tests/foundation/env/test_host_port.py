"""Servers and clients write and read HOST:PORT alike."""

from __future__ import annotations

import pytest

from marram.errors import InvalidArgument
from marram.foundation.env.host_port import checked_address, join_address, split_address


@pytest.mark.parametrize(
    "host", ["Db-1.example", "10.0.0.1", "::1", "fe80::1%eth0", "::ffff:1.2.3.4"]
)
@pytest.mark.parametrize("port", [1, 65535])
def test_an_address_gives_back_its_host_and_port(host, port):
    address = join_address(host, port)
    assert split_address(address) == checked_address(address) == (host, port)
    assert checked_address(address.removesuffix(f":{port}"), 7) == (host, 7)


@pytest.mark.parametrize(
    "text", ["", "h", ":1", "h:", "h:0", "h:65536", "h:١", "::1:7", "a b:1", "\0:1", ":secret@h:1"]
)
def test_a_malformed_address_is_refused_without_its_password(text):
    with pytest.raises(InvalidArgument, match="is not HOST:PORT") as refused:
        checked_address(text)
    assert "secret" not in str(refused.value)

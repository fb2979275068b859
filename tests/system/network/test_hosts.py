"""The faults of the test hosts are real. Otherwise every scenario would pass."""

import socket
import struct
import time
from contextlib import ExitStack

import pytest

from tests.lab.prove.planted import planted
from tests.system.network.planted import BUGS


@pytest.fixture
def connect(net):
    """Return both ends of a new connection from the client to a host."""

    def connect(host, source=None):
        if host not in listeners:
            with host.entered():
                listeners[host] = stack.enter_context(socket.create_server((host.address, 0)))
        listener = listeners[host]
        near = stack.enter_context(socket.create_connection(listener.getsockname(), 10, source))
        return near, stack.enter_context(listener.accept()[0])

    listeners = {}
    with ExitStack() as stack:
        yield connect


def arrives(sender, receiver, seconds=1):
    sender.sendall(b"x")
    receiver.settimeout(seconds)
    try:
        return bool(receiver.recv(100))
    except TimeoutError:
        return False


def test_no_host_has_a_route_out(net):
    for host in (net.client, net.boot()):
        assert [line.split()[0] for line in host.run("ip", "route").splitlines()] == ["10.0.0.0/24"]


def test_packets_are_dropped_in_one_direction_until_the_network_heals(net, connect):
    near, far = connect(host := net.boot())
    net.drop([net.client], [host])
    assert arrives(far, near) and not arrives(near, far)
    net.heal()
    assert arrives(near, far, 20)


def test_a_host_without_power_is_silent_and_returns_without_its_connections(net, connect):
    near, far = connect(host := net.boot())
    net.power_off(host)
    assert not arrives(near, far)
    net.power_on(host)
    with pytest.raises(ConnectionResetError):
        near.recv(1)


def test_a_firewall_forgets_open_connections_and_lets_new_ones_pass(net, connect):
    old = connect(host := net.boot())
    net.forget([host])
    assert not arrives(*old) and arrives(*connect(host))


def test_a_new_connection_passes_although_it_has_a_forgotten_ones_ports(net, connect):
    old = connect(host := net.boot())
    source = old[0].getsockname()
    net.forget([host])
    assert not arrives(*old)
    # A reset frees the ports at once.
    for end in old:
        end.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        end.close()
    near, far = connect(host, source)
    assert arrives(near, far) and arrives(far, near)


def test_a_firewall_forgets_idle_connections(net, connect):
    net.forget_when_idle(host := net.boot(), 2)
    old = connect(host)
    time.sleep(3)
    assert not arrives(*old) and arrives(*connect(host))


def test_a_link_is_delayed_and_limited(net, connect):
    net.delay(host := net.boot(), 100)
    near, far = connect(host)
    began = time.monotonic()
    assert arrives(near, far) and arrives(far, near)
    assert time.monotonic() - began > 0.19
    net.limit(host, 0.5)
    for _ in range(4):
        near.sendall(bytes(60_000))
        far.settimeout(None)
        far.recv(60_000, socket.MSG_WAITALL)
    assert time.monotonic() - began > 2.8
    net.cut([host])
    assert not arrives(near, far)


def test_a_name_follows_its_host_while_the_name_service_runs(net):
    net.power_off(host := net.boot())
    net.power_on(host, new_address=True)
    assert socket.gethostbyname("host1") == "10.0.0.2"
    net.stop_names()
    with pytest.raises(socket.gaierror):
        socket.gethostbyname("host1")


def test_each_planted_mistake_still_fits_the_source():
    for bug in BUGS.values():
        assert compile(planted(bug), bug.file, "exec")

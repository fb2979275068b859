"""The fixture `net`: a network of test hosts, whose logs a failed test shows."""

import pytest

from tests.system.network.hosts import Network, lacking


@pytest.fixture
def net(tmp_path):
    if why := lacking():
        pytest.skip(why)
    with Network(tmp_path) as network:
        yield network
    logs = {path.name: path.read_text(errors="replace") for path in sorted(tmp_path.glob("*.log"))}
    for name, text in logs.items():
        print(f"== {name}\n{text[-6000:]}")
    assert not [name for name, text in logs.items() if "Traceback" in text]

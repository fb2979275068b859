"""A primary has lost its disk: the operator follows the advice of `marram doctor`."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from marram.foundation.protocol.replies import OK
from tests.cli.running import Cli
from tests.cli.test_switchover import Installation, ask, at
from tests.polling import until


@pytest.mark.parametrize("side", ["replica", "primary"])
def test_doctor_names_two_ways_out_and_each_works(
    monkeypatch: Any, capfdbinary: Any, tmp_path: Path, side: str
) -> None:
    cli = Cli(monkeypatch, capfdbinary)
    with ExitStack() as stack:
        site = Installation(cli, tmp_path, stack)
        old, replica = site.pair()
        old.stop()
        primary = site.serve(resp_port=old.address()[1], frame_port=old.address("frame")[1])
        # Don't poll as a client: the primary closes its connections when it stops serving.
        until(lambda: primary.call(lambda it: it.node.replication.witnesses.stop))
        assert "serves nothing" in ask(primary, "GET k").text
        done = cli("doctor", "--connect", at(primary))
        advice = " ".join(done.text.split())
        assert done.code == 1
        assert "`marram promote` the replica" in advice and "`marram promote` here" in advice

        chosen = replica if side == "replica" else primary
        assert site.promote(chosen).code == 0
        assert ask(chosen, "SET next v") == OK
        if side == "replica":
            cli.ok("follow", "--connect", at(primary), replica.server.addresses["frame"])
            until(lambda: ask(primary, "MGET k next") == [b"v", b"v"])
        else:
            assert ask(primary, "MGET k next") == [None, b"v"]
            assert ask(replica, "GET k") == b"v", "it keeps the old store until it is emptied"

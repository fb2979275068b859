"""Upkeep adds nothing to the log of a stopped node or replica (rule only-leader-sweeps).

A longer log could win an election or a promotion, and replace acknowledged writes.
"""

from __future__ import annotations

from random import Random

import pytest

import marram
from marram.foundation.env.layout import MEMBER, ROLE
from tests.cli.running import Cli
from tests.depth import SEED, deep

UPKEEP = (
    "backup copy-{step}",
    "backup --add series",
    "checkpoint",
    "compact",
    "convert --engine {other} --to converted-{step}",
    "dump",
    "get lasting",
    "scan",
    "stats",
    "verify",
)


@pytest.mark.parametrize("seed", range(1000 * SEED, 1000 * SEED + deep(30)))
def test_random_upkeep_leaves_the_position_as_it_is(seed, monkeypatch, capfdbinary, tmp_path):
    rng, cli = Random(seed), Cli(monkeypatch, capfdbinary)
    engine, other = rng.sample(("memory", "lsm"), 2)
    monkeypatch.chdir(tmp_path)
    with marram.open("data", engine=engine) as db:
        db.put(b"lasting", b"value")
        if rng.random() < 0.5:
            db.checkpoint()
        db.keyspace(rng.randrange(3)).put(b"brief", b"", ttl=0.001)
    sign = rng.choice((MEMBER, ROLE))
    (tmp_path / "data" / sign).touch()

    def position():
        with marram.open("data", read_only=True) as db:
            return db.position

    at_stop = position()
    for step, command in enumerate(rng.choices(UPKEEP, k=8)):
        done = cli(*command.format(step=step, other=other).split(), "--dir", "data")
        is_refused = sign == MEMBER and command in ("checkpoint", "compact")
        assert done.code == is_refused, (command, done)
        assert position() == at_stop, command

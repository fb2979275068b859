"""The fixtures of `make test-soak`, and its seeds."""

import os

from tests.depth import SEED, seeds_in
from tests.system.network.conftest import net

__all__ = ["net"]

SEEDS = sorted(set(seeds_in(os.environ.get("TEST_SEEDS", str(SEED)))))


def pytest_xdist_auto_num_workers():
    """Both systems of each seed get a process, so that all seeds together take one hour."""
    return 2 * len(SEEDS)

"""Runs histories by their seeds, such as 7 or 1-2000. A single one is told with its logs."""

import logging
import sys
from collections import Counter
from collections.abc import Callable

from tests.server.node.simulation.history import check_history
from tests.server.node.simulation.operations import check_operations


def main(seeds: str, check: Callable[[int], Counter[str]]) -> int:
    first, _, last = seeds.partition("-")
    logging.basicConfig(level=logging.CRITICAL if last else logging.INFO, format="%(message)s")
    if not last:
        print(dict(check(int(first))))
        return 0
    counts: Counter[str] = Counter()
    for seed in range(int(first), int(last) + 1):
        try:
            counts += check(seed)
            counts["passed"] += 1
        except AssertionError as error:
            counts["failed"] += 1
            print(f"{seed}: {error}", flush=True)
    print(dict(sorted(counts.items())))
    return min(counts["failed"], 1)


if __name__ == "__main__":
    sys.exit(main(sys.argv[-1], check_operations if "operations" in sys.argv else check_history))

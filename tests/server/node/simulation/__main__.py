"""Runs histories by their seeds, such as 7 or 1-2000. A single one is told with its logs."""

import logging
import sys
from collections import Counter

from tests.server.node.simulation.history import check_history


def main(seeds: str) -> int:
    first, _, last = seeds.partition("-")
    logging.basicConfig(level=logging.CRITICAL if last else logging.INFO, format="%(message)s")
    if not last:
        print(dict(check_history(int(first))))
        return 0
    counts: Counter[str] = Counter()
    for seed in range(int(first), int(last) + 1):
        try:
            counts += check_history(seed)
            counts["passed"] += 1
        except AssertionError as error:
            counts["failed"] += 1
            print(f"{seed}: {error}", flush=True)
    print(dict(sorted(counts.items())))
    return min(counts["failed"], 1)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))

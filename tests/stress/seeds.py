"""The seeds that CI runs: `make stress SEEDS=ci`."""

OF_FAULTS = (
    28,  # after an outage, a scan asked only a shard without slots
)
"""Those that have found a fault."""

_COVERING = (
    1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 23, 24, 25, 26,
    27, 29, 30, 31, 32, 35, 38, 49, 50, 54, 67, 69, 74, 90, 92, 93, 113, 135, 185, 191, 194, 237,
    244, 263, 283, 327, 331, 333, 352, 375,
)  # fmt: skip

OF_CI = tuple(sorted({*OF_FAULTS, *_COVERING}))
"""Together they draw every feature, which test_stress.py checks."""

"""What all other parts build on: bytes, the operating system, and compiled primitives.

options.py      Options: the settings of a store
thresholds.py   the sizes at which Redis changes a value's encoding, which some replies depend on
knobs.py        sizes at which another path begins, which tests can shrink
arguments.py    checks of the keys, values and durations that callers pass
coding/         batches, entries, collections and checksums, as bytes and back
protocol/       the codecs of RESP and of the framed protocol, without I/O
env/            the only access to files, clocks, randomness, threads and processes
native/         primitives written in Cython, each with a pure-Python fallback
interpreted.py  what a module imports in place of `cython` when it is not compiled
"""

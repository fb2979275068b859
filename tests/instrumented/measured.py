"""Starts measuring coverage. `make coverage` has its copy of marram import this first.

So it also reaches the processes that marram starts, which get an environment of their own.
"""

import os
from importlib.util import find_spec

_COPY = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
os.environ["COVERAGE_FILE"] = f"{_COPY}/data/coverage"
os.environ["COVERAGE_PROCESS_START"] = f"{_COPY}/pyproject.toml"
if find_spec("coverage"):  # not with `python -S`, which some tests use
    import coverage

    coverage.process_startup()

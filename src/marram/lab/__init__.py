"""Tools that measure and test marram from outside. Nothing else in marram needs them.

They use the machine's clocks, files and processes directly, and not through an `Env`.

    bench/   `marram bench`: the load generator
    prove/   `marram prove`: faults in real processes, and the checkers of what clients saw

Threading: see each folder.
"""

from __future__ import annotations

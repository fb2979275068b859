"""The steps of the campaign, in their order.

A step is a shell script that runs in a built clone. It may use these variables:

    $SEED     a seed that derives from the source's hash
    $SEEDS    a range of such seeds, and the step's seeds that have ever failed, such as 70-99,5
    $WORK     an empty folder

Not here: running them (running.py).
Threading: constants.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

LIMIT_MINUTES: Final = 75
"""A script that takes longer has failed. So a run can be interrupted at least that often."""

PACKAGES: Final = {
    "aarch64-linux-gnu-gcc": "gcc-aarch64-linux-gnu",
    "bwrap": "bubblewrap",
    "etcd": "etcd-server",
    "nft": "nftables",
    "qemu-aarch64": "qemu-user",
    "redis-cli": "redis-tools",
    "systemd-nspawn": "systemd-container",
    "tc": "iproute2",
    "vde_switch": "vde-switch",
    "wirefilter": "vde-wirefilter",
}
"""Debian's package of each program that is not named after its package."""

_HOSTS: Final = ("root", "tc", "nft", "vde_switch", "wirefilter", "haproxy")
_TESTS: Final = {"tests": r"^=* ?(?:\d+ \w+, )*(\d+) passed.* in \d"}


@dataclass(frozen=True)
class Step:
    """One step.

    what: its row in the manual's table.
    needs: the programs that the script does not install itself, and "root".
    counts: a pattern for each thing that is counted. The numbers that it finds in the script's
    output are added up. A step fails if one of its counts is 0, or below that of `at_least`.
    seeds: how many fresh seeds $SEEDS has. failed_seed: finds a failed one in the output.
    """

    name: str
    what: str
    script: str
    needs: tuple[str, ...] = ()
    counts: Mapping[str, str] = field(default_factory=_TESTS.copy)
    at_least: Mapping[str, int] = field(default_factory=dict)
    seeds: int = 0
    failed_seed: str = ""

    def runs(self, seed: int, failed: list[int]) -> list[dict[str, str]]:
        """The variables of each run of the script, so that the failed seeds run too."""
        if self.seeds:
            fresh = f"{seed}-{seed + self.seeds - 1}"
            return [{"SEEDS": ",".join([fresh, *map(str, failed)])}]
        if "$SEED" in self.script:
            return [{"SEED": str(each)} for each in dict.fromkeys([seed, *failed])]
        return [{}]

    def failed_seeds(self, variables: Mapping[str, str], output: str) -> list[int]:
        """The seeds to remember after a run that has failed."""
        if self.seeds:
            return [int(seed) for seed in re.findall(self.failed_seed, output, re.MULTILINE)]
        return [int(variables["SEED"])] if variables else []

    def counted(self, output: str) -> dict[str, int]:
        """The counts that this output shows."""
        return {
            name: sum(map(int, re.findall(pattern, output, re.MULTILINE)))
            for name, pattern in self.counts.items()
        }


def _simulation(name: str, what: str, seeds: int) -> Step:
    return Step(
        name,
        what,
        f"nice .venv/bin/python -m tests.server.node.simulation {name} $SEEDS",
        counts={"seeds": r"'passed': (\d+)"},
        seeds=seeds,
        failed_seed=r"^(\d+): ",
    )


_STRESS: Final = {"seeds": r"^(\d+) passed, \d+ failed; "}
_FAILED_STRESS: Final = r"^seed (\d+) .* FAILED$"

STAGES: Final[tuple[tuple[Step, ...], ...]] = (
    (
        Step(
            "guarantees",
            "Each guarantee through each interface, in each situation",
            "make test-guarantees TEST_SEED=$SEED",
        ),
    ),
    (
        Step(
            "stress",
            "The whole product, in combinations that seeds draw",
            "make stress SEEDS=faults,$SEEDS",
            needs=("etcd", "redis-server"),
            counts=_STRESS,
            seeds=500,
            failed_seed=_FAILED_STRESS,
        ),
    ),
    (
        Step(
            "failures",
            "Failing hosts and links under replicas, one shard and three, on both engines",
            # Two seeds in a row give each system both engines.
            """for seed in $SEED $(($SEED + 1)); do
                make test-network TEST_DEPTH=3 TEST_SEED=$seed \\
                    ARGS='-rP tests/system/network/test_random_faults.py'
            done""",
            needs=_HOSTS,
            counts={"faults": r"^(\d+) faults, ", "checked operations": r", (\d+) operations$"},
            at_least={"faults": 300},
        ),
    ),
    (
        Step(
            "prove",
            "`marram prove` for each of its systems",
            ".venv/bin/python tools/prove_for_hours.py $WORK"
            " --seed $SEED --seconds 120 --hours 0.45",
            needs=("etcd",),
            counts={"faults": r"^(\d+) faults, ", "checked operations": r", (\d+) operations$"},
        ),
    ),
    (
        Step(
            "programs",
            "Other people's programs through failovers",
            "make test-programs",
            needs=_HOSTS,
        ),
    ),
    (
        Step(
            "size",
            "A cluster of eight million keys through each ordinary event, on both engines",
            ".venv/bin/python -m benchmarks.real_size",
            needs=("redis-cli",),
            counts={"events": r"^(\d+) events have passed"},
        ),
    ),
    (
        Step(
            "growth",
            "A cluster grows from 1 to 12 shards and shrinks again, under load and with kills",
            "make test-slow TEST_DEPTH=1 TEST_SEED=$SEED"
            " ARGS='-rP tests/system/e2e/test_growth.py'",
            counts={"kills": r"^(\d+) kills$", "checked writes": r"^(\d+) writes; "},
            at_least={"kills": 22},
        ),
    ),
    # The soak uses little of the processors, and the steps beside it do not depend on real time.
    (
        Step(
            "soak",
            "An hour of `lsm` nodes with TLS, and of replicas, in which nothing may keep growing",
            "make test-soak TEST_SEEDS=$SEEDS",
            needs=_HOSTS,
            counts={"events": r"^(\d+) events, ", "checked writes": r", (\d+) writes$"},
            seeds=1,
            failed_seed=r"^(?:FAILED|ERROR) \S+\[(\d+)-",
        ),
        _simulation("histories", "Real nodes in a simulation, under every fault", 1000),
        _simulation("operations", "The same, with an operator who follows the runbooks", 200),
    ),
    (
        Step(
            "sanitized",
            "The fuzzers and the stress test under AddressSanitizer and UBSan",
            "make test-sanitized",
            needs=("etcd", "micromamba"),
            counts=_TESTS | _STRESS,
        ),
    ),
    (
        Step(
            "interpreted",
            "The compiled modules without compiling, and the library on a simulated macOS",
            "make test-interpreted test-macos TEST_SEED=$SEED",
            needs=("redis-server",),
        ),
    ),
    (
        Step(
            "ways",
            "The tests for which CI draws one engine or case, compiled, with each of them",
            """drawing=$(git grep -l 'import.* drawn' 'tests/*/test_*.py' \\
                ':!tests/system/upgrade' ':!tests/system/guarantees' | xargs)
            make test-slow TEST_WAYS=all TEST_SEED=$SEED \\
                ARGS="tests/commands tests/server/node $drawing"
            """,
            needs=("redis-server",),
        ),
    ),
    (Step("wear", "Months of use in fast motion", "make test-wear"),),
    (
        Step(
            "bucket",
            "Backups in SeaweedFS, with kills",
            "make test-bucket KILLS=40",
            needs=("micromamba",),
        ),
    ),
    (
        Step(
            "windows",
            "The library on Windows' Python, under Wine",
            "make test-windows",
            needs=("root", "micromamba"),
        ),
    ),
    (
        Step(
            "upgrade",
            "The last release is replaced under load, and put back",
            "make test-upgrade",
        ),
    ),
    (
        Step(
            "benchmarks",
            "Each published benchmark still runs, in its tiny form",
            "make test-benchmarks",
            needs=(*_HOSTS, "redis-server", "etcd"),
        ),
    ),
    (
        Step(
            "adapters",
            "The adapters, with the newest and the oldest versions of their libraries",
            "make test-adapters && make test-adapters VERSIONS=oldest",
        ),
    ),
    (
        Step(
            "deploy",
            "The deployment files, with their runbooks",
            "make test-deploy",
            needs=(
                *_HOSTS,
                *("micromamba", "debootstrap", "buildah", "bwrap", "systemd-nspawn", "etcd"),
            ),
        ),
    ),
    (
        Step(
            "newest",
            "The quick tests on the newest Python, and with the newest packages",
            """micromamba create -qy -p $WORK/newest --override-channels -c conda-forge python pip
            git clone -q . $WORK/python && make -C $WORK/python test PYTHON=$WORK/newest/bin/python
            git clone -q . $WORK/packages && make -C $WORK/packages lock ARGS=--upgrade
            make -C $WORK/packages test""",
            needs=("micromamba",),
        ),
    ),
    (
        Step(
            "postgres",
            "The tests of PostgreSQL on its newest release",
            """micromamba create -qy -p $WORK/newest --override-channels -c conda-forge postgresql
            POSTGRES_BIN=$WORK/newest/bin make test-slow \\
                ARGS='-k postgres tests/foreign tests/system/contract tests/api/client'
            $WORK/newest/bin/postgres --version""",
            needs=("micromamba", "pgbouncer"),
        ),
    ),
    (
        Step(
            "wheels",
            "The pure wheel, compiled ones for x86-64 and ARM, and a git URL are tried",
            """make wheels TARGETS='any cp314-manylinux_x86_64 cp311-manylinux_aarch64'
            python3 -m venv $WORK/venv
            MARRAM_PURE=1 $WORK/venv/bin/pip install --quiet git+file://$PWD
            $WORK/venv/bin/python tools/try_wheel.py interpreted""",
            needs=("micromamba", "aarch64-linux-gnu-gcc", "qemu-aarch64"),
            counts={},
        ),
    ),
    (
        Step(
            "ci",
            "`.ci/run` in a fresh clone, which also opens the stores of all earlier releases",
            "git clone -q . $WORK/clone && $WORK/clone/.ci/run",
            needs=("root", "micromamba"),
        ),
    ),
)
"""The steps of one stage run side by side. Those that find the most faults come first."""

STEPS: Final = {step.name: step for stage in STAGES for step in stage}

"""The plan of a run: all that the command line chooses."""

from __future__ import annotations

from typing import NamedTuple


class Plan(NamedTuple):
    """What to run.

    seed: chooses the operations and the faults; their timing differs from run to run.
    seconds: how long faults are injected. rate: the most operations a second, of all clients.
    calm_s: the mean time between the end of a fault and the next. faults: () for all.
    has_lease: whether a cluster answers reads under a lease.
    """

    system: str
    seed: int = 1
    seconds: int = 60
    rate: int = 200
    calm_s: int = 2
    engine: str = "memory"
    durability: str = "sync"
    has_lease: bool = False
    faults: tuple[str, ...] = ()

    @property
    def lease_ms(self) -> int:
        """The read lease of a cluster; 0 for none."""
        return 500 if self.has_lease else 0

    def command(self) -> str:
        """The command line that runs it again."""
        words = [f"marram prove {self.system} --seed {self.seed} --seconds {self.seconds}"]
        flags = {
            "rate": f"--rate {self.rate}",
            "calm_s": f"--calm {self.calm_s}",
            "engine": f"--engine {self.engine}",
            "durability": f"--durability {self.durability}",
            "has_lease": "--lease",
            "faults": f"--faults {','.join(self.faults)}",
        }
        usual = self._field_defaults
        return " ".join(
            words + [flags[name] for name in flags if getattr(self, name) != usual[name]]
        )

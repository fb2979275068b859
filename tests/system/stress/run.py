"""One seed, from start to end, in this process and in the current directory.

Its arguments are the seed and the library of prove's build_shim(). Its output tells what was done.
__main__.py sets the knobs, and ends all processes afterwards.
"""

from __future__ import annotations

import faulthandler
import signal
import sys
import threading
import traceback
from concurrent.futures import FIRST_EXCEPTION, wait
from pathlib import Path

from tests.system.stress.copies import Copies
from tests.system.stress.events import Events
from tests.system.stress.plan import Plan, draw
from tests.system.stress.processes import check_alive, until
from tests.system.stress.servers import Cluster, Primary, Shards
from tests.system.stress.systems import Embedded, Foreign, Shared, System
from tests.system.stress.writers import Writer

_SYSTEMS = {
    "embedded": Embedded,
    "shared": Shared,
    "server": Primary,
    "cluster": Cluster,
    "shards": Shards,
    "etcd": Foreign,
    "postgres": Foreign,
}


def run(plan: Plan, system: System) -> None:
    """Raises if anything is wrong."""
    system.start()
    writers = [Writer(plan, number, system) for number in range(plan.writers)]
    copies = Copies(system, writers)
    events = Events(system, writers, copies)
    copies.begin()
    for number, names in enumerate(plan.rounds):
        _run_round(names, events, writers, plan.steps_at(number), plan.is_idle_at(number))
        copies.after_round()
    copies.fill_beside_writers()
    for writer in writers:
        writer.check_store()
    if isinstance(system, Shared):
        system.check_options(system.program)
    copies.check_running()
    for writer in writers:
        writer.close()
    for machine in system.machines:
        check_alive(machine)
    system.stop()
    copies.check_stopped()


def _run_round(
    names: tuple[str, ...], events: Events, writers: list[Writer], steps: int, is_idle: bool
) -> None:
    happening = [events.of(name) for name in names]
    for event in happening:
        next(event)
    halfway = threading.Event()
    working = [] if is_idle else [writer.begin(steps, halfway) for writer in writers]
    if working:
        halfway.wait()
    for name, event in zip(names, happening, strict=True):
        print(f"event: {name}", flush=True)
        next(event)
    working = working or [writer.begin(steps, halfway) for writer in writers]
    for future in wait(working, return_when=FIRST_EXCEPTION).done:
        future.result()
    for event in reversed(happening):
        next(event, None)


def main() -> int:
    plan = draw(int(sys.argv[1]))
    system = _SYSTEMS[plan.system](plan, Path.cwd(), Path(sys.argv[2]))
    with system.exit_stack:
        try:
            run(plan, system)
        except BaseException as error:
            Path("failure").write_text(traceback.format_exc())
            if isinstance(error, TimeoutError):  # have each process print where its threads are
                faulthandler.dump_traceback()
                for machine in {system.program, *system.machines}:
                    machine.send_signal(signal.SIGABRT)
                    until("its end", lambda each=machine: not each.pid or each.has_died)
            return 1
        finally:
            for machine in {system.program, *system.machines}:
                machine.kill()
    return 0


if __name__ == "__main__":
    sys.exit(main())

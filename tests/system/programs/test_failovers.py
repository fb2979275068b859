"""Programs that were written for Redis carry on through changes of the leader, and lose no write.

All programs of catalog.py run at once on each setup. Each test prints a table of what became of
them. TEST_DEPTH=1 has 30 changes of the leader.
"""

import os
import re
from collections import Counter

import pytest

from tests.depth import deep
from tests.system.programs.catalog import CELERY, RQ, ways
from tests.system.programs.running import ROOT, Figures, Programs
from tests.system.programs.setups import CONTROL, MODES, start_setup

# Celery 5.7 ends with this if a worker holds a job and cannot reconnect at once, also on Redis.
CELERYS_FAULT = "Unrecoverable error: AttributeError(\"'NoneType' object has no attribute 'hostname"
# go-redis 5.2 removes a connection twice if a stopping Sentinel resets it before its SUBSCRIBE.
GO_REDIS_FAULT = "pool.(*StickyConnPool).removeUpstream"


def is_its_own_fault(log):
    return CELERYS_FAULT in log or GO_REDIS_FAULT in log


def may_end(running, mode):
    """Whether the manual says that this program needs settings which it does not have."""
    if mode == "compatible":
        return running.program in (CELERY, RQ)
    return running.program is RQ and running.way == "sentinel"


def assert_all_carried_on(figures, mode):
    assert not {each.name: row.lost for each, row in figures.items() if row.lost}
    for running, row in figures.items():
        if not may_end(running, mode):
            reasons = [log[-3000:] for log in running.logs_of_ended if not is_its_own_fault(log)]
            assert not reasons, f"{running.name} has ended"
            assert not row.hung, f"{running.name} has hung: see {running.folder}"


def table(title, figures):
    lines = [f"\n{title}; load average {os.getloadavg()[1]:.1f} in the last five minutes\n"]
    rows = [("program", *Figures._fields), *((each.name, *row) for each, row in figures.items())]
    lines += [" | ".join(map(str, row)) for row in rows]
    for running in figures:
        reasons = Counter(re.sub(r"\d+", "N", text)[:70] for text in running.failures)
        if reasons:
            lines.append(f"The failed calls of {running.name}: {reasons.most_common(4)}")
    return "\n".join(lines)


@pytest.mark.parametrize("has_password", [True, False], ids=["password", "open"])
@pytest.mark.parametrize("name", [*MODES, CONTROL])
def test_programs_carry_on_and_marram_loses_no_write(net, name, has_password, capsys):
    setup = start_setup(net, name, has_password=has_password)
    events = deep(6) * (3 * [setup.hand_over] + [setup.restart_all, setup.kill_leader])
    with Programs(net, setup, ways(has_password=has_password)) as programs:
        for event in events:
            event()
            programs.await_all()
        programs.finish()
        figures = {running: running.figures(setup) for running in programs.each}
    with capsys.disabled():
        print(table(f"{name}, {len(events)} changes of the leader", figures))
    if name != CONTROL:
        assert_all_carried_on(figures, name)


def test_the_mode_changes_under_load_there_and_back(net, capsys):
    setup = start_setup(net, "compatible")
    with Programs(net, setup, ways(has_password=True)) as programs:
        for mode, enabled in ("disabled", b"0"), ("compatible", b"1"):
            setup.change_mode(mode)
            for node in setup.cluster.nodes:
                assert b"cluster_enabled:" + enabled in node.ask("INFO", "cluster")
                assert not [note for note in node.status()["notes"] if "cluster-mode" in note]
            programs.await_all()
        programs.finish()
        figures = {running: running.figures(setup) for running in programs.each}
    with capsys.disabled():
        print(table("compatible, disabled, and compatible again", figures))
    assert_all_carried_on(figures, "compatible")


def test_the_application_has_the_settings_of_the_manual():
    page = (ROOT / "docs/cluster-clients.md").read_text()
    section = page.split("# Celery and rq\n")[1].split("\n#")[0]
    settings = {line.strip() for line in section.splitlines() if line.startswith("    ")}
    source = (ROOT / "tests/system/programs/apps/jobs.py").read_text()
    assert settings and settings <= {line.strip() for line in source.splitlines()}

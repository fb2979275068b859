"""No call breaks a guarantee, in any situation; and every interface of marram makes a call."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from random import Random

import click
import pytest

import marram
from marram.cli import app
from marram.foundation.protocol.frames import Op
from marram.server.listeners.http.app import ROUTES
from tests.depth import DEPTH, SEED, drawn
from tests.lab.prove.planted import planted
from tests.machine import needs_lua
from tests.server.test_tls import Office
from tests.system.guarantees import programs, protocols
from tests.system.guarantees.cells import Interface
from tests.system.guarantees.guarantees import OF_FILES_ALONE, broken
from tests.system.guarantees.planted import BUGS
from tests.system.guarantees.situations import SITUATIONS, Situation

INTERFACES = protocols.INTERFACES + programs.INTERFACES
WITHOUT_A_CALL = protocols.WITHOUT_A_CALL | programs.WITHOUT_A_CALL
QUICK = "a_failover_that_rolls_back", "a_deleted_user", "the_directory_of_a_stopped_node"


def check(situation: Situation, folder: Path, share: float, **options: str) -> None:
    """Call this share of the interfaces. The seed chooses them, and their order."""
    possible = [each for each in INTERFACES if not situation.excuse_for(each)]
    rng = Random(f"{SEED} {situation.name} {options.get('engine')}")
    chosen = rng.sample(possible, min(len(possible), max(20, round(share * len(possible)))))
    lines = broken(situation, situation.run(folder, chosen, **options))
    assert not lines, "\n".join(lines)


@needs_lua
@pytest.mark.parametrize("name", QUICK)
def test_a_few_calls_keep_the_guarantees(name: str, tmp_path: Path) -> None:
    check(SITUATIONS[name], tmp_path, share=0)


@needs_lua
@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "way"),
    [(name, way) for name in SITUATIONS for way in drawn(("memory", "lsm", "tls"), name)],
)
def test_all_calls_keep_the_guarantees(name: str, way: str, tmp_path: Path) -> None:
    """The way is an engine, or TLS for all clients and between all servers."""
    options = {"engine": way}
    if way == "tls":
        office = Office(tmp_path)
        own = office.issue("server", days=365)
        options = {"tls_cert": own["cert"], "tls_key": own["key"], "tls_ca": office.ca}
    check(SITUATIONS[name], tmp_path, share=2 * DEPTH, **options)


# -- the tables are complete -----------------------------------------------------------------------


def commands_of(group: click.Group, path: str = "") -> Iterator[str]:
    """A command that can reach a store in two ways is two entries."""
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        if f"marram {path}{name}" in WITHOUT_A_CALL:
            yield f"marram {path}{name}"
        elif isinstance(command, click.Group):
            yield from commands_of(command, f"{path}{name} ")
        else:
            flags = {flag for each in command.params for flag in each.opts}
            for way in flags & {"--connect", "--dir"} or {"--connect"}:
                yield f"marram {way} {path}{name}"


def entry_of(interface: Interface) -> str:
    return interface.name.partition(",")[0]


@pytest.mark.slow
def test_each_route_method_handle_and_command_has_a_call_or_a_reason() -> None:
    service = protocols.messages.marram_pb2.DESCRIPTOR.services_by_name["KV"]
    entries = {
        *(f"frame {op.name}" for op in Op),
        *(f"HTTP {route.name}" for route in ROUTES),
        *(f"gRPC {it.name}" for it in service.methods),
        *(name for name in marram.__all__ if name.endswith("DB")),
        *commands_of(app.marram),
    }
    called = {entry_of(each) for each in INTERFACES if not each.name.startswith("RESP")}
    assert entries == called ^ WITHOUT_A_CALL.keys()


def test_each_guarantee_of_the_manual_is_checked() -> None:
    page = (Path(__file__).parents[3] / "docs" / "guarantees.md").read_text("utf-8")
    stated = {int(number) for number in re.findall(r"^\*\*P(\d+)\.", page, re.MULTILINE)}
    checked = {each.number for it in SITUATIONS.values() for each in it.guarantees}
    assert stated == checked ^ OF_FILES_ALONE


def test_each_former_fault_still_fits_the_code() -> None:
    for bug in BUGS.values():
        assert bug.wrong in planted(bug)

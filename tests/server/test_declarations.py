"""An option is declared once; its flag, its CONFIG parameter and its help follow from that."""

from __future__ import annotations

import re
from dataclasses import fields
from pathlib import Path

import pytest

from marram.cli.serve import flags_of, serve
from marram.commands.spec import CommandError
from marram.errors import InvalidArgument
from marram.foundation.options import Options, as_variable, declarations
from marram.foundation.thresholds import Thresholds
from marram.server.config import ALIASES, OPTIONS, ServerConfig, load, values_of
from marram.server.node.settings import ReplicationSettings, Settings
from tests.server.node.harness import World
from tests.server.serving import serving

DECLARING = (Options, Settings, ReplicationSettings, ServerConfig)
DECLARED = [each for cls in DECLARING for each in declarations(cls).values()]
NAMES = {option.name for option in OPTIONS}


def test_a_server_config_has_a_field_for_each_option_and_no_other() -> None:
    assert {field.name for field in fields(ServerConfig)} == NAMES


def test_every_field_of_the_store_options_is_declared_and_documented() -> None:
    for field in fields(Options):
        assert f"{field.name}: {declarations(Options)[field.name].help}." in (Options.__doc__ or "")


def test_a_help_text_names_only_options_that_exist() -> None:
    named = {name for each in DECLARED for name in re.findall(r"`(.*?)`", each.help)}
    assert named and named <= NAMES


def test_the_help_of_serve_shows_other_options_as_flags(capsys: pytest.CaptureFixture[str]) -> None:
    assert serve(["--help-all"]) == 0
    text = " ".join(capsys.readouterr().out.split())
    assert "With --durability interval" in text
    assert "`" not in text


def test_config_knows_every_redis_name_and_none_is_declared_twice() -> None:
    """This fails for a Redis name in ServerConfig, which the node does not see."""
    names = [name.encode() for each in DECLARED for name in each.redis.split()]
    assert len(names) == len(set(names))
    assert set(names) <= set(World().node.parameters.get([b"*"]))
    assert all(each.redis for each in DECLARED if each.changeable)


def test_each_name_of_a_flag_also_works_in_the_file_and_as_a_variable() -> None:
    samples = {"replica_of": ("none", {})}
    for option in OPTIONS:
        for alias in flags_of(option)[1:]:
            name = alias.removeprefix("--").replace("-", "_")
            value, flags = samples[option.name]
            assert values_of(f'{name} = "{value}"'.encode(), "file") == {option.name: value}
            assert getattr(load(flags, {as_variable(name): value}), option.name) == value


def test_both_names_of_an_option_in_one_source_are_refused() -> None:
    for alias, name in ALIASES.items():
        with pytest.raises(InvalidArgument, match=f"{alias} and {name} are the same option"):
            values_of(f'{alias} = "new"\n{name} = ""'.encode(), "file")
        with pytest.raises(InvalidArgument, match="are the same option"):
            load({}, {as_variable(alias): "new", as_variable(name): ""})


@pytest.mark.parametrize(("name", "replacement"), [("group", "shard"), ("io_uring", "loop")])
def test_a_removed_option_is_refused_with_its_replacement(name: str, replacement: str) -> None:
    with pytest.raises(InvalidArgument, match=f"file: {name} was removed: use {replacement} "):
        values_of(f'{name} = "new"'.encode(), "file")
    with pytest.raises(InvalidArgument, match=f"was removed: use {as_variable(replacement)} "):
        load({}, {as_variable(name): "new"})


def test_a_removed_flag_is_refused_with_its_replacement(capsys: pytest.CaptureFixture[str]) -> None:
    for flag, replacement in ("--group=new", "--shard"), ("--no-io-uring", "--loop"):
        assert serve([flag]) == 2
        assert f"was removed: use {replacement} " in capsys.readouterr().err


def test_a_name_of_redis_is_refused_with_the_way_to_set_it() -> None:
    for each in (*DECLARED, *declarations(Thresholds).values()):
        for name in set(each.redis.split()) - NAMES:
            with pytest.raises(InvalidArgument) as in_file:
                values_of(f"{name} = 1".encode(), "file")
            with pytest.raises(InvalidArgument) as as_flag:
                load({name: "1"}, {})
            if each.has_flag:
                assert f"did you mean {each.name}?" in str(in_file.value)
                assert f"did you mean {each.flag}?" in str(as_flag.value)
            else:
                assert f"CONFIG SET {name} " in str(in_file.value)
                assert f"CONFIG SET {name} " in str(as_flag.value)


def test_each_number_that_config_set_changes_on_a_node_can_be_given_at_the_start(
    tmp_path: Path,
) -> None:
    """max_bulk_bytes follows from the limits of keys and values."""
    numbers = [
        each
        for each in declarations(Settings).values()
        if each.changeable and each.is_number and each.name != "max_bulk_bytes"
    ]
    options = {each.name: int(each.minimum) + 77 for each in numbers}
    with serving(tmp_path, **options) as server, server.connect() as client:
        for each in numbers:
            name = each.redis.split()[0].encode()
            assert client.ask(b"CONFIG", b"GET", name) == [name, b"%d" % options[each.name]]


def test_the_node_has_the_same_defaults_with_and_without_a_server() -> None:
    served = ServerConfig().node_settings(None, "")
    assert served == Settings(host="127.0.0.1")


def test_values_reach_the_node_under_its_names_and_in_its_units() -> None:
    flags = {
        "idle_timeout_s": "9",
        "backup_dir": "/a/../b",
        "backup_every": "15m",
        "backup_keep_days": "2",
        "ack_level": "received",
        "ack_timeout_s": "0.25",
    }
    settings = load(flags, {}).node_settings(None, "")
    assert (settings.timeout_s, settings.backup_dir) == (9, "/b")
    assert (settings.backup_every_s, settings.backup_keep_s) == (900, 2 * 86_400)
    assert (settings.replication.ack_on_disk, settings.replication.ack_timeout_ms) == (False, 250)


@pytest.mark.parametrize(
    ("cls", "name"),
    [
        (Settings, "backup_every_s"),
        (ReplicationSettings, "max_replicas"),
        (Options, "filter_bits_per_key"),
    ],
)
def test_a_declaration_is_all_that_config_set_needs(
    monkeypatch: pytest.MonkeyPatch, cls: type, name: str
) -> None:
    monkeypatch.setattr(declarations(cls)[name], "redis", "new-name")
    with pytest.raises(CommandError, match="immutable"):
        World().node.parameters.set([(b"new-name", b"7")])

    monkeypatch.setattr(declarations(cls)[name], "changeable", True)
    world = World()
    world.node.parameters.set([(b"new-name", b"7")])

    holders = (world.settings, world.settings.replication, world.store.options)
    assert [getattr(each, name) for each in holders if isinstance(each, cls)] == [7]
    assert world.node.parameters.get([b"new-name"]) == {b"new-name": b"7"}
    with pytest.raises(CommandError, match="must be between 0 and"):
        world.node.parameters.set([(b"new-name", b"%d" % 2**40)])

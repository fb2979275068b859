"""Documents that repeat what the code knows have to agree with it."""

from __future__ import annotations

import os
import pathlib
import re
from typing import Any

import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorProto, FileDescriptorSet

import marram
from marram.api.client.foreign.etcd import LACKS
from marram.commands.spec import Command, Support
from marram.grpc import etcd_pb2, marram_pb2
from marram.server.commands.table import TABLE

ROOT = pathlib.Path(__file__).parents[2]
RESP = ROOT / "docs" / "protocols" / "resp.md"
GROUPS = {
    "string": "Strings",
    "bitmap": "Bitmaps",
    "hyperloglog": "HyperLogLogs",
    "hash": "Hashes",
    "list": "Lists",
    "set": "Sets",
    "sorted-set": "Sorted sets",
    "geo": "Geospatial",
    "stream": "Streams",
    "generic": "Keys",
    "transactions": "Transactions",
    "pubsub": "Publish and subscribe",
    "connection": "Connections",
    "server": "Server",
    "scripting": "Scripts",
    "cluster": "Cluster",
    "marram": "marram's own",
}


def rows_of(command: Command) -> list[str]:
    """A table row for a command, and one for each subcommand."""
    support = "marram" if command.support is Support.OWN else command.support.value
    note = f" *{command.note}*" if command.note else ""
    summary = command.summary.rstrip(".")
    rows = [f"| `{command.name.upper()}` | {support} | {summary}.{note} |"]
    for sub in command.subcommands:
        name = sub.name.rpartition("|")[2].upper()
        sub_note = f" *{sub.note}*" if sub.note else ""
        rows.append(
            f"| `{command.name.upper()} {name}` | {sub.support.value} "
            f"| {sub.summary.rstrip('.')}.{sub_note} |"
        )
    return rows


def command_tables() -> str:
    """All commands, a table a group."""
    parts = []
    shown = 0
    for group, title in GROUPS.items():
        commands = sorted((c for c in TABLE.values() if c.group == group), key=lambda c: c.name)
        shown += len(commands)
        lines = [f"### {title}", "", "| command | support | what it does |", "|---|---|---|"]
        for command in commands:
            lines += rows_of(command)
        parts.append("\n".join(lines))
    assert shown == len(TABLE), "a group without a title"
    return "\n\n".join(parts)


def check(document: pathlib.Path, part: str, known: str) -> None:
    """The part of a document between its two marks is what the code knows."""
    text = document.read_text()
    pattern = re.compile(rf"(<!-- {part}: [^\n]*-->\n).*?(<!-- end of {part} -->)", re.DOTALL)
    expected, found = pattern.subn(lambda m: f"{m[1]}\n{known}\n\n{m[2]}", text)
    assert found == 1
    if os.environ.get("MARRAM_WRITE_DOCS"):
        document.write_text(expected)
    assert document.read_text() == expected, "run with MARRAM_WRITE_DOCS=1"


def test_the_resp_document_lists_every_command() -> None:
    check(RESP, "commands", command_tables())


def test_the_pages_about_http_and_grpc_list_every_error_code() -> None:
    listeners = ROOT / "src" / "marram" / "server" / "listeners"
    used = re.compile(r'(?:Refused\(|: \()\d{3}, "(\w+)"')
    for page, sources in (("http", ("calls.py", "http/*.py")), ("grpc", ("calls.py", "grpc.py"))):
        text = (ROOT / "docs" / "protocols" / f"{page}.md").read_text()
        files = [path for source in sources for path in listeners.glob(source)]
        codes = {code for path in files for code in used.findall(path.read_text())}
        assert len(codes) > 10
        assert {code for code in codes if f"`{code}`" not in text} == set()


def test_the_page_about_etcd_lists_what_it_refuses() -> None:
    rows = ["| | |", "|---|---|", *(f"| `{name}` | {LACKS[name]} |" for name in sorted(LACKS))]
    check(ROOT / "docs" / "etcd.md", "lacks", "\n".join(rows))


def test_the_reference_has_every_public_name() -> None:
    named = re.findall(r"^::: marram\.(\w+)$", (ROOT / "docs" / "api.md").read_text(), re.MULTILINE)
    former = {"Batch"}  # names that only earlier programs need
    assert sorted(named) == sorted(set(marram.__all__) - {"__version__"} - former)


def test_the_page_about_errors_has_every_class() -> None:
    text = (ROOT / "docs" / "errors.md").read_text()
    classes = [name for name in marram.__all__ if isinstance(getattr(marram, name), type)]
    errors = [name for name in classes if issubclass(getattr(marram, name), marram.Error)]
    assert len(errors) > 20
    assert [name for name in errors if f"`{name}`" not in text and name != "Error"] == []


def test_the_front_page_has_every_page() -> None:
    docs = ROOT / "docs"
    linked = re.findall(r"^\* \[[^]]+\]\(([^)]+)\)", (docs / "README.md").read_text(), re.MULTILINE)
    pages = {str(page.relative_to(docs)) for page in docs.rglob("*.md")} - {"README.md"}
    assert pages == {each for each in linked if not each.startswith("../")}


@pytest.mark.parametrize("messages", [marram_pb2, etcd_pb2], ids=["marram", "etcd"])
def test_generated_messages_are_those_of_their_proto_file(
    messages: Any, tmp_path: pathlib.Path
) -> None:
    protoc = pytest.importorskip("grpc_tools.protoc")
    compiled = tmp_path / "compiled"
    arguments = ["protoc", "-I", str(ROOT / "src"), f"--descriptor_set_out={compiled}"]
    assert protoc.main([*arguments, messages.DESCRIPTOR.name]) == 0
    (expected,) = FileDescriptorSet.FromString(compiled.read_bytes()).file
    found = FileDescriptorProto.FromString(messages.DESCRIPTOR.serialized_pb)
    for field in [field for message in expected.message_type for field in message.field]:
        field.ClearField("json_name")  # generated code leaves it out
    assert found == expected, "regenerate it: CONTRIBUTING.md"


def test_a_partial_command_says_what_is_missing() -> None:
    for command in TABLE.values():
        if command.support is Support.PARTIAL:
            assert command.note, command.name

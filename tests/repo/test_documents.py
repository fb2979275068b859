"""Documents that repeat what the code knows have to agree with it; `make pages` rewrites them."""

from __future__ import annotations

import os
import pathlib
import posixpath
import re
from collections import defaultdict
from typing import Any

import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorProto, FileDescriptorSet

import marram
from marram.cli.serve import serve
from marram.commands.spec import Command, Support
from marram.foreign import etcd_pb2
from marram.foreign.etcd import LACKS
from marram.grpc import marram_pb2
from marram.server.config import OPTIONS
from marram.server.control.table import TABLE
from tests.system.contract import backends
from tools.pages import command_line, configuration, python_api

ROOT = pathlib.Path(__file__).parents[2]
DOCS = ROOT / "docs"
RESP = DOCS / "protocols" / "resp.md"
LABEL_TABLE = DOCS / "tested.md"
GENERATED = {  # whole pages in docs/, and what each is made from
    "api.md": "the docstrings",
    "command-line.md": "the commands' help",
    "configuration.md": "the declarations of the options",
    "metrics.md": "the /metrics of running servers",
    "results.md": "benchmarks/results",
}
REPORTS = ("benchmarks.md", "tested.md", "upgrade-steps.md")  # looked up, and not read through
INDEXES = ("README.md", "internals/README.md")  # of the manual, and of the pages for contributors
ABOUT_ALL_PARTS = (  # so these pages have no status of their own
    "README.md",
    "choosing.md",
    "errors.md",
    "glossary.md",
    "guarantees.md",
    "handles.md",
    "how-it-works.md",
    "install.md",
    "recipes.md",
    "known-faults.md",
    "limits.md",
    "limits-backups.md",
    "limits-clusters.md",
    "limits-library.md",
    "production.md",
    "server-tutorial.md",
    "symptoms.md",
    "tuning.md",
    "tutorial.md",
    "upgrades.md",
    "web.md",
)
LABELS = "fault-tested|beta|experimental"
STATUS = re.compile(r"# .+\n\nStatus: see the \[labels\]\([\w./]*tested\.md#labels\)\.\n\n")
WHOLE_PAGE = re.compile(r"\]\(([^)#]+)\)")
LISTED = re.compile(r"^\* \[[^]]+\]\(([^)#]+)\)", re.MULTILINE)
PAGE_WORDS_MAX = 2000  # without examples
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
DESCRIBED = re.compile(  # fully supported, but the summary says what marram does in its own way
    r"ASKING|BG\w+|CLIENT NO-EVICT|CLUSTER (COUNT-FAILURE-REPORTS|LINKS)|CONFIG SET"
    r"|LASTSAVE|MEMORY (MALLOC-STATS|PURGE)|READONLY|SAVE|SHUTDOWN"
    r"|SENTINEL (CKQUORUM|REPLICAS|SENTINELS|SLAVES)"
)
ONLY_NAMED = re.compile(  # their notes repeat what Redis does, or a row of deviations.md
    r"P?EXPIRE(AT)?|OBJECT ENCODING|SCAN|SET"
)


def manual() -> list[str]:
    """The pages that are written for users, except generated ones and reports."""
    names = {page.name for page in DOCS.glob("*.md")} - {*GENERATED, *REPORTS}
    return ["README.md", *(f"docs/{name}" for name in sorted(names))]


def pages_of(index: str) -> list[pathlib.Path]:
    """The pages that an index lists."""
    contents = DOCS / index
    return [(contents.parent / page).resolve() for page in LISTED.findall(contents.read_text())]


def commands_of(group: str) -> list[tuple[str, Command]]:
    """The commands of a group and their subcommands, each with its whole name; without HELP."""
    found = []
    for command in sorted((c for c in TABLE.values() if c.group == group), key=lambda c: c.name):
        found.append((command.name.upper(), command))
        for sub in command.subcommands:
            found.append((f"{command.name} {sub.name.rpartition('|')[2]}".upper(), sub))
    return [(f"`{name}`", command) for name, command in found if not name.endswith(" HELP")]


def command_table(group: str) -> str:
    """A row for each command that needs a description, after a list of the others."""
    plain, rows = [], defaultdict(list)
    for name, command in commands_of(group):
        bare = name.strip("`")
        differs = command.support is not Support.FULL or command.note or DESCRIBED.fullmatch(bare)
        if not differs or ONLY_NAMED.fullmatch(bare):
            plain.append(name)
            continue
        support = "marram" if command.support is Support.OWN else command.support.value
        summary = f"{command.summary.rstrip('.')}."
        note = f" *{command.note}*" if command.note and command.note != summary else ""
        rows[f"{support} | {summary}{note}"].append(name)
    table = ["| command | support | what it does |", "|---|---|---|"]
    table += (f"| {', '.join(names)} | {text} |" for text, names in rows.items())
    return "\n\n".join(filter(None, [", ".join(plain), "\n".join(table) if rows else ""]))


def command_tables() -> str:
    assert {command.group for command in TABLE.values()} <= GROUPS.keys(), "a group lacks a title"
    return "\n\n".join(f"### {title}\n\n{command_table(group)}" for group, title in GROUPS.items())


def check(document: pathlib.Path, part: str, known: str) -> None:
    """The part of a document between its two marks is what the code knows."""
    text = document.read_text()
    pattern = re.compile(rf"(<!-- {part}: [^\n]*-->\n).*?(<!-- end of {part} -->)", re.DOTALL)
    expected, found = pattern.subn(lambda m: f"{m[1]}\n{known}\n\n{m[2]}", text)
    assert found == 1
    check_file(document, expected)


def check_page(name: str, known: str) -> None:
    """A generated page is what the code knows."""
    mark = f"<!-- Generated by `make pages` from {GENERATED[name]}. Don't edit. -->"
    check_file(ROOT / "docs" / name, f"{mark}\n\n{known}\n")


def check_file(document: pathlib.Path, expected: str) -> None:
    if os.environ.get("MARRAM_WRITE_DOCS"):
        document.write_text(expected)
    is_current = document.read_text() == expected  # not in the assert: its diff would take long
    assert is_current, f"{document.name} is out of date: run `make pages`"


def test_the_resp_document_lists_every_command() -> None:
    check(RESP, "commands", command_tables())


@pytest.mark.parametrize(
    ("page", "sources"),
    [
        ("protocols/grpc.md", "refused.py calls.py forward.py feed.py grpc/*.py"),
        ("errors.md", "refused.py calls.py forward.py feed.py http/*.py grpc/*.py"),
    ],
)
def test_the_pages_list_every_error_code(page: str, sources: str) -> None:
    listeners = ROOT / "src" / "marram" / "server" / "listeners"
    used = re.compile(r'(?:Refused\(|: \()\d{3}, "(\w+)"')
    text = (ROOT / "docs" / page).read_text()
    files = [path for source in sources.split() for path in listeners.glob(source)]
    codes = {code for path in files for code in used.findall(path.read_text())}
    assert len(codes) > 10
    assert {code for code in codes if f"`{code}`" not in text} == set()


def test_the_page_about_etcd_lists_what_it_refuses() -> None:
    rows = ["| | |", "|---|---|", *(f"| `{name}` | {LACKS[name]} |" for name in sorted(LACKS))]
    check(ROOT / "docs" / "etcd.md", "lacks", "\n".join(rows))


def test_the_manual_lists_what_each_back_end_lacks() -> None:
    check(ROOT / "docs" / "handles.md", "lacks", backends.table())


def test_the_configuration_names_the_second_flag_of_an_option() -> None:
    assert "`--replica-of` or `--backup-of`" in configuration.page()


def test_the_reference_pages_are_current() -> None:
    check_page("api.md", python_api.page())
    check_page("command-line.md", command_line.page())
    check_page("configuration.md", configuration.page())


def test_the_reference_has_every_public_name() -> None:
    named = {name for names in python_api.SECTIONS.values() for name in names}
    named |= {cls.__name__ for cls in python_api.errors()}
    assert set(marram.__all__) - named == {"__version__", "WriteBatch"}


def test_the_reference_shows_how_to_make_an_object() -> None:
    page = python_api.page()
    worker = page.partition("### Worker\n")[2].partition("####")[0]
    assert "marram.Worker(" in worker and "concurrency: int = 1" in worker
    assert "* `concurrency`: " in worker
    assert "marram.Codec(encode: " in page
    assert "marram.Queue(" not in page and "To get one, use queue() of a handle." in page
    assert "take(timeout: Duration | None = None)" in page


def test_the_help_of_serve_has_every_option_under_a_heading(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert serve(["--help-all"]) == 0
    _, *parts = re.split(r"^(\S[^\n]*):\n(?=  -)", capsys.readouterr().out, flags=re.MULTILINE)
    heading_of = {
        flag: heading
        for heading, text in zip(parts[::2], parts[1::2], strict=True)
        for flag in re.findall(r"^  (--[\w-]+)", text, re.MULTILINE)
    }
    assert {option.flag for option in OPTIONS} <= heading_of.keys()
    assert (heading_of["--http-port"], heading_of["--http-keepalive-s"]) == ("Network", "Clients")
    assert list(heading_of.values()).count("Process") <= 5, "give new options a group in serve.py"


def test_the_page_about_errors_has_every_class() -> None:
    text = (ROOT / "docs" / "errors.md").read_text()
    classes = [name for name in marram.__all__ if isinstance(getattr(marram, name), type)]
    errors = [name for name in classes if issubclass(getattr(marram, name), marram.Error)]
    assert len(errors) > 20
    assert [name for name in errors if f"`{name}`" not in text and name != "Error"] == []


def test_each_page_is_in_exactly_one_index() -> None:
    pages = {*DOCS.rglob("*.md"), *ROOT.glob("*.md")} - {ROOT / "README.md"}
    listed = [page for index in INDEXES for page in (DOCS / index, *pages_of(index))]
    assert sorted(listed) == sorted(pages)


def labelled_pages() -> list[str]:
    """A link to a whole page gives it the row's label; a link to a section does not."""
    rows = re.findall(rf"^\| (?:{LABELS}) \|([^|]+)", LABEL_TABLE.read_text(), re.MULTILINE)
    return [posixpath.normpath(f"docs/{page}") for row in rows for page in WHOLE_PAGE.findall(row)]


def test_each_part_has_one_label_and_its_page_links_to_the_table() -> None:
    linking = [
        page.relative_to(ROOT).as_posix()
        for folder in ("docs", "deploy")
        for page in (ROOT / folder).rglob("*.md")
        if STATUS.match(page.read_text())
    ]
    assert sorted(linking) == sorted(labelled_pages())
    unlabelled = {page.removeprefix("docs/") for page in manual() if page not in linking}
    assert unlabelled == set(ABOUT_ALL_PARTS), "link to the labels, as docs/locks.md does"


def test_only_the_table_of_labels_gives_a_part_its_label() -> None:
    readme = ROOT / "README.md"
    assert "(docs/tested.md#labels)" in readme.read_text()
    pages = {readme, *DOCS.rglob("*.md"), *(ROOT / "deploy").rglob("*.md")} - {LABEL_TABLE}
    given = re.compile(rf"(?:\bis|\bare|\||Status:)\s+\[?(?:{LABELS})\b")
    assert sorted(page.name for page in pages if given.search(page.read_text())) == []


def test_a_page_of_the_manual_is_short_enough_to_read_at_once() -> None:
    too_long = {}
    for page in manual():
        prose = re.sub(r"(?ms)^```.*?^```$", "", (ROOT / page).read_text())
        words = sum(bool(re.search(r"\w", word)) for word in prose.split())
        if words > PAGE_WORDS_MAX:
            too_long[page] = words
    assert too_long == {}, "split the page or cut a topic; don't squeeze its sentences"


def test_a_guide_ends_with_its_guarantees_and_then_its_warnings() -> None:
    for page in manual():
        sections = re.findall(r"^## (.+)", (ROOT / page).read_text(), re.MULTILINE)
        ending = [title for title in ("Guarantees", "Warnings") if title in sections]
        assert sections[len(sections) - len(ending) :] == ending, page


def test_one_page_has_all_known_faults() -> None:
    pages = [page.name for page in DOCS.rglob("*.md") if "# Known faults\n" in page.read_text()]
    assert pages == ["known-faults.md"]


def test_the_manual_has_one_word_for_a_time_to_live() -> None:
    pages = [*manual(), *(f"docs/{name}" for name in GENERATED), "docs/protocols/resp.md"]
    others = re.compile(r"(?i)\b(?:expiry|expiration)\s+times?\b|\bdeadlines?\b")
    assert [page for page in pages if others.search((ROOT / page).read_text())] == []


def anchors_of(document: pathlib.Path) -> set[str]:
    """The names that code hosts give to a document's headings."""
    headings = re.findall(r"^#+ (.+)", document.read_text(), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def test_the_links_in_the_documents_lead_somewhere() -> None:
    folders = ("docs", "deploy", "benchmarks", "tests")
    broken = []
    for document in [*ROOT.glob("*.md"), *(p for f in folders for p in (ROOT / f).rglob("*.md"))]:
        for target, anchor in re.findall(r"\]\(([\w./-]*)(?:#([^)]+))?\)", document.read_text()):
            path = document.parent / target if target else document
            if not path.exists() or (anchor and anchor not in anchors_of(path)):
                broken.append(f"{document.relative_to(ROOT)}: {target}#{anchor}")
    assert broken == []


def test_the_pages_that_marram_names_exist() -> None:
    """Help texts, messages, docstrings and deployment files name pages by their paths."""
    files = [*(ROOT / "src").rglob("*.py"), *(ROOT / "src").rglob("*.js")]
    files += filter(pathlib.Path.is_file, (ROOT / "deploy").rglob("*"))
    named = {page for file in files for page in re.findall(r"docs/[\w/-]+\.md", file.read_text())}
    assert len(named) > 10
    assert [page for page in sorted(named) if not (ROOT / page).exists()] == []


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

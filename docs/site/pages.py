"""What makes a site of documents that are also read in the repository (mkdocs calls on_...).

Owns the navigation: the headings and lists of docs/README.md and docs/internals/README.md. Also
owns links that leave docs/: documents beside it become pages of the site, other files are named
without a link. The repository's README.md is the page "Overview", because the site's front page has
its name.

Threading: mkdocs's own.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from mkdocs.structure.files import File, Files

DOCS = Path(__file__).parents[1]
ROOT = DOCS.parent
OVERVIEW = "overview.md"
INTERNALS = "internals/README.md"
HISTORY = ("upgrade-steps.md", "CHANGELOG.md")
"""The search leaves these pages out, so that it finds the guide to a topic and not its past."""
CONTRIBUTORS_BOOST = 0.2
"""The search multiplies the score of a page for contributors by this, so guides come first."""
LINK = re.compile(r"\[([^]]+)\]\(([^)#\s]+)(#[^)]*)?\)")
LISTED = re.compile(r"^\* \[([^]]+)\]\(([^)#]+)\)", re.MULTILINE)


def on_config(config: Any) -> Any:
    """Give each part of the manual a tab, and one more to the pages for contributors."""
    parts = (DOCS / "README.md").read_text().split("\n## ")[1:]
    internals = sections_of((DOCS / INTERNALS).read_text(), "\n## ", (DOCS / INTERNALS).parent)
    config.nav = [
        {"Welcome": [{"The manual": "README.md"}, {"Overview": OVERVIEW}]},
        *({part.partition("\n")[0]: [*sections_of(part, "\n### ", DOCS)]} for part in parts),
        {"For contributors": [{"Contents": INTERNALS}, *internals]},
    ]
    return config


def sections_of(text: str, heading: str, folder: Path) -> Iterator[dict[str, list[dict[str, str]]]]:
    """Each such heading of an index is a section, and each item of its list a page."""
    for part in text.split(heading)[1:]:
        title, _, body = part.partition("\n")
        pages = [(name, (folder / page).resolve()) for name, page in LISTED.findall(body)]
        yield {title: [{name: name_in_site(path)} for name, path in pages]}


def on_files(files: Files, config: Any) -> Files:
    """Documents beside docs/ are pages, too."""
    for path in ROOT.glob("*.md"):
        files.append(File.generated(config, name_in_site(path), abs_src_path=str(path)))
    return files


def name_in_site(path: Path) -> str:
    """The name of the page for a document in docs/ or beside it."""
    if path.is_relative_to(DOCS):
        return path.relative_to(DOCS).as_posix()
    return OVERVIEW if path.name == "README.md" else path.name


def is_for_contributors(path: Path) -> bool:
    """Whether the contents for contributors list this document."""
    contents = DOCS / INTERNALS
    listed = LISTED.findall(contents.read_text())
    return any((contents.parent / page).resolve() == path.resolve() for _, page in listed)


def on_page_markdown(markdown: str, page: Any, **_: Any) -> str:
    """Links as the site has them; marks that only the tests read are removed."""
    here = Path(page.file.abs_src_path)
    if here.name in HISTORY:
        page.meta["search"] = {"exclude": True}
    elif is_for_contributors(here):
        page.meta["search"] = {"boost": CONTRIBUTORS_BOOST}
    up = "../" * page.file.src_uri.count("/")

    def link(match: re.Match[str]) -> str:
        text, target, anchor = match.groups("")
        found = (here.parent / target).resolve()
        if ":" in target or not found.exists():  # elsewhere; or no link, but code
            return match[0]
        is_beside = found.parent == ROOT and found.suffix == ".md"
        if is_beside or (found.is_relative_to(DOCS) and found.is_file()):
            return f"[{text}]({up}{name_in_site(found)}{anchor})"
        return text if "`" in text else f"`{found.relative_to(ROOT)}`"

    return LINK.sub(link, re.sub(r"^(```\w+) no-run$", r"\1", markdown, flags=re.MULTILINE))

"""The examples of docs/adapters.md run, with the libraries that they are for."""

from __future__ import annotations

import re
import tomllib
from pathlib import Path

from tests.repo.reader import Block, reading

USES_THE_SETTINGS = """
import os
os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
from django.core.cache import cache
try:
    from django.tasks import default_task_backend
except ImportError:
    from django_tasks import default_task_backend
print(cache.get_or_set("answer", 42))  # 42
print(default_task_backend.supports_defer, default_task_backend.supports_priority)  # True True
"""


def test_the_page_about_adapters_does_what_it_shows(tmp_path: Path) -> None:
    with reading(tmp_path) as reader:
        reader.follow("docs/adapters.md")
        reader.do(Block("python", "", "", USES_THE_SETTINGS))


def test_the_page_names_the_oldest_versions_that_are_tested() -> None:
    root = Path(__file__).parents[2]
    rows = re.findall(
        r"^\| `(.+)` \| ([\d.]+) \|$",
        (root / "docs/adapters.md").read_text().partition("## Versions")[2],
        re.M,
    )
    extras = tomllib.loads((root / "pyproject.toml").read_text())["project"][
        "optional-dependencies"
    ]
    tested = {line.partition(";")[0] for line in extras["dev-adapters"]}
    assert rows
    assert {">=".join(row) for row in rows} <= tested

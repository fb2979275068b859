"""Generate the modules for threads from their twins for asyncio.

    python tools/generate.py            rewrite the generated modules
    python tools/generate.py --check    only list those that are out of date; exit status 1 if any

There is one rule: aio_NAME.py becomes NAME.py, as a whole, through the replacements in RULE. The
results are committed as ordinary source, so that editors, type checkers and help() see real
signatures. What differs between threads and asyncio in more than these words is written by hand,
in a base class or a subclass.
"""

from __future__ import annotations

import argparse
import re
import subprocess
import sys
from pathlib import Path

SOURCE = Path(__file__).parents[1] / "src" / "marram"

TWINS = (
    "api/aio_handle.py",
    "api/client/aio_key_calls.py",
    "api/client/aio_remote.py",
    "api/handles/aio_element_methods.py",
    "api/handles/aio_operations.py",
    "api/handles/aio_readers.py",
    "api/typed/aio_methods.py",
    "api/typed/aio_part_methods.py",
    "api/typed/aio_scans.py",
    "shared/aio_forwarding.py",
)

RULE = (
    (r"\b(async|await) ", ""),
    (r"\b(async|aio)_|Async(?=[A-Z])", ""),
    (r"\bopen_async\b", "open"),
    (r"(?<=__)a(enter|exit|iter|next)(?=__)|\ba(next)\b", r"\1\2"),
    (r"\b(?:Awaitable|Opening)\[(\w+)\](?: \| \1)?", r"\1"),
    (r"\bOpening\((\w+)\)", r"\1()"),
    (r"\bfor asyncio\b", "for threads"),
)
"""Regular expressions, and what replaces them."""


def twin_of(source: Path) -> Path:
    """Return the path of the module that is generated from this one."""
    return source.with_name(source.name.removeprefix("aio_"))


def text_of(source: Path) -> str:
    """Return the text that the twin of a module should have."""
    text = source.read_text()
    for pattern, replacement in RULE:
        text = re.sub(pattern, replacement, text)
    text = f"# Generated from {source.name} by tools/generate.py. Don't edit.\n{text}"
    text = ruff(twin_of(source), text, "check", "--fix-only", "--select", "I,F401")
    return ruff(twin_of(source), text, "format")


def ruff(path: Path, text: str, *arguments: str) -> str:
    """Pass the text of a file through ruff, with the project's settings."""
    command = [sys.executable, "-m", "ruff", *arguments, "-q", "--stdin-filename", str(path), "-"]
    return subprocess.check_output(command, input=text, text=True, cwd=SOURCE.parents[1])


def main() -> int:
    """Rewrite or check the files; return the exit status."""
    parser = argparse.ArgumentParser(description="Generate the modules for threads.")
    parser.add_argument("--check", action="store_true", help="only list what is out of date")
    only_checks = parser.parse_args().check
    status = 0
    for name in TWINS:
        twin, text = twin_of(SOURCE / name), text_of(SOURCE / name)
        if twin.exists() and text == twin.read_text():
            continue
        if only_checks:
            print(f"{twin} is out of date: run `python tools/generate.py`")
            status = 1
        else:
            twin.write_text(text)
            print(f"wrote {twin}")
    return status


if __name__ == "__main__":
    sys.exit(main())

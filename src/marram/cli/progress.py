"""Progress bars, shown only on a terminal.

Owns the bar's look. A long operation gets a callback, and calls it with (done, total).

Threading: call show() on the main thread, and its callback from any thread.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from importlib.util import find_spec

Callback = Callable[[int, int], None]


@contextmanager
def show(title: str, *, size: bool = False) -> Iterator[Callback | None]:
    """Show a bar on stderr, and yield its callback. Yields None without a terminal or rich.

    size: done and total are bytes.
    """
    if not sys.stderr.isatty() or not find_spec("rich"):
        yield None
        return
    from rich.console import Console
    from rich.progress import (
        BarColumn,
        DownloadColumn,
        MofNCompleteColumn,
        Progress,
        TaskProgressColumn,
        TextColumn,
        TimeRemainingColumn,
    )

    columns = (
        TextColumn("{task.description}"),
        BarColumn(),
        TaskProgressColumn(),
        DownloadColumn(binary_units=True) if size else MofNCompleteColumn(),
        TimeRemainingColumn(),
    )
    with Progress(*columns, console=Console(stderr=True), transient=True) as progress:
        task = progress.add_task(title, total=None)
        yield lambda done, total: progress.update(task, completed=done, total=total or None)

"""python -m benchmarks server|embedded|replication|plot: `marram bench`, out of a checkout.

Threading: the main thread.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence

import click

from marram.errors import Error
from marram.lab.bench.command import bench


def main(words: Sequence[str] | None = None) -> int:
    """Run a command line; the exit code."""
    words = sys.argv[1:] if words is None else words
    try:
        return bench(words or ["--help"], "python -m benchmarks", standalone_mode=False) or 0
    except click.Abort:
        return 130
    except click.ClickException as error:
        error.show()
        return error.exit_code
    except ModuleNotFoundError as error:
        click.echo(f"Error: {error.name} is not installed: make install", err=True)
    except (Error, OSError) as error:
        click.echo(f"Error: {error}", err=True)
    return 1


if __name__ == "__main__":
    sys.exit(main())

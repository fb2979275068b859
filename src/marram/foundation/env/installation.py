"""The command that adds an extra to this installation of marram, for error messages.

Threading: any thread.
"""

from __future__ import annotations

import os
import sys


def install_command(extra: str) -> str:
    """Return the command that installs an extra. An environment that uv has made has no pip."""
    try:
        with open(os.path.join(sys.prefix, "pyvenv.cfg"), "rb") as file:
            is_of_uv = any(line.startswith(b"uv = ") for line in file)
    except OSError:
        is_of_uv = False
    installer = f'uv pip install --python "{sys.executable}"' if is_of_uv else "pip install"
    return f'{installer} "marram[{extra}]"'

"""The commands that add an extra or a package to this installation, for error messages.

They name the running interpreter: after `pipx install`, a plain `pip` is another Python's.

Threading: any thread.
"""

from __future__ import annotations

import os
import sys


def install_command(extra: str) -> str:
    """Return the command that installs one of marram's extras."""
    return pip_command(f'"marram[{extra}]"')


def pip_command(package: str) -> str:
    """Return the command that installs a package: uv in environments of uv, which lack pip."""
    try:
        with open(os.path.join(sys.prefix, "pyvenv.cfg"), "rb") as file:
            is_of_uv = any(line.startswith(b"uv = ") for line in file)
    except OSError:
        is_of_uv = False
    if is_of_uv:
        return f'uv pip install --python "{sys.executable}" {package}'
    python = sys.executable or "python"
    # Quote the path only if necessary, because PowerShell does not run a quoted name.
    quote = '"' if " " in python else ""
    return f"{quote}{python}{quote} -m pip install {package}"

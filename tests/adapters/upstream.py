"""The tests that other projects have for what plugs into them, out of their released sources."""

from __future__ import annotations

import shutil
import subprocess
import sys
import tempfile
from importlib.metadata import version
from pathlib import Path
from types import ModuleType

import pytest


def sources(package: str) -> Path:
    """The released sources of a package, of the version that is installed: its tests are in there.

    pip fetches them once, into the environment that runs the tests: `make test-adapters` does that
    before it begins, since several processes collect the tests.
    """
    folder = Path(sys.prefix, "sources", f"{package}-{version(package)}")
    if not folder.exists():
        with tempfile.TemporaryDirectory(dir=sys.prefix) as fetched:
            wanted = f"{package}=={version(package)}"
            command = [sys.executable, "-m", "pip", "download", "--quiet", "--no-deps"]
            run = subprocess.run(
                [*command, "--no-binary", package, "--dest", fetched, wanted],
                capture_output=True,
                text=True,
                check=False,
            )
            if run.returncode:
                last = run.stderr.strip().splitlines()[-1:]
                pytest.skip(f"no sources of {wanted}: {last}", allow_module_level=True)
            (archive,) = Path(fetched).glob("*.tar.gz")
            shutil.unpack_archive(archive, f"{fetched}/all", filter="data")
            (unpacked,) = Path(fetched, "all").iterdir()
            folder.parent.mkdir(exist_ok=True)
            unpacked.rename(folder)
    return folder


class UpstreamTests:
    """Within the context `import tests...` means a package's own tests: several call theirs so."""

    def __init__(self, package: str) -> None:
        """package: as sources() takes it."""
        self._folder = str(sources(package))
        self._modules: dict[str, ModuleType] = {}

    def __enter__(self) -> None:
        sys.path.insert(0, self._folder)
        self._swap_modules()

    def __exit__(self, *exc: object) -> None:
        sys.path.remove(self._folder)
        self._swap_modules()

    def _swap_modules(self) -> None:
        """Exchange the package's tests and marram's own in sys.modules."""
        names = [name for name in sys.modules if name.split(".")[0] == "tests"]
        taken = {name: sys.modules.pop(name) for name in names}
        sys.modules.update(self._modules)
        self._modules = taken


if __name__ == "__main__":
    for name in ("django", "openai-agents", "requests-cache"):
        sources(name)

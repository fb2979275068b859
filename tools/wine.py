"""Windows' Python on Linux for x86-64, under Wine, for `make test-windows`.

    python tools/wine.py install           set up what is missing, and install marram's pure wheel
    python tools/wine.py python ARGUMENTS  run python.exe, and then end what it has left running

Wine comes from apt, if it is missing and this runs as root. Python comes from conda-forge, which
needs micromamba, mamba or conda; WINDOWS_PYTHON chooses its version. All but Wine itself is kept
in the virtual environment that runs this script.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

ROOT = Path(__file__).resolve().parents[1]
VERSION = os.environ.get("WINDOWS_PYTHON", "3.11")
HOME = Path(sys.prefix, f"windows-{VERSION}")
PYTHON = HOME / "python"
PIP = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check"]

VARIABLES = {
    **{
        name: text
        for name, text in os.environ.items()
        if not name.startswith(("PYTHON", "MARRAM_", "PIP_")) and not name.endswith("DISPLAY")
    },
    "WINEPREFIX": str(HOME / "wine"),
    "WINEPATH": f"Z:{PYTHON};Z:{PYTHON}/Library/bin",
    "WINEDEBUG": "-all",
    # No .NET, no browser, no entries in the user's menus, and no debugger that waits after a crash.
    "WINEDLLOVERRIDES": "mscoree,mshtml,winemenubuilder.exe,winedbg.exe=",
    "LC_ALL": "C.UTF-8",  # how Wine encodes the names of files
    "PYTHONPYCACHEPREFIX": f"Z:{HOME}/pycache",
    "PYTHONIOENCODING": "utf-8",
}


def find(*names: str) -> str | None:
    """Return the first of these programs that is installed. Debian keeps Wine's off the path."""
    path = f"/usr/lib/wine:{os.environ['PATH']}"
    return next(filter(None, (shutil.which(name, path=path) for name in names)), None)


def wine() -> str:
    return find("wine64", "wine") or sys.exit("Wine is missing: apt install wine wine64")


def fixed_addresses() -> list[str]:
    """Return the prefix that runs a command without address randomization, if that is allowed.

    Debian's Wine has no preloader. So a random heap may cover 0x7ffe0000, which Wine needs for
    Windows' shared data, and that process fails to start.
    """
    prefix = ["setarch", "--addr-no-randomize"]
    is_allowed = find("setarch") and subprocess.call([*prefix, "true"]) == 0
    return prefix if is_allowed else []


def quietly(*command: str, check: bool = True) -> None:
    """Run a program of Wine's without pipes, which the services that it starts would keep open."""
    streams = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.DEVNULL)
    subprocess.run(command, env=VARIABLES, check=check, **streams)


def end_processes() -> None:
    """End the Windows processes of HOME, and no others."""
    for flag in ("--kill", "--wait"):
        quietly(find("wineserver") or "wineserver", flag, check=False)


def python(*arguments: str) -> int:
    """Run python.exe; return its exit code. It gets pipes, because it cannot use a Linux file."""
    command = [*fixed_addresses(), wine(), str(PYTHON / "python.exe"), *arguments]
    quietly(wine(), "cmd", "/c", "exit")  # starts the services
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as copier:
        try:
            streams = {"input": b"", "stdout": copier.stdin, "stderr": copier.stdin}
            return subprocess.run(command, env=VARIABLES, check=False, **streams).returncode
        finally:
            end_processes()


def install_wine() -> None:
    if not find("wine64", "wine") and find("apt-get") and os.geteuid() == 0:
        variables = {**os.environ, "DEBIAN_FRONTEND": "noninteractive"}
        for words in ("update", "install --yes --no-install-recommends wine wine64"):
            command = ["apt-get", "-qq", *words.split()]
            subprocess.run(command, env=variables, stdout=subprocess.DEVNULL, check=True)


def install_python() -> None:
    conda = find("micromamba", "mamba", "conda")
    if conda is None:
        sys.exit("Windows' Python comes from conda-forge, which needs micromamba, mamba or conda")
    shutil.rmtree(HOME, ignore_errors=True)  # what an interrupted call has left
    command = [conda, "create", "--quiet", "--yes", "--prefix", str(PYTHON), "--platform", "win-64"]
    command += ["--override-channels", "--channel", "conda-forge", f"python={VERSION}"]
    subprocess.run(command, env={**os.environ, "MAMBA_PYC": "false"}, check=True)
    # From 3.12 on, `platform` asks WMI if it has this module, and that crashes Wine 8.
    (PYTHON / "DLLs" / "_wmi.pyd").unlink(missing_ok=True)
    quietly(wine(), "wineboot", "--init")
    quietly(wine(), "winecfg", "-v", "win10")


def build_wheel(folder: Path) -> Path:
    """Build the pure wheel from a copy of the sources, so that no earlier build gets into it."""
    built = shutil.ignore_patterns("*.so", "__pycache__", "*.egg-info")
    shutil.copytree(ROOT / "src", folder / "src", ignore=built)
    for name in ("pyproject.toml", "setup.py", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, folder)
    command = [*PIP, "wheel", "--no-deps", "--no-build-isolation", "--wheel-dir", folder, folder]
    subprocess.run(command, env={**os.environ, "MARRAM_PURE": "1"}, check=True)
    return next(folder.glob("marram-*-none-any.whl"))


def install_marram() -> int:
    """Download on Linux, whose pip has the user's settings, and install with Windows' pip."""
    with TemporaryDirectory() as folder:
        wheel = build_wheel(Path(folder))
        wanted = f"{wheel}[test-windows]"
        command = [*PIP, "download", "--platform", "win_amd64", "--python-version", VERSION]
        command += ["--constraint", ROOT / "tests" / "constraints.txt"]
        subprocess.run(
            [*command, "--only-binary", ":all:", "-d", folder, wanted, "pip"], check=True
        )
        for earlier in (PYTHON / "Lib" / "site-packages").glob("marram*"):
            shutil.rmtree(earlier)  # it has the same version
        pip = f"Z:{next(Path(folder).glob('pip-*.whl'))}/pip"
        flags = "--quiet --no-index --no-compile --no-warn-script-location --find-links"
        return python(pip, "install", *flags.split(), f"Z:{folder}", f"Z:{wanted}")


def install() -> int:
    install_wine()
    if not (HOME / "made").exists():
        install_python()
        (HOME / "made").touch()
    return install_marram()


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["install"]:
            sys.exit(install())
        case ["python", *rest]:
            sys.exit(python(*rest))
        case _:
            sys.exit(__doc__)

"""Build the files of a release in dist/, without containers, and try each wheel (`make wheels`).

    python tools/wheels.py                              the sdist, and all wheels that can be built
    python tools/wheels.py cp313-manylinux_aarch64 any  the sdist, and only these wheels

Cython runs once, for the sdist. Every wheel is built from that sdist, so a compiled one costs
two to four minutes of processor time. A wheel gets to dist/ only after it was installed in an empty
environment of its own Python, and passed try_wheel.py there.

    a target needs      from
    its Python          build/pythons/TARGET, a prefix with bin/ and include/. A missing one is
                        fetched from conda-forge, which has none for musl.
    its C compiler      apt install gcc-aarch64-linux-gnu, or musl-tools
    an emulator         apt install qemu-user, if it is for another processor

A target that lacks one of these is left out, with the reason. That is an error if it was named.

Not here: what is compiled, and how (setup.py).
"""

from __future__ import annotations

import os
import platform
import shutil
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

ROOT = Path(__file__).resolve().parents[1]
DIST = ROOT / "dist"
PYTHONS = ROOT / "build" / "pythons"

VERSIONS = ("3.11", "3.12", "3.13", "3.14")
SYSTEMS = (("manylinux", "x86_64"), ("manylinux", "aarch64"), ("musllinux", "x86_64"))
PURE = "any"
"""The name of py3-none-any, which pip takes where no compiled wheel fits."""


class Missing(Exception):
    """A target cannot be built on this machine: what it lacks, and how to get that."""


@dataclass(frozen=True)
class Target:
    """One compiled wheel."""

    version: str
    policy: str
    machine: str

    @property
    def tag(self) -> str:
        return "cp" + self.version.replace(".", "")

    @property
    def name(self) -> str:
        """The name that cibuildwheel has for it, too."""
        return f"{self.tag}-{self.policy}_{self.machine}"

    def compiler(self) -> str:
        """The C compiler. Raises Missing."""
        if self.policy == "musllinux":
            return program(f"{self.machine}-linux-musl-gcc", "musl-tools")
        if self.machine == platform.machine():
            return program("gcc", "gcc")
        name = f"{self.machine}-linux-gnu"
        return program(f"{name}-gcc", f"gcc-{name}".replace("_", "-"))

    def emulator(self) -> list[str]:
        """What precedes the target's programs in a command. Raises Missing."""
        if self.machine == platform.machine():
            return []
        qemu = program(f"qemu-{self.machine}", "qemu-user")
        return [qemu, "-L", f"/usr/{self.machine}-linux-gnu"]  # the cross compiler's C library

    def python(self) -> Path:
        """The interpreter, which is fetched if necessary. Raises Missing."""
        prefix = PYTHONS / self.name
        python = prefix / "bin" / f"python{self.version}"
        if python.exists():
            return python
        conda = next(filter(None, map(shutil.which, ("micromamba", "mamba", "conda"))), None)
        if self.policy == "musllinux" or conda is None:
            how = "" if self.policy == "musllinux" else ", or install micromamba, which fetches it"
            raise Missing(f"there is no {python}: put a Python there{how}")
        subdir = "linux-64" if self.machine == "x86_64" else f"linux-{self.machine}"
        try:
            run(
                conda,
                "create",
                "--quiet",
                "--yes",
                "--prefix",
                prefix,
                "--override-channels",
                "-c",
                "conda-forge",
                f"python={self.version}",
                CONDA_SUBDIR=subdir,
            )
        except subprocess.CalledProcessError:
            raise Missing(f"{conda} could not fetch its Python") from None
        return python


TARGETS = {
    target.name: target
    for target in (Target(version, *system) for system in SYSTEMS for version in VERSIONS)
}


def program(name: str, package: str) -> str:
    if shutil.which(name) is None:
        raise Missing(f"there is no {name}: apt install {package}")
    return name


def run(*command: str | Path, cwd: Path = ROOT, **variables: str) -> str:
    """Run a command and return its output, which is shown only if it fails."""
    inherited = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith("MARRAM_") and name != "PYTHONPATH"
    }
    # auditwheel looks for patchelf on PATH.
    inherited["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    done = subprocess.run(
        command,
        cwd=cwd,
        env=inherited | variables,
        text=True,
        check=False,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    )
    if done.returncode:
        print(done.stdout[-4000:], file=sys.stderr)
    done.check_returncode()
    return done.stdout.strip()


def module(*command: str | Path, **variables: str) -> str:
    return run(sys.executable, "-m", *command, **variables)


def build_sdist(work: Path) -> Path:
    run(sys.executable, "setup.py", "--quiet", "sdist", "--dist-dir", work)
    return Path(shutil.copy(next(work.glob("*.tar.gz")), DIST))


def build_wheel(sdist: Path, work: Path, **variables: str) -> Path:
    module(
        "pip",
        "wheel",
        "--no-deps",
        "--no-build-isolation",
        "--no-cache-dir",
        "--no-index",
        "--wheel-dir",
        work,
        sdist,
        **variables,
    )
    return next(work.glob("*.whl"))


def build_compiled(sdist: Path, work: Path, target: Target) -> Path:
    """This Python drives every build. The target's only lends its headers and its file suffix."""
    compiler, emulator, python = target.compiler(), target.emulator(), target.python()
    ask = "from sysconfig import *; print(get_path('include')); print(get_config_var('EXT_SUFFIX'))"
    headers, suffix = run(*emulator, python, "-c", ask).splitlines()[-2:]
    build_wheel(
        sdist,
        work,
        MARRAM_REQUIRE_COMPILED="1",
        CC=compiler,
        LDSHARED=f"{compiler} -shared -s",
        CFLAGS=f"-DNDEBUG -fwrapv -I{headers}",
        SETUPTOOLS_EXT_SUFFIX=suffix,
    )
    system = "musllinux_1_2" if target.policy == "musllinux" else "linux"
    module(
        "wheel",
        "tags",
        "--remove",
        "--python-tag",
        target.tag,
        "--abi-tag",
        target.tag,
        "--platform-tag",
        f"{system}_{target.machine}",
        *work.glob("*.whl"),
    )
    if target.policy == "musllinux":  # auditwheel can't find musl on a glibc system
        return next(work.glob("*.whl"))
    # auditwheel finds the oldest C library that the modules run with, and names the wheel by it.
    module("auditwheel", "repair", "--wheel-dir", work / "repaired", *work.glob("*.whl"))
    return next((work / "repaired").glob("*.whl"))


def try_wheel(wheel: Path, work: Path, python: Path, emulator: list[str], state: str) -> float:
    """Install the wheel in an empty environment, and use it. Returns the seconds of installing."""
    run(*emulator, python, "-m", "venv", "--without-pip", work / "venv")
    python = work / "venv" / "bin" / "python"
    install = ["install", "--no-index", "--no-compile", wheel]
    started = time.monotonic()
    if emulator:  # pip would start the other processor's Python, which only binfmt_misc allows
        tag, _, system = wheel.stem.split("-")[-3:]
        packages = next((work / "venv" / "lib").glob("python3*/site-packages"))
        module(
            "pip",
            *install,
            "--target",
            packages,
            "--python-version",
            tag.removeprefix("cp"),
            "--platform",
            system.split(".")[0],
            "--no-deps",
        )
    else:
        module("pip", "--python", python, *install)
    seconds = time.monotonic() - started
    alone = ["--one-process"] if emulator else []
    run(*emulator, python, ROOT / "tools" / "try_wheel.py", state, *alone, cwd=work)
    return seconds


def release_wheel(name: str, sdist: Path, work: Path) -> str:
    """Build a wheel, try it, and put it in dist/. Returns a line about it. Raises Missing."""
    if name == PURE:
        wheel, emulator = build_wheel(sdist, work, MARRAM_PURE="1"), []
        seconds = try_wheel(wheel, work, Path(sys.executable), emulator, "interpreted")
    else:
        target = TARGETS[name]
        wheel, emulator = build_compiled(sdist, work, target), target.emulator()
        seconds = try_wheel(wheel, work, target.python(), emulator, "compiled")
    shutil.copy(wheel, DIST)
    how = f"under {emulator[0]}" if emulator else "natively"
    return f"{described(wheel)}, installed in {seconds:.1f} s, tried {how}"


def described(file: Path) -> str:
    return f"dist/{file.name}: {file.stat().st_size / 1e6:.1f} MB"


def main(names: list[str]) -> int:
    known = [PURE, *TARGETS]
    if unknown := [name for name in names if name not in known]:
        sys.exit(f"there is no target {unknown[0]}; choose from: {' '.join(known)}")
    if not names:  # what is there afterwards is one release, and can be published as it is
        shutil.rmtree(DIST, ignore_errors=True)
    DIST.mkdir(exist_ok=True)
    status = 0
    with TemporaryDirectory() as work:
        sdist = build_sdist(Path(work))
    print(described(sdist), flush=True)
    for name in names or known:
        with TemporaryDirectory() as work:
            try:
                print(release_wheel(name, sdist, Path(work)), flush=True)
            except Missing as missing:
                print(f"{name} is left out: {missing}", flush=True)
                status |= bool(names)
            except subprocess.CalledProcessError as error:
                print(f"{name} FAILED: {' '.join(map(str, error.cmd))}", flush=True)
                status = 1
    return status


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

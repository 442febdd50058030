"""An emulated aarch64 machine with Debian's kernel, Python and bubblewrap, and this checkout's package.

QEMU emulates the whole machine, because its user mode has neither seccomp nor Landlock. All files are in
the initramfs, so the kernel needs no modules. Packages are only unpacked: no aarch64 code runs on the host.
"""

from __future__ import annotations

import fcntl
import hashlib
import json
import os
import shutil
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path

import msgspec

from accord.programs.locate import install_directory
from accord.sandbox.launch.native_library import BUILD_COMMAND
from tests.support.conda_programs import install_for_tests
from tests.support.debian import unpack_packages
from tests.support.paths import ROOT
from tests.support.requirements import require

_SUITE = "trixie"
_PYTHON_VERSION = "3.13"
_GLIBC_MINOR_VERSION = 41
_SYSTEM_PACKAGES = (
    "base-files",
    "bubblewrap",
    "busybox-static",
    "coreutils",
    "dash",
    "libstdc++6",
    "python3",
    "util-linux",
)
_SITE_PACKAGES = f"usr/local/lib/python{_PYTHON_VERSION}/dist-packages"
_GUEST_FILES = Path(__file__).with_name("aarch64_guest")
_TIMEOUT_SECONDS = 1200


class Outcome(msgspec.Struct, frozen=True):
    """How a script ended in the machine."""

    exit_code: int
    stdout: str
    stderr: str


def run_on_aarch64(kernel_suite: str, scripts: Mapping[str, str]) -> dict[str, Outcome]:
    """Boot the kernel of a Debian release, run the shell scripts as root, and return their outcomes by name.

    Each script starts in an empty directory that all users may read. The ordinary user is ``user``.
    """
    require("root", "x86-64", "mmdebstrap", "busybox")
    emulator = _build_once("qemu", _SUITE, _unpack_emulator)
    kernel = _build_once("kernel", kernel_suite, partial(_unpack_kernel, kernel_suite))
    system = _build_once("system", (_SUITE, _SYSTEM_PACKAGES), _unpack_system)
    pins = (ROOT / "constraints.txt").read_text()
    wheels = _build_once("wheels", (_SUITE, _read_requirements(), pins), _install_wheels)
    with tempfile.TemporaryDirectory(prefix="accord-aarch64-") as directory:
        own_files = Path(directory, "files")
        _write_own_files(own_files, scripts)
        initramfs = Path(directory, "initramfs")
        for tree in (system, wheels, own_files):
            _append_archive(tree, initramfs)
        console = _boot(emulator, kernel / "vmlinuz", initramfs)
    _, marker, report = console.partition("outcomes: ")
    assert marker, f"The machine did not finish:\n{console}"
    return msgspec.json.decode(report.splitlines()[0], type=dict[str, Outcome])


def _build_once(name: str, inputs: object, build: Callable[[Path], None]) -> Path:
    """Return the directory that ``build`` creates. It is kept for the machine, by its ``inputs``."""
    cache = install_directory() / "tests/aarch64"
    cache.mkdir(parents=True, exist_ok=True)
    digest = hashlib.sha256(repr(inputs).encode()).hexdigest()[:12]
    target = cache / f"{name}-{digest}"
    with (cache / ".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not target.exists():
            with tempfile.TemporaryDirectory(dir=cache) as staging:
                tree = Path(staging, name)
                build(tree)
                tree.rename(target)
    return target


def _unpack_emulator(target: Path) -> None:
    unpack_packages(_SUITE, "amd64", target, "qemu-system-arm")


def _unpack_kernel(suite: str, target: Path) -> None:
    packages = target.with_name("packages")
    unpack_packages(suite, "arm64", packages, "linux-image-arm64")
    (image,) = packages.glob("boot/vmlinuz-*")
    target.mkdir()
    image.rename(target / "vmlinuz")


def _unpack_system(target: Path) -> None:
    unpack_packages(_SUITE, "arm64", target, *_SYSTEM_PACKAGES)
    _compile_bytecode(target / f"usr/lib/python{_PYTHON_VERSION}")


def _read_requirements() -> list[str]:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    return [*project["dependencies"], *project["optional-dependencies"]["server"]]


def _install_wheels(target: Path) -> None:
    # pip evaluates markers, such as python_version, for the interpreter that runs it.
    argv = [sys.executable, "-m", "pip", f"--python={_install_host_python()}", "install", "--quiet"]
    argv += [f"--target={target / _SITE_PACKAGES}", f"--constraint={ROOT / 'constraints.txt'}"]
    argv += ["--only-binary=:all:", "--no-compile", "--platform=manylinux2014_aarch64"]
    # pip does not derive the tags of older glibc versions from a newer one.
    for minor in range(17, _GLIBC_MINOR_VERSION + 1):
        argv.append(f"--platform=manylinux_2_{minor}_aarch64")
    # Not a reason to skip: a pinned version without a wheel for aarch64 is a bug.
    subprocess.run([*argv, *_read_requirements()], check=True, umask=0o022)
    _compile_bytecode(target)


def _install_host_python() -> Path:
    """Return an interpreter for the host that has the version of the emulated machine's."""
    programs = install_for_tests(f"bare-python-{_PYTHON_VERSION}", f"python {_PYTHON_VERSION}.*")
    return programs / "python3"


def _compile_bytecode(directory: Path) -> None:
    """Bytecode is the same on every architecture, and compiling it under emulation would take minutes."""
    argv = [str(_install_host_python()), "-m", "compileall", "-q", str(directory)]
    subprocess.run(argv, check=True, umask=0o022)


def _write_own_files(target: Path, scripts: Mapping[str, str]) -> None:
    """Create the files that are not cached: the package, the init program and the scripts."""
    shutil.copytree(_GUEST_FILES, target)
    package = target / _SITE_PACKAGES / "accord"
    shutil.copytree(ROOT / "src/accord", package, ignore=shutil.ignore_patterns("__pycache__"))
    # This stores the native init in the copy, as the wheel has it.
    env = os.environ | {"PYTHONDONTWRITEBYTECODE": "1"}
    subprocess.run([*BUILD_COMMAND, "--portable"], cwd=package.parent, env=env, check=True)
    _compile_bytecode(package)
    (target / "scripts.json").write_text(json.dumps(scripts))
    # The ordinary user must be able to read them, whatever the umask of the checkout.
    subprocess.run(["chmod", "-R", "u=rwX,go=rX", target], check=True)


def _append_archive(tree: Path, initramfs: Path) -> None:
    """The kernel unpacks consecutive archives into the same file system."""
    names = subprocess.check_output(["find", "."], cwd=tree)
    argv = ["busybox", "cpio", "-o", "-H", "newc", "-R", "0:0"]
    with initramfs.open("ab") as archive:
        subprocess.run(argv, input=names, stdout=archive, cwd=tree, check=True)


def _boot(emulator: Path, kernel: Path, initramfs: Path) -> str:
    """Run the machine until it powers off, and return the output of its console."""
    libraries = emulator / "usr/lib/x86_64-linux-gnu"
    # With its own loader and libraries, because the host may have an older glibc.
    argv: list[str | Path] = [libraries / "ld-linux-x86-64.so.2", "--library-path", libraries]
    argv += [emulator / "usr/bin/qemu-system-aarch64", "-accel", "tcg", "-machine", "virt"]
    # This processor has no pointer authentication, which is slow to emulate.
    argv += ["-cpu", "cortex-a72", "-m", "2048"]
    # The machine's clock counts instructions, so time limits hold however slow the emulation is.
    argv += ["-icount", "shift=0,sleep=off"]
    argv += ["-nodefaults", "-display", "none", "-serial", "stdio", "-no-reboot"]
    argv += ["-kernel", kernel, "-initrd", initramfs]
    argv += ["-append", "console=ttyAMA0 quiet panic=-1 mitigations=off cryptomgr.notests"]
    return subprocess.check_output(
        argv, stdin=subprocess.DEVNULL, text=True, errors="replace", timeout=_TIMEOUT_SECONDS
    )

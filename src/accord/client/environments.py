"""Builds Python environments for tasks by resolving and installing packages on the local machine."""

from __future__ import annotations

import gzip
import hashlib
import io
import os
import platform
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

from accord.client.api import Client
from accord.client.errors import AccordClientError, Forbidden

LOCAL_PYTHON_VERSION = f"{sys.version_info.major}.{sys.version_info.minor}"
_LOCAL_MACHINE = {"arm64": "aarch64", "AMD64": "x86_64"}.get(platform.machine(), platform.machine())
_RATTLER_REQUIREMENT = "py-rattler==0.30.2"
"""The library that downloads Python. Pinned, because its interface changes often."""
MAX_WHEEL_GLIBC = (2, 28)
_GLIBC_MINOR_VERSIONS = range(MAX_WHEEL_GLIBC[1], 16, -1)
"""The glibc versions whose wheels are accepted. Debian 10 has 2.28."""
_STDERR_FD = 2
"""The descriptor that receives installer output. In a notebook, ``sys.stderr`` is not a real file."""
_PROGRESS_INTERVAL_SECONDS = 5.0

_T = TypeVar("_T")


class _StepProgress:
    """Prints a step's name to stderr, and then every few seconds how much of it is done.

    Plain lines work in a terminal, a log and a notebook alike.
    """

    def __init__(self, name: str, total: int) -> None:
        self._name = name
        self._total = max(1, total)
        self._printed_at = _read_clock()
        print_step(name)

    def update(self, done: int) -> None:
        if (now := _read_clock()) - self._printed_at >= _PROGRESS_INTERVAL_SECONDS:
            self._printed_at = now
            print_step(f"{self._name}: {100 * done // self._total} %")


def _read_clock() -> float:
    return time.monotonic()  # noqa: TID251  # the client has no Clock


def print_step(text: str) -> None:
    """Tell the user what the build of an environment is doing."""
    sys.stderr.write(f"accord: {text}\n")
    sys.stderr.flush()


def track_step(name: str, items: Collection[_T]) -> Iterator[_T]:
    """Yield the items, and print the progress of the loop over them."""
    progress = _StepProgress(name, len(items))
    for done, item in enumerate(items):
        progress.update(done)
        yield item


class _UploadedFile(io.FileIO):
    """A file that prints how much of it has been read."""

    def __init__(self, path: Path) -> None:
        super().__init__(path)
        size = path.stat().st_size
        self._progress = _StepProgress(f"Uploading {size / (1 << 20):.1f} MiB", size)

    def read(self, size: int | None = -1, /) -> bytes:
        self._progress.update(self.tell())
        return super().read(size)


@dataclass(frozen=True)
class PythonTarget:
    """The Python for which packages are installed."""

    version: str
    machine: str
    """The CPU architecture, such as x86_64."""
    needs_interpreter: bool
    """True if no executor has this version, so the environment must include it."""


def detect_target(client: Client, version: str = LOCAL_PYTHON_VERSION) -> PythonTarget:
    """Return the target that fits most executors, or this machine if there are no executors.

    Public executors are left out: volunteers run them, so what they report is untrusted. Raises
    AccordClientError if the version is malformed or the request fails.
    """
    if not re.fullmatch(r"3\.\d+", version):
        raise AccordClientError(f"The version of Python must be like 3.12, not {version!r}.")

    try:
        all_executors = [e for e in client.executors(own_pool=True) if not e.raw.get("public")]
    except Forbidden:  # teachers and students see only a summary
        if (python := client.language_details().get("python")) is None:
            return PythonTarget(version, _LOCAL_MACHINE, needs_interpreter=False)
        versions = " ".join(python["executors"].values())
        # The space and the dot keep 3.1 from matching 3.12.
        is_missing = f" {version}." not in f" {versions}."
        return PythonTarget(version, python["architecture"] or _LOCAL_MACHINE, is_missing)

    executors = [
        executor for executor in all_executors if executor.state == "online"
    ] or all_executors
    with_version = [
        executor
        for executor in executors
        for language, reported_version in executor.languages.items()
        # A task gets a named variant, such as python@pypy, only by asking for that name.
        if re.fullmatch(r"python(@[\d.]+)?", language) and f" {version}." in f" {reported_version}."
    ]

    machines = Counter(
        str(executor.raw.get("os", "")).rpartition(" ")[2] for executor in with_version or executors
    )
    machine = max(machines, key=machines.__getitem__, default="") or _LOCAL_MACHINE
    return PythonTarget(version, machine, needs_interpreter=bool(executors) and not with_version)


def create_environment(
    client: Client,
    name: str,
    pip_args: Sequence[str],
    target: PythonTarget,
    add_files: Callable[[Path, PythonTarget | None], None] | None = None,
) -> None:
    """Install packages locally and upload them as an environment.

    ``pip_args`` are passed to ``pip install``. ``add_files`` is called with the environment's directory
    and with ``target``, or None if this Python matches the target. Progress goes to stderr.
    Raises AccordClientError.
    """
    with tempfile.TemporaryDirectory(prefix="accord-env-") as temp_dir:
        env_dir = Path(temp_dir, "env")
        archive = Path(temp_dir, "archive")
        matches_local = (target.version, target.machine, "linux") == (
            LOCAL_PYTHON_VERSION,
            _LOCAL_MACHINE,
            sys.platform,
        )

        if target.needs_interpreter:
            _fetch_python(target, env_dir / ".python", Path(temp_dir, "tools"))
        else:
            _add_python_command(env_dir / ".python" / "bin")
        if pip_args:
            install_packages(pip_args, env_dir, None if matches_local else target)
        if add_files:
            add_files(env_dir, None if matches_local else target)

        if matches_local:  # otherwise each executor compiles the bytecode
            print_step("Compiling the bytecode")
            compiler = [sys.executable, "-m", "compileall", "-qq", "-f", "-j", "0", "-d", "/env"]
            subprocess.run(
                [*compiler, "--invalidation-mode", "unchecked-hash", env_dir], check=False
            )

        _write_archive(env_dir, archive)
        _upload_with_progress(client, archive)
        client.put_environment(name, archive, target.version, interpreter=target.needs_interpreter)


def _upload_with_progress(client: Client, archive: Path) -> None:
    """Upload an archive ahead of ``put_environment``, which then finds it on the server."""
    with archive.open("rb") as file:
        digest = hashlib.file_digest(file, "sha256").hexdigest()
    with _UploadedFile(archive) as upload:
        client.upload(upload, sha256=digest)


def _add_python_command(directory: Path) -> None:
    """Add the command ``python`` to an environment.

    A virtual environment has that command, but Debian does not.
    """
    directory.mkdir(parents=True)
    (directory / "python").write_text('#!/bin/sh\nexec python3 "$@"\n', newline="\n")
    (directory / "python").chmod(0o755)


def _fetch_python(target: PythonTarget, directory: Path, tools_dir: Path) -> None:
    sys.stderr.write(f"No executor has Python {target.version}. It is fetched from conda-forge.\n")
    install_packages(["--quiet", _RATTLER_REQUIREMENT], tools_dir, None)
    program = str(Path(__file__).with_name("fetch_python.py"))
    argv = [sys.executable, "-P", program, target.version, target.machine, str(directory)]
    if subprocess.run(
        argv, env={**os.environ, "PYTHONPATH": str(tools_dir)}, check=False
    ).returncode:
        raise AccordClientError(
            f"Python {target.version} could not be fetched. The reason is above. Try again, or use a "
            "version that 'accord executor list' shows."
        )


def install_packages(
    pip_args: Sequence[str],
    directory: Path,
    cross_target: PythonTarget | None,
    *,
    timeout: float | None = None,
) -> None:
    """Install packages for this Python, or for ``cross_target``, which allows only prebuilt wheels.

    Raises AccordClientError if that fails, or takes more than ``timeout`` seconds.
    """
    # urllib3 is slow to import, and a worker that imports this module may not have it.
    from accord.client.http.proxies import check_proxy_variables

    check_proxy_variables()

    uv = shutil.which("uv")
    if uv:
        argv = [uv, "pip", "install", "--python", sys.executable]
    else:
        pip = [sys.executable, "-m", "pip", "install"]
        argv = [*pip, "--disable-pip-version-check", "--no-warn-conflicts", "--no-compile"]
    if cross_target:
        argv += ["--python-version", cross_target.version, "--only-binary", ":all:"]
        if uv:
            argv += ["--python-platform", f"{cross_target.machine}-manylinux_2_28"]
        else:
            tags = ("manylinux2014", *(f"manylinux_2_{minor}" for minor in _GLIBC_MINOR_VERSIONS))
            argv += [f"--platform={tag}_{cross_target.machine}" for tag in tags]
    argv += ["--target", str(directory), *pip_args]
    try:
        process = subprocess.run(argv, stdout=_STDERR_FD, check=False, timeout=timeout)
    except subprocess.TimeoutExpired as error:
        raise AccordClientError(f"The packages were not installed within {timeout:g} s.") from error
    if process.returncode:
        raise AccordClientError("The packages could not be installed. The reason is above.")


def _write_archive(directory: Path, archive: Path) -> None:
    """Write a directory as a reproducible .tar.gz: the same files give the same bytes."""
    with (
        archive.open("wb") as file,
        gzip.GzipFile("", "wb", 1, file, mtime=0) as compressed,
        tarfile.open(fileobj=compressed, mode="w") as tar,
    ):
        for path in track_step("Packing the files", sorted(directory.rglob("*"))):
            tar.add(path, str(path.relative_to(directory)), recursive=False, filter=_strip_metadata)


def _strip_metadata(entry: tarfile.TarInfo) -> tarfile.TarInfo:
    entry.mtime = 0
    entry.uid = 0
    entry.gid = 0
    entry.uname = ""
    entry.gname = ""
    return entry

"""Python packages for programs on the platform: found and installed on this machine."""

from __future__ import annotations

import gzip
import hashlib
import json
import os
import platform
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
from collections import Counter
from collections.abc import Iterable, Sequence
from importlib.metadata import (
    Distribution,
    PackageNotFoundError,
    distribution,
    packages_distributions,
)
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit
from urllib.request import url2pathname

from accord.client.api import Client
from accord.client.errors import AccordClientError

OWN_VERSION = f"{sys.version_info.major}.{sys.version_info.minor}"
_OWN_MACHINE = {"arm64": "aarch64", "AMD64": "x86_64"}.get(platform.machine(), platform.machine())
_RATTLER = "py-rattler==0.28.0"
"""The library that fetches a Python. Its interface changes often."""
_GLIBC = range(28, 16, -1)
"""Minor versions of glibc for which packages are taken; Debian 10 has 2.28."""
_STDERR = 2
"""Where installers tell how they get on. In a notebook ``sys.stderr`` is no file."""


class Target(NamedTuple):
    """The Python for which packages are installed."""

    version: str
    machine: str
    """The kind of processor, such as x86_64."""
    missing: bool
    """True if the executors do not have this version, so that the environment must bring it."""


def target_of(client: Client, version: str = OWN_VERSION) -> Target:
    """Return how that version of Python can run on most executors. If there are none, they are taken to be
    like this machine. Raises AccordClientError.
    """
    if not re.fullmatch(r"3\.\d+", version):
        raise AccordClientError(f"The version of Python must be like 3.12, not {version!r}.")
    known = client.executors()
    executors = [one for one in known if one.state == "online"] or known
    having = [
        one
        for one in executors
        for language, told in one.languages.items()
        if language.partition("@")[0] == "python" and f" {version}." in f" {told}."
    ]
    machines = Counter(str(one.raw.get("os", "")).rpartition(" ")[2] for one in having or executors)
    machine = max(machines, key=machines.__getitem__, default="") or _OWN_MACHINE
    return Target(version, machine, missing=bool(executors) and not having)


def create(client: Client, name: str, wanted: Sequence[str], target: Target) -> None:
    """Install packages here, and keep them as an environment. ``wanted`` has the arguments of ``pip
    install``. Raises AccordClientError.
    """
    with tempfile.TemporaryDirectory(prefix="accord-env-") as top:
        folder, archive = Path(top, "env"), Path(top, "archive")
        alike = (target.version, target.machine, "linux") == (
            OWN_VERSION,
            _OWN_MACHINE,
            sys.platform,
        )
        if target.missing:
            _fetch_python(target, folder / ".python", Path(top, "tools"))
        if wanted:
            _install(wanted, folder, None if alike else target)
        if alike:  # else each executor compiles them
            compiler = [sys.executable, "-m", "compileall", "-qq", "-f", "-j", "0", "-d", "/env"]
            subprocess.run(
                [*compiler, "--invalidation-mode", "unchecked-hash", folder], check=False
            )
        _write(folder, archive)
        client.put_environment(name, archive, target.version, interpreter=target.missing)


def _fetch_python(target: Target, folder: Path, tools: Path) -> None:
    sys.stderr.write(f"No executor has Python {target.version}. It is fetched from conda-forge.\n")
    _install(["--quiet", _RATTLER], tools, None)
    program = str(Path(__file__).with_name("fetch_python.py"))
    argv = [sys.executable, "-P", program, target.version, target.machine, str(folder)]
    if subprocess.run(argv, env={**os.environ, "PYTHONPATH": str(tools)}, check=False).returncode:
        raise AccordClientError(
            f"Python {target.version} could not be fetched. The reason is above. Try again, or use a "
            "version that 'accord executors' shows."
        )


def _install(wanted: Sequence[str], folder: Path, other: Target | None) -> None:
    """Install packages for this Python, or for an ``other`` one. For that, nothing can be built here."""
    uv = shutil.which("uv")
    if uv:
        argv = [uv, "pip", "install", "--python", sys.executable]
    else:
        pip = [sys.executable, "-m", "pip", "install"]
        argv = [*pip, "--disable-pip-version-check", "--no-warn-conflicts", "--no-compile"]
    if other:
        argv += ["--python-version", other.version, "--only-binary", ":all:"]
        if uv:
            argv += ["--python-platform", f"{other.machine}-manylinux_2_28"]
        else:
            tags = ("manylinux2014", *(f"manylinux_2_{minor}" for minor in _GLIBC))
            argv += [f"--platform={tag}_{other.machine}" for tag in tags]
    argv += ["--target", str(folder), *wanted]
    if subprocess.run(argv, stdout=_STDERR, check=False).returncode:
        raise AccordClientError("The packages could not be installed. The reason is above.")


def _write(folder: Path, archive: Path) -> None:
    """Write a folder as a tar archive. The same files always make the same bytes."""
    with (
        archive.open("wb") as file,
        gzip.GzipFile("", "wb", 1, file, mtime=0) as packed,
        tarfile.open(fileobj=packed, mode="w") as tar,
    ):
        for path in sorted(folder.rglob("*")):
            tar.add(path, str(path.relative_to(folder)), recursive=False, filter=_plain)


def _plain(entry: tarfile.TarInfo) -> tarfile.TarInfo:
    entry.mtime = entry.uid = entry.gid = 0
    entry.uname = entry.gname = ""
    return entry


def installed(modules: Iterable[str]) -> tuple[Sequence[str], str]:
    """Return the packages that some modules belong to, and constraints for pip: the versions of these and of
    all that they need, as they are installed here.
    """
    owners = packages_distributions()
    wanted = sorted({name for module in modules for name in owners.get(module, ())})
    left = list(wanted)
    found: dict[str, str] = {}
    while left:
        name = re.sub(r"[-_.]+", "-", left.pop()).lower()
        if name in found:
            continue
        try:
            one = distribution(name)
        except PackageNotFoundError:  # it is for other systems
            continue
        found[name] = _line(name, one)
        needs = (line for line in one.requires or () if "extra ==" not in line)
        left += [re.split(r"[^\w.-]", line, maxsplit=1)[0] for line in needs]
    return wanted, "".join(f"{found[name]}\n" for name in sorted(found))


def _line(name: str, one: Distribution) -> str:
    """Return the constraint that gives a package as it is here, also if it came from no registry."""
    origin = json.loads(one.read_text("direct_url.json") or "{}")
    url = origin.get("url", "")
    if vcs := origin.get("vcs_info"):
        url = f"{vcs['vcs']}+{url}@{vcs['commit_id']}"
    if url.startswith("file:") and not Path(url2pathname(urlsplit(url).path)).exists():
        url = ""  # conda names folders of those who built the package
    if not url:
        return f"{name}=={one.version.partition('+')[0]}"  # registries have no local builds
    files = hashlib.sha256((one.read_text("RECORD") or "").encode()).hexdigest()
    return f"{name} @ {url}  # {files}"

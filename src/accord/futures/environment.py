"""Gives functions the caller's packages: one Accord environment for each state of its virtual environment.

The caller's project is sent separately.
"""

from __future__ import annotations

import functools
import hashlib
import importlib.util
import json
import os
import re
import shlex
import shutil
import sys
from collections.abc import Iterable
from importlib.metadata import Distribution, distributions, packages_distributions
from pathlib import Path
from urllib.parse import urlsplit
from urllib.request import url2pathname

from accord.client import AccordClientError, Client
from accord.client.environments import (
    PythonTarget,
    create_environment,
    install_packages,
    print_step,
    track_step,
)
from accord.futures.project import Project, is_installed

_ALWAYS_AVAILABLE_MODULES = {
    *sys.stdlib_module_names,
    "__main__",
    "accord",
    "cloudpickle",
    "None",
    "",
}
_UNNEEDED_PACKAGES = {"accord", "pip", "uv"}
_IMPORT = re.compile(
    rb"(?:^|[;:])[ \t]*(?:from[ \t]+(\w+)[\w.]*[ \t]+import|import[ \t]+([\w., \t]+))"
    rb"|(?:import_module|__import__)\(\s*['\"](\w+)",
    re.MULTILINE,
)


class ImportScanner:
    """Determines which modules a call needs, itself or through the project's code."""

    def __init__(self, project: Project) -> None:
        self._project = project
        self._answers: dict[frozenset[str], tuple[set[str], bool]] = {}

    def list_imported(self, modules: Iterable[str]) -> set[str]:
        """Return the top-level names of these modules and of everything that the project's modules
        among them import.
        """
        return self._search(modules)[0]

    def needs_packages(self, modules: Iterable[str]) -> bool:
        return self._search(modules)[1]

    def _search(self, modules: Iterable[str]) -> tuple[set[str], bool]:
        names = frozenset(name.partition(".")[0] for name in modules) - _ALWAYS_AVAILABLE_MODULES
        if names in self._answers:
            return self._answers[names]

        seen = set()
        pending = list(names)
        needs_packages = False
        while pending:
            if (name := pending.pop()) in seen or name in _ALWAYS_AVAILABLE_MODULES:
                continue
            seen.add(name)
            for location in locate_module(name):
                if is_in_package_dir(location):
                    needs_packages = True
                    continue
                for path in self._project.files:
                    if path.suffix in (".py", ".so") and path.is_relative_to(location):
                        # An extension's imports cannot be read.
                        needs_packages |= path.suffix == ".so"
                        pending += _scan_imports(path) if path.suffix == ".py" else ()

        self._answers[names] = seen, needs_packages
        return seen, needs_packages


def locate_module(name: str) -> list[Path]:
    """Return the file or the directories of a top-level module, without importing it."""
    if name in sys.modules:
        spec = getattr(sys.modules[name], "__spec__", None)
    else:  # with all finders, because editable packages install their own
        spec = importlib.util.find_spec(name) if name.isidentifier() else None
    if spec is None:
        return []
    locations = spec.submodule_search_locations or ([spec.origin] if spec.has_location else [])
    return [Path(path).parent.resolve() / Path(path).name for path in locations if path]


def is_in_package_dir(location: Path) -> bool:
    """Return whether a top-level module was installed, possibly with ``pip install --target``."""
    return is_installed(location) or any(location.parent.glob("*.dist-info"))


def _scan_imports(path: Path) -> list[str]:
    """Return the top-level modules that a file seems to import."""
    try:
        source = path.read_bytes()
    except FileNotFoundError:
        return []
    lists = (b"".join(groups).decode() for groups in _IMPORT.findall(source))
    return [re.split(r"[.\s]", item.strip())[0] for text in lists for item in text.split(",")]


def ensure_environment(client: Client, target: PythonTarget, modules: set[str] | None) -> str:
    """Return the name of the environment, and create it if the server does not have it.

    It has all the caller's packages. ``modules`` are those that the first call imports, or None if no call
    needs a package: then it only supplies the interpreter. Raises AccordClientError.
    """
    packages = {} if modules is None else _list_packages(_stat_search_path())
    digest = hashlib.sha256(repr((target, sorted(packages))).encode()).hexdigest()
    name = f"functions-{digest[:12]}"
    if not client.environments(name):
        print_step(
            f"Building an environment for your functions, with Python {target.version} and "
            f"{len(packages)} packages. This is done once, and may take some minutes."
        )
        if modules is not None:
            print_step(_suggest_own_environment(modules, packages))
        create_environment(client, name, [], target, functools.partial(_add_packages, packages))
        print_step(f"The environment {name} is ready.")
    return name


def _suggest_own_environment(modules: set[str], packages: dict[str, Distribution]) -> str:
    """Say how to build an environment with only the packages that provide these modules."""
    providers = packages_distributions()
    names = {name for module in modules for name in providers.get(module, ())}
    requirements = sorted(
        requirement.partition("  #")[0]
        for requirement, package in packages.items()
        if package.name in names
    )
    return (
        "To build a smaller one, name only the packages that your functions need:\n"
        f"  accord env create NAME {shlex.join(requirements) or 'PACKAGE...'}\n"
        '  Then pass environment="NAME" to Executor, or to joblib\'s parallel_config.'
    )


def _stat_search_path() -> tuple[tuple[str, int], ...]:
    """Return each directory of ``sys.path`` with its mtime, which changes when a package is installed."""
    directories = (Path(entry) for entry in sys.path if entry)
    return tuple((str(path), path.stat().st_mtime_ns) for path in directories if path.is_dir())


@functools.lru_cache(maxsize=1)
def _list_packages(search_path: tuple[tuple[str, int], ...]) -> dict[str, Distribution]:
    """Return the installed packages by their pinned requirement.

    Editable ones are left out, because their files are sent with the project.
    """
    by_name: dict[str, Distribution] = {}
    for package in distributions(path=[entry for entry, _ in search_path]):
        is_wheel = package.read_text("WHEEL") is not None
        if is_wheel or is_installed(Path(str(package.locate_file(""))).resolve()):
            by_name.setdefault(re.sub(r"[-_.]+", "-", package.name or "").lower(), package)
    return {
        _pin(name, package): package
        for name, package in by_name.items()
        if name
        and name not in _UNNEEDED_PACKAGES
        and not _read_origin(package).get("dir_info", {}).get("editable")
    }


def _read_origin(package: Distribution) -> dict[str, dict[str, str]]:
    origin: dict[str, dict[str, str]] = json.loads(package.read_text("direct_url.json") or "{}")
    return origin


def _pin(name: str, package: Distribution) -> str:
    """Return the requirement for an installed package, even one from a URL, path or VCS."""
    origin = _read_origin(package)
    url = str(origin.get("url", ""))
    if vcs := origin.get("vcs_info"):
        url = f"{vcs['vcs']}+{url}@{vcs['commit_id']}"
    if url.startswith("file:") and not Path(url2pathname(urlsplit(url).path)).exists():
        url = ""  # conda records paths on its build machines
    if not url:
        # Drop a local version suffix such as "+cpu", which registries do not have.
        return f"{name}=={package.version.partition('+')[0]}"
    record_digest = hashlib.sha256((package.read_text("RECORD") or "").encode()).hexdigest()
    return f"{name} @ {url}  # {record_digest}"


def _add_packages(
    packages: dict[str, Distribution], directory: Path, cross_target: PythonTarget | None
) -> None:
    """Copy the packages that run on the executors as they are, and install the others for them."""
    directory.mkdir(exist_ok=True)
    requirements = []
    for requirement, package in track_step("Copying the packages", packages.items()):
        if _is_portable(package, is_same_platform=cross_target is None):
            _copy_package(package, directory)
        else:
            requirements.append(requirement.partition("  #")[0])
    if requirements and not _try_install(requirements, directory, cross_target):
        # Some packages exist only for the caller's system. Most likely the functions do not need those.
        missing = [r for r in requirements if not _try_install([r], directory, cross_target)]
        if len(missing) == len(requirements) > 2:
            raise AccordClientError("The packages could not be installed. The reason is above.")
        if missing:
            sys.stderr.write(
                f"accord: Functions cannot use {', '.join(missing)}: see above why. To choose other "
                "versions, use 'accord env create' and Executor(environment=...).\n"
            )


def _is_portable(package: Distribution, *, is_same_platform: bool) -> bool:
    """Return whether the files of a package work without the system or conda prefix around them."""
    tags = re.findall(r"^Tag: (\S+)", package.read_text("WHEEL") or "", re.MULTILINE)
    if package.read_text("RECORD") is None:
        return False
    if all(tag.endswith("-any") for tag in tags):
        return True
    return is_same_platform and (package.read_text("INSTALLER") or "").strip() != "conda"


def _copy_package(package: Distribution, directory: Path) -> None:
    for file in package.files or ():
        source = Path(str(file.locate()))
        is_inside = not (file.is_absolute() or os.pardir in file.parts)
        if is_inside and "__pycache__" not in file.parts and source.is_file():
            (directory / file).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(source, directory / file)


def _try_install(
    requirements: list[str], directory: Path, cross_target: PythonTarget | None
) -> bool:
    # Install into a staging directory first: pip does not merge into a directory that has part of a
    # namespace package.
    staging = directory.with_name("staging")
    print_step(f"Installing {', '.join(requirements)}")
    try:
        install_packages(["--quiet", "--no-deps", *requirements], staging, cross_target)
        shutil.copytree(staging, directory, dirs_exist_ok=True)
    except AccordClientError:
        return False
    finally:
        shutil.rmtree(staging, ignore_errors=True)
    return True

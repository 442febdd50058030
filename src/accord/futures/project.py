"""Collects the caller's project.

``accord.futures.Executor`` sends it with the function calls, as one zip archive. Hidden files, credentials
and files that Git ignores are left out.
"""

from __future__ import annotations

import fnmatch
import functools
import hashlib
import io
import itertools
import os
import re
import sys
import sysconfig
import tempfile
import zipfile
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING, Any

import cloudpickle

from accord.futures import joblib_cache

if TYPE_CHECKING:
    from pathspec import GitIgnoreSpec

MAX_PROJECT_BYTES = 256 << 20
MAX_PROJECT_FILES = 10_000
"""The limits on a project's bytes and files are half of what an executor unpacks by default."""
_MAX_IGNORED_DIRECTORIES = 1000
_MAX_IGNORED_ENTRIES = 200
"""How many entries of an ignored directory are searched for subdirectories. It may hold millions of
files.
"""
RUNTIME_DIR = ".accord"
WORKER_PACKAGE = "_accord_worker"

_ACCORD_DIR = Path(__file__).resolve().parent.parent
_SITE_DIRECTORY_NAMES = frozenset({"site-packages", "dist-packages"})
_TOOL_DIRECTORY_NAMES = frozenset({"__pycache__", "node_modules", *_SITE_DIRECTORY_NAMES})
_TOOL_DIRECTORY_MARKERS = (
    "pyvenv.cfg",
    "conda-meta",
    "CACHEDIR.TAG",
    "run/boot.lock",
    "store/accord.db",
)
"""The file names that mark virtual environments, caches, and Accord's own data directory."""
_PROJECT_MARKERS = (".git", "pyproject.toml", "setup.py")
_CREDENTIAL_GLOBS = """
*.pem *.key *.p12 *.pfx *.jks *.keystore *.kdbx *.ppk *.ovpn *.env *.token *.secret *.tfstate
*.tfvars id_rsa* id_dsa* id_ecdsa* id_ed25519* credentials credentials.* *[-_]credentials.* secret
secrets secret.* secrets.* client_secret* token token.txt token.json token.pickle password.*
passwords.* api[-_]key* apikey* service[-_]account*.json kaggle.json kubeconfig _netrc rclone.conf
*[-_]token *[-_]token.txt *[-_]password *[-_]password.txt *[-_]secret *[-_]secret.txt *api[-_]key.txt
"""
_CREDENTIAL_NAME = re.compile(
    "|".join(map(fnmatch.translate, _CREDENTIAL_GLOBS.split())), re.IGNORECASE
)
_CREDENTIAL_CONTENT = re.compile(
    rb"-----BEGIN [A-Z ]*PRIVATE KEY[A-Z ]*-----(\\n|\s)+[\w+/]|(?i:aws_secret_access_key)\s*=\s*[\w+/]{40}"
    # The tokens of GitHub, GitLab, Hugging Face, Slack and Google, and the keys of most model providers.
    rb"|(?<![\w+/-])(gh[pousr]_[A-Za-z0-9]{36}|github_pat_\w{50}|glpat-[\w-]{20}|hf_[A-Za-z0-9]{34}"
    rb"|xox[abp]-\d{10}|AIza[\w-]{35}(?![\w+/-])|sk-([a-z0-9]+-){0,2}(?=[\w-]{0,40}[A-Z])[\w-]{40})"
)
_CREDENTIAL_SEARCH_BYTES = 16 << 10
_IGNORED_REASON = " excludes it"
_TOOL_REASON = "it belongs to a tool"
_OUTPUT_REASON = "files= replaces it, or this program's output goes there"

_IgnoreRules = tuple[tuple[Path, Path, "GitIgnoreSpec"], ...]
"""The directory, file and patterns of each .gitignore that applies to a directory, outermost first."""


class ProjectTooLarge(ValueError):
    """The project has more bytes or files than are sent."""


@dataclass(frozen=True)
class Archive:
    """A project's files, with the worker's program."""

    data: bytes
    digest: str
    manifest: dict[str, str]
    """The SHA-256 of each file of the project, by ``to_portable`` path."""


def to_portable(path: str | Path) -> str:
    """Return an absolute path in the form that the sandbox's copy of the project uses. A Windows drive
    becomes a directory.
    """
    return str(path) if os.sep == "/" else "/" + str(path).replace("\\", "/").replace(":", "", 1)


def to_local(portable: str) -> str:
    """Convert a result of ``to_portable`` back to a path on this machine."""
    return portable if os.sep == "/" else str(Path(f"{portable[1:2]}:{portable[2:]}"))


def read_change_time(info: os.stat_result) -> int:
    """Return when a file last changed, in nanoseconds.

    Moving or copying a file into place can keep its old modification time. Windows has no other.
    """
    return info.st_mtime_ns if os.name == "nt" else info.st_ctime_ns


def is_installed(path: Path) -> bool:
    """Return whether a path belongs to Python, to an installed package or to Accord."""
    return not _SITE_DIRECTORY_NAMES.isdisjoint(path.parts) or any(
        path.is_relative_to(directory) for directory in _installation_dirs()
    )


@functools.cache
def _installation_dirs() -> list[Path]:
    paths = [sysconfig.get_path(name) for name in ("stdlib", "platstdlib", "scripts")]
    paths += [str(Path(os.__file__).parent), str(Path(sys.base_prefix, "DLLs"))]
    return [*(Path(path).resolve() for path in paths), _ACCORD_DIR]


def find_main_script() -> Path | None:
    """Return the file of ``__main__``, unless that is a notebook or an installed program."""
    file = getattr(sys.modules["__main__"], "__file__", None)
    path = Path(file).resolve() if file else None
    return path if path and path.is_file() and not is_installed(path) else None


def is_hidden(path: Path) -> bool:
    """Return whether a path is in a hidden directory that the caller is not in, like a debugger's."""
    own = (*Path.cwd().resolve().parts, *(find_main_script() or Path()).parts)
    return any(part.startswith(".") and part not in own for part in path.parts)


def _is_source_dir(path: Path) -> bool:
    """Return whether an entry of ``sys.path`` holds the caller's own code."""
    return (
        path.is_dir()
        and not (is_installed(path) or is_hidden(path))
        and not any(path.glob("*.dist-info"))  # made by pip install --target
        and not (path == _ACCORD_DIR.parent and path != Path.cwd().resolve())
        and path not in (Path(sys.prefix).resolve(), Path(sys.base_prefix).resolve())
    )


def _is_shared_dir(path: Path) -> bool:
    """Return whether a directory holds much besides a project, so that only its modules are sent."""
    home = Path(os.path.expanduser("~")).resolve()  # noqa: PTH111  # Path.home may raise
    shared = (
        Path(tempfile.gettempdir()).resolve(),
        home / "Downloads",
        home / "Desktop",
        home / "Documents",
    )
    return home.is_relative_to(path) or path in shared


class Project:
    """The files to send, as they are now. Raises ProjectTooLarge.

    They are those in ``directory`` if it is given, and else those of the script's directory and of the
    caller's own entries of ``sys.path``. ``packages`` are further directories or files, imported from
    elsewhere. With ``directory=False`` there are none.
    """

    def __init__(
        self,
        directory: Path | bool,  # noqa: FBT001  # as Executor takes it
        packages: Iterable[Path] = (),
        cwd: Path | None = None,
    ) -> None:
        self._directory = directory
        self.cwd = cwd or Path.cwd().resolve()
        self.script = find_main_script()
        entries = dict.fromkeys(Path(entry).resolve() for entry in sys.path)
        self.sys_path = [entry for entry in entries if _is_source_dir(entry)]

        self.packages = list(packages)
        roots = [*self._find_roots(directory), *self.packages]
        self.sys_path += [p.parent for p in self.packages if p.parent not in self.sys_path]
        self.roots = list(dict.fromkeys(roots))

        self.files: dict[Path, tuple[int, int]] = {}
        """The size of each file, and its ``read_change_time``."""
        self.directories: dict[Path, int] = {}
        """The ``read_change_time`` of each directory whose files are sent."""
        self.ignored_directories: list[Path] = []
        """The directories that Git ignores. They are created empty, because functions often write
        their results there.
        """
        self.skipped: dict[Path, str] = {}
        """Why files and directories are not sent."""
        self._rules_by_directory: dict[Path, _IgnoreRules] = {}
        self._total_bytes = 0

        for root in self.roots:
            if root.is_dir():
                self._add_directory(root, _inherited_rules(root), {root})
            else:
                self._add_file(root)

    def rescan(self, packages: Iterable[Path]) -> Project:
        """Scan the project's files again, and return the result.

        The original working directory is kept even if the caller has changed its own, as in a local
        process pool.
        """
        return Project(self._directory, packages, self.cwd)

    def _find_roots(self, directory: Path | bool) -> list[Path]:  # noqa: FBT001
        if directory is False:
            return []
        if isinstance(directory, Path):
            return [directory]
        home = self.script.parent if self.script else self.cwd
        # The project may be above the script: "python scripts/train.py" may read data/x.csv.
        is_cwd_project = home.is_relative_to(self.cwd) and any(
            (self.cwd / marker).exists() for marker in _PROJECT_MARKERS
        )
        roots = [self.cwd if is_cwd_project else home, home, *self.sys_path]
        return [root for root in roots if not is_installed(root)]

    def _add_directory(self, directory: Path, rules: _IgnoreRules, ancestors: set[Path]) -> None:
        rules = self._rules_by_directory[directory] = (*rules, *_read_rules(directory))
        self.directories[directory] = read_change_time(directory.stat())
        is_shared = self._is_shared(directory)
        for path in sorted(directory.iterdir()):
            is_dir = path.is_dir()
            if reason := self._choose_skip_reason(path, is_dir=is_dir, is_shared=is_shared):
                self.skipped[path] = reason
                if is_dir and reason.endswith(_IGNORED_REASON):
                    self._add_ignored_directory(path)
            elif not is_dir:
                self._add_file(path)
            elif path not in self.roots and (target := path.resolve()) not in ancestors:
                self._add_directory(path, rules, {*ancestors, target})

    def _is_shared(self, directory: Path) -> bool:
        return directory in self.roots and _is_shared_dir(directory)

    def _choose_skip_reason(self, path: Path, *, is_dir: bool, is_shared: bool) -> str:
        if is_shared and not (path.suffix == ".py" or os.access(path / "__init__.py", os.F_OK)):
            return f"only modules are sent from {path.parent}. Give the project its own directory"
        return _find_reason_to_skip(path, self._rules_by_directory[path.parent], is_dir=is_dir)

    def _add_ignored_directory(self, directory: Path) -> None:
        # An empty package, or empty metadata, would be found in place of the real one.
        is_python = directory.name.endswith("-info") or (directory / "__init__.py").exists()
        if not is_python and len(self.ignored_directories) < _MAX_IGNORED_DIRECTORIES:
            self.ignored_directories.append(directory)
            with os.scandir(directory) as entries:
                first = list(itertools.islice(entries, _MAX_IGNORED_ENTRIES))
            for entry in first:
                path = Path(entry.path)
                if entry.is_dir(follow_symlinks=False) and not _find_reason_to_skip(
                    path, (), is_dir=True
                ):
                    self._add_ignored_directory(path)

    def _add_file(self, path: Path) -> None:
        if path in self.files:
            return
        info = path.stat()
        self.files[path] = info.st_size, read_change_time(info)
        self._total_bytes += info.st_size
        if self._total_bytes > MAX_PROJECT_BYTES or len(self.files) > MAX_PROJECT_FILES:
            raise ProjectTooLarge(self._describe_excess())

    def _describe_excess(self) -> str:
        by_bytes = self._total_bytes > MAX_PROJECT_BYTES
        weights: Counter[Path] = Counter()
        for path, (size, _) in self.files.items():
            root = next(root for root in self.roots if path.is_relative_to(root))
            weights[root.joinpath(*path.relative_to(root).parts[:1])] += size if by_bytes else 1
        limit = f"{MAX_PROJECT_BYTES >> 20} MiB" if by_bytes else f"{MAX_PROJECT_FILES:,} files"
        largest = ", ".join(str(path) for path, _ in weights.most_common(3))
        return (
            f"Your project is sent with the calls, but has more than {limit}. Its largest parts are "
            f"{largest}. List what the functions do not need in a .gitignore file, or choose a smaller "
            "directory with Executor(project=...). Pass large data as arguments or as files=."
        )

    def contains(self, path: Path) -> bool:
        return any(path.is_relative_to(root) for root in self.roots)

    def list_aliases(self) -> dict[str, str]:
        """Return the paths by which the caller knows its directories, each with the path without links."""
        script = getattr(sys.modules["__main__"], "__file__", None) or ""
        named = map(Path, (str(Path(script).parent), os.environ.get("PWD", ""), *sys.path))
        paths = [p for path in named if path.is_absolute() for p in (path, *path.parents)]
        aliases = {str(path): path.resolve() for path in paths} | {str(r): r for r in self.roots}
        return {
            alias: str(path)
            for alias, path in aliases.items()
            if path in self.roots and path != path.parent
        }

    def _find_skip_reason(self, path: Path) -> str:
        return next((self.skipped[p] for p in (path, *path.parents) if p in self.skipped), "")

    def has_changed(self, path: Path) -> bool:
        """Return whether a new scan may find a file, or the entries of a directory, to be different."""
        try:
            info = path.stat()
        except OSError:
            return path in self.files or path in self.directories
        is_same = self.files.get(path) == (info.st_size, read_change_time(info)) or (
            self.directories.get(path) == read_change_time(info)
        )
        return not is_same and self.contains(path) and not self._find_skip_reason(path)

    def list_changes(self) -> set[Path]:
        """Return the files and directories that were added or deleted since this scan, and the changed files.

        The entries of a new directory are not listed.
        """
        changes = {path for path in self.files if self.has_changed(path)}
        for directory in self.directories:
            try:
                changes.update(self._list_new_entries(directory))
            except OSError:
                changes.add(directory)
        return changes

    def _list_new_entries(self, directory: Path) -> Iterator[Path]:
        if read_change_time(directory.stat()) == self.directories[directory]:
            return
        is_shared = self._is_shared(directory)
        for path in directory.iterdir():
            is_known = path in self.files or path in self.directories or path in self.skipped
            if not (
                is_known
                or self._choose_skip_reason(path, is_dir=path.is_dir(), is_shared=is_shared)
            ):
                yield path

    def is_edit(self, path: Path) -> bool:
        """Return whether a changed path is a file that was sent and still exists."""
        return path in self.files and os.path.lexists(path)

    def is_newer(self, older: Project, paths: set[Path], before_ns: int) -> bool:
        """Return whether one of ``paths`` changed or gained an entry after the scan ``older``, but no
        later than the time ``before_ns``.

        A deleted path or entry always counts, because the time of a deletion is not recorded.
        """
        deleted = {*older.files, *older.directories}.difference(
            self.files, self.directories, self.skipped
        )
        if any(path in paths or path.parent in paths for path in deleted):
            return True

        for path in paths:
            state = self.files.get(path)
            is_new = state and state != older.files.get(path) and path not in older.skipped
            if state and is_new and state[1] <= before_ns:
                return True

        if paths.isdisjoint(self.directories):
            return False
        added = (self.files.keys() | self.directories) - {
            *older.files,
            *older.directories,
            *older.skipped,
        }
        return any(
            (self.files[path][1] if path in self.files else self.directories[path]) <= before_ns
            for path in added
            if path in paths or path.parent in paths
        )

    def is_clutter(self, path: Path) -> bool:
        """Return whether a call can do without a path when it lists a directory: the path is hidden,
        belongs to a tool, or is this program's own output.
        """
        return path.name.startswith(".") or self.skipped.get(path) in (_TOOL_REASON, _OUTPUT_REASON)

    def explain_missing(self, path: Path) -> str:
        """Return why a file that the caller has was not in the sandbox; empty if it was, or is not here."""
        path = Path(os.path.normpath(path))
        if path in self.files or path in self.directories or not path.exists():
            return ""
        reason = self._find_skip_reason(path) or (
            "it was created after the project was sent"
            if self.contains(path)
            else "it is outside the project, which Executor(project=...) chooses"
        )
        return (
            f"Accord did not send {path}: {reason}. Read it in your script, and pass its content as "
            "an argument or with Executor(files=...)."
        )

    def explain_unsent_cache(self, path: Path) -> str:
        """Return why calls cannot use the ``joblib.Memory`` that a path belongs to. Empty if they can."""
        path = Path(os.path.normpath(self.cwd / path))
        path = path if self.contains(path) else path.resolve()
        nearest = next(p for p in (path, *path.parents) if p.exists())
        is_sent = nearest in self.files or nearest in self.directories
        reason = "" if is_sent else self._find_skip_reason(nearest)
        if reason or not self.contains(nearest):
            return (
                f"Calls cannot use the joblib.Memory with {nearest}, because Accord does not send it: "
                f"{reason or 'it is outside the project'}. Put the cache into a directory of the project "
                "that is neither hidden nor in your own .gitignore, as with Memory('cache'), or turn it "
                "off with Memory(None)."
            )

        # A pattern such as *.pkl excludes only the results, which may not exist yet.
        scanned = self._rules_by_directory
        rules = next((scanned[p] for p in (path, *path.parents) if p in scanned), ())
        directory = joblib_cache.find_function_dir(path) or path
        for name in joblib_cache.RESULT_FILES:
            if file := _find_ignoring(directory / name, rules, is_dir=False):
                return (
                    f"Calls cannot use the joblib.Memory with {nearest}, because {file} excludes its "
                    f"results. Add the line !{name} there, or turn the cache off with Memory(None)."
                )
        return ""

    def pack(self, excluded: Iterable[Path], secrets: Iterable[str]) -> Archive:
        """Return the archive, without the ``excluded`` files and those that contain credentials."""
        for path in excluded:
            if self.files.pop(path, None):
                self.skipped[path] = _OUTPUT_REASON
        archive = _pack(
            tuple(self.files.items()),
            tuple(secret.encode() for secret in secrets),
            tuple(_list_editable_metadata() if self.roots else ()),
        )
        for path in [p for p in self.files if to_portable(p) not in archive.manifest]:
            self.skipped[path] = "it contains a credential"
            del self.files[path]
        return archive


def _find_reason_to_skip(path: Path, rules: _IgnoreRules, *, is_dir: bool) -> str:
    names = [path.name]
    if path.is_symlink():  # a link must not be a way around these rules
        names += [part for part in path.resolve().parts if part not in path.parts]
    if any(name.startswith(".") for name in names):
        return "hidden files are never sent"

    if not os.access(path, os.R_OK | (os.X_OK if is_dir else 0)) or not (is_dir or path.is_file()):
        return "it is not a readable file"

    is_package = is_dir and (path / "__init__.py").exists()
    if not is_package and any(map(_CREDENTIAL_NAME.match, {path.name, names[-1]})):
        return "its name is that of a credential. Use env={NAME: {'secret': ...}}, or rename it"

    if is_dir and (
        path.name in _TOOL_DIRECTORY_NAMES
        or any(os.path.lexists(path / marker) for marker in _TOOL_DIRECTORY_MARKERS)
    ):
        return _TOOL_REASON

    # A compiled extension module is part of the project's code, although Git rarely tracks it.
    if path.name.endswith(EXTENSION_SUFFIXES[0]):
        return ""
    ignoring = _find_ignoring(path, rules, is_dir=is_dir)
    return f"{ignoring}{_IGNORED_REASON}" if ignoring else ""


def _find_ignoring(path: Path, rules: _IgnoreRules, *, is_dir: bool) -> Path | None:
    """Return the file whose rules exclude a path. As in Git, the innermost match decides."""
    for directory, file, spec in reversed(rules):
        relative = path.relative_to(directory).as_posix() + ("/" if is_dir else "")
        if (is_ignored := spec.check_file(relative).include) is not None:
            return file if is_ignored else None
    return None


def _read_rules(directory: Path) -> _IgnoreRules:
    files = (directory / ".git" / "info" / "exclude", directory / ".gitignore")
    return tuple((directory, file, _parse_rules(file)) for file in files if os.path.isfile(file))  # noqa: PTH113  # .git may be unreadable


def _parse_rules(file: Path) -> GitIgnoreSpec:
    from pathspec import GitIgnoreSpec  # not at the top: sandboxes import this module without it

    lines = file.read_text("utf-8-sig", "replace").splitlines()
    if lines[:2] == joblib_cache.GITIGNORE_LINES:
        del lines[:2]
    valid: list[Any] = []
    for line in lines:
        with suppress(ValueError):  # Git skips a malformed pattern too
            valid += GitIgnoreSpec.from_lines([line]).patterns
    return GitIgnoreSpec(valid)


def _inherited_rules(root: Path) -> _IgnoreRules:
    """Return the rules of the repository around a directory, except those that exclude all of it."""
    repository = next((p for p in (root, *root.parents) if (p / ".git").exists()), root)
    parents = [parent for parent in reversed(root.parents) if parent.is_relative_to(repository)]
    rules = (rule for parent in parents for rule in _read_rules(parent))
    return tuple(rule for rule in rules if not _find_ignoring(root, (rule,), is_dir=True))


@functools.lru_cache(maxsize=1)  # joblib creates an executor for each loop
def _pack(
    files: tuple[tuple[Path, tuple[int, int]], ...],
    secrets: tuple[bytes, ...],
    metadata: tuple[tuple[str, bytes], ...],
) -> Archive:
    buffer = io.BytesIO()
    manifest = {}
    with zipfile.ZipFile(buffer, "w") as archive:

        def add(name: str, data: bytes, mode: int = 0o644) -> None:
            # The entry has no timestamp, so that equal projects are uploaded only once.
            entry = zipfile.ZipInfo(name)
            entry.external_attr = (0o100000 | mode) << 16
            archive.writestr(entry, data, zipfile.ZIP_DEFLATED, 1)

        for path, _ in files:
            data = path.read_bytes()
            head = data[:_CREDENTIAL_SEARCH_BYTES]
            if not (_CREDENTIAL_CONTENT.search(head) or any(secret in data for secret in secrets)):
                add(to_portable(path)[1:], data, 0o755 if path.stat().st_mode & 0o100 else 0o644)
                manifest[to_portable(path)] = hashlib.sha256(data).hexdigest()
        for name, path in _list_runtime_files():
            add(f"{RUNTIME_DIR}/{name}", path.read_bytes())
        for relative, data in dict(metadata).items():
            add(f"{RUNTIME_DIR}/{relative}", data)
    data = buffer.getvalue()
    return Archive(data, hashlib.sha256(data).hexdigest(), manifest)


def _list_editable_metadata() -> Iterator[tuple[str, bytes]]:
    """Yield what ``importlib.metadata`` reads of editable packages, which often ask for their version."""
    for entry in sys.path:
        for origin in sorted(Path(entry).glob("*.dist-info/direct_url.json")):
            if re.search(rb'"editable":\s*true', origin.read_bytes()):
                for path in map(origin.with_name, ("METADATA", "entry_points.txt")):
                    if path.is_file():
                        yield f"{origin.parent.name}/{path.name}", path.read_bytes()


def _list_runtime_files() -> Iterator[tuple[PurePosixPath, Path]]:
    """Yield the worker, cloudpickle, and Accord's client, which the project's modules may import."""
    packages = {
        WORKER_PACKAGE: _ACCORD_DIR / "futures" / "worker",
        "cloudpickle": Path(cloudpickle.__file__).parent,
        "accord/client": _ACCORD_DIR / "client",
        "accord/futures": _ACCORD_DIR / "futures",
    }
    for name, directory in packages.items():
        for path in sorted(directory.rglob("*.py")):
            yield PurePosixPath(name, *path.relative_to(directory).parts), path
    for name in ("__init__.py", "joblib.py"):
        yield PurePosixPath("accord", name), _ACCORD_DIR / name

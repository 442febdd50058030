"""Earlier releases, installed from the repository's history."""

from __future__ import annotations

import json
import subprocess
import sys
import sysconfig
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.support.other_user import public_directory
from tests.support.paths import ROOT
from tests.support.running_server import clean_env

COMMITS = {
    "0.1.0": "aa0933b6",
    "0.2.0": "ba9bea58",
    "0.3.0": "55fa04de",
    "0.4.0": "7b5e0fd1",
    "0.5.0": "351a8f31",
    "0.6.0": "c12a728e8",
    "0.7.0": "bb3be3a5f",
}
_FILL_SCRIPT = Path(__file__).with_name("fill.py")
_DUMP_SCRIPT = """
import sys, bson
from pathlib import Path
from accord.cli.connection import load_server_settings
from accord.stores.factory import mongo_client
client = mongo_client(load_server_settings(None, Path(sys.argv[1])))
database = client["accord"]
with client.start_session(snapshot=True) as session, open(sys.argv[2], "wb") as file:
    for name in database.list_collection_names():
        documents = [*database[name].find(session=session)]
        indexes = [*database[name].list_indexes()]
        file.write(bson.encode({"name": name, "indexes": indexes, "documents": documents}))
"""


class Release:
    """One installed release."""

    def __init__(self, version: str, python: Path) -> None:
        self.version = version
        self.python = str(python)

    def accord(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return self._run("-m", "accord", *arguments)

    def back_up(self, data: Path, file: Path) -> None:
        command = ["backup"] if self.version < "0.4" else ["admin", "backup"]
        completed = self.accord(*command, str(file), "--data", str(data))
        assert completed.returncode == 0, completed.stderr

    def fill(self, url: str, data: Path) -> Any:
        """Store every kind of document on a server of this release. Return the IDs and tokens."""
        completed = self._run(str(_FILL_SCRIPT), url, str(data))
        assert completed.returncode == 0, completed.stderr
        return json.loads(completed.stdout)

    def rename_course(self, url: str, course: str) -> None:
        """Give a course this version as its title, which makes the release write its document."""
        script = f"accord.client.Client({url!r}).update_course({course!r}, title={self.version!r})"
        completed = self._run("-c", f"import accord.client; {script}")
        assert completed.returncode == 0, completed.stderr

    def dump_mongodb(self, data: Path, file: Path) -> None:
        """Write the database of a running judicator node as BSON: one document for each collection."""
        completed = self._run("-c", _DUMP_SCRIPT, str(data), str(file))
        assert completed.returncode == 0, completed.stderr

    def _run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        argv = [self.python, "-P", *arguments]
        return subprocess.run(argv, capture_output=True, text=True, env=clean_env(), check=False)


@contextmanager
def install_release(version: str) -> Iterator[Release]:
    """Install a release into a virtual environment of its own, with this one's libraries."""
    archive = subprocess.run(
        ["git", "archive", COMMITS[version], "src"], cwd=ROOT, capture_output=True, check=False
    )
    if not archive.stdout:
        pytest.skip(f"This clone lacks version {version}. Run: git fetch --unshallow")

    with public_directory() as directory:  # root's services run under other uids
        subprocess.run(["tar", "-x"], input=archive.stdout, cwd=directory, check=True)
        venv = directory / "venv"
        subprocess.run(
            [sys.executable, "-m", "venv", "--without-pip", venv], check=True, umask=0o022
        )
        (packages,) = venv.glob("lib/*/site-packages")
        (packages / "release.pth").write_text(f"{directory}/src\n{sysconfig.get_path('purelib')}")
        (packages / "release.pth").chmod(0o644)

        release = Release(version, venv / "bin" / "python")
        assert release.accord("--version").stdout == f"accord {version}\n"
        yield release

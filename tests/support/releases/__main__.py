"""Records the current version: python -m tests.support.releases."""

import shutil
import tempfile
from pathlib import Path

from accord import __version__
from tests.support.releases import RELEASES_DIR, messages, names

with tempfile.TemporaryDirectory() as temp_dir:
    for module in (names, messages):
        module.record(Path(temp_dir))
    for path in Path(temp_dir).iterdir():
        (RELEASES_DIR / __version__).mkdir(exist_ok=True)
        shutil.copyfile(path, RELEASES_DIR / __version__ / path.name)

"""Records the current version: python -m tests.support.releases."""

from accord import __version__
from tests.support.releases import RELEASES_DIR, messages

directory = RELEASES_DIR / __version__
directory.mkdir(exist_ok=True)
messages.record(directory)

"""Records a release: python -m tests.support.releases VERSION. Add its commit to ``installation`` first."""

import sys

from accord import __version__
from accord.entrypoints import settings
from tests.support.releases import RELEASES_DIR, messages, stores
from tests.support.releases.installation import install_release

settings.register()
(version,) = sys.argv[1:]
with install_release(version) as release:
    stores.record_sqlite(release)
    stores.record_mongodb(release)
if version == "0.1.0":
    stores.record_stepwise_upgrade()

directory = RELEASES_DIR / version
if version == __version__ and not (directory / messages.FILE_NAME).exists():
    messages.record(directory)

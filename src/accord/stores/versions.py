"""The oldest data that this version reads, which is that of the previous minor version."""

OLDEST_RELEASE = "0.4"
OLDEST_SCHEMA_VERSION = 5
"""That release's schema, in SQLite and in MongoDB. The first migration creates it."""
OLDEST_BACKUP_FORMAT = 5
"""The format of that release's backups."""
OLD_STORE_ADVICE = (
    f"Upgrade one minor version at a time: run Accord {OLDEST_RELEASE} on this data, stop it, and "
    "then start this version."
)

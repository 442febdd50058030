"""The oldest data that this version reads, which is that of the previous minor version."""

OLDEST_RELEASE = "0.6"
OLDEST_SQLITE_SCHEMA = 11
OLDEST_MONGODB_SCHEMA = 10
"""That release's schemas. The first migration of each store creates its own."""
OLDEST_BACKUP_FORMAT = 6
"""The format of that release's backups."""
OLD_STORE_ADVICE = (
    f"Upgrade one minor version at a time: run Accord {OLDEST_RELEASE} on this data, stop it, and "
    "then start this version."
)

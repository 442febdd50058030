"""Reading a store's feed in tests."""

from accord.ports.store import ChangeFeed, ChangeNotice
from tests.support.waiting import poll_until


def read_feed_until(feed: ChangeFeed, expected: set[ChangeNotice]) -> list[ChangeNotice]:
    """Read a feed until all expected notices have arrived, and return everything read."""
    notices: list[ChangeNotice] = []

    def all_arrived() -> bool:
        notices.extend(feed.next(1.0))
        return expected <= set(notices)

    poll_until(all_arrived, 30, f"{expected} of {notices}")
    return notices

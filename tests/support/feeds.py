"""Reading a store's feed in tests."""

from collections import deque

from accord.ports.store import ChangeNotice, Store
from tests.support.waiting import poll_until


class FeedRecorder:
    """Collects the notices of a store from now on."""

    def __init__(self, store: Store) -> None:
        self._notices: deque[ChangeNotice] = deque()
        self.close = store.subscribe(self._notices.extend)

    def take(self) -> list[ChangeNotice]:
        """Return the notices since the last call."""
        return [self._notices.popleft() for _ in range(len(self._notices))]


def read_feed_until(feed: FeedRecorder, expected: set[ChangeNotice]) -> list[ChangeNotice]:
    """Read a feed until all expected notices have arrived, and return everything read."""
    notices: list[ChangeNotice] = []

    def all_arrived() -> bool:
        notices.extend(feed.take())
        return expected <= set(notices)

    poll_until(all_arrived, 30, f"{expected} of {notices}")
    return notices

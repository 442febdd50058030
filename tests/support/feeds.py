"""Reading a store's feed in tests."""

from accord.ports.store import Feed, Notice
from tests.support.waiting import until


def told(feed: Feed, wanted: set[Notice]) -> list[Notice]:
    """What a feed tells until all of these were among it."""
    found: list[Notice] = []

    def all_came() -> bool:
        found.extend(feed.next(1.0))
        return wanted <= set(found)

    until(all_came, 30, f"{wanted} of {found}")
    return found

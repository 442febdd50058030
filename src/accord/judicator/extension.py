"""What an app adds to the judicator. ``entrypoints/judicator.py`` lists the apps by hand.

The judicator calls each app once while it is put together, passes it the ``Kernel``, and gets a
``JudicatorExtension`` back.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence

import msgspec

from accord.core.model.ids import Digest, UserName
from accord.core.model.user import Token
from accord.core.scheduling.matching import Forecast, RequirementClass
from accord.judicator.context import Shared
from accord.judicator.daemons.periodic import Duty
from accord.judicator.handlers.batches import BatchService
from accord.ports.clock import Ids


class Kernel(msgspec.Struct, frozen=True, kw_only=True):
    """The parts of a judicator on which an app builds."""

    shared: Shared
    ids: Ids
    batches: BatchService


class JudicatorExtension(msgspec.Struct, frozen=True, kw_only=True):
    """One app's additions. The callables may run in several threads at once."""

    handlers: Sequence[object] = ()
    """Each inherits the ``@remote`` Protocols whose calls it handles; see ``ports.calls``."""
    leader_jobs: Sequence[Duty] = ()
    """Jobs that only the leader runs. Each has its own loop, so a slow one delays no other."""
    blob_roots: Callable[[], Iterable[Digest]] = tuple
    """Returns the blobs that the file deleter must keep."""
    storage_usage: Callable[[], Mapping[UserName, int]] = dict
    """Returns the bytes that the app stores for each user. They count towards the user's quota."""
    check_token: Callable[[Token], Token | None] | None = None
    """Takes a valid token. Returns it with the restrictions that apply now, or None to refuse it."""
    forecast: Forecast | None = None
    """Tells for which requirements the app starts an executor."""
    close: Callable[[], None] = lambda: None
    """Called before the judicator stops, while executors can still report."""


Extend = Callable[[Kernel], JudicatorExtension]


class Extensions:
    """The extensions of one judicator, asked as one."""

    def __init__(self, extensions: Iterable[JudicatorExtension]) -> None:
        self._all = tuple(extensions)
        self._token_checks = [one.check_token for one in self._all if one.check_token]
        self.handlers = [handler for one in self._all for handler in one.handlers]
        self.leader_jobs = [job for one in self._all for job in one.leader_jobs]

    def blob_roots(self) -> Iterator[Digest]:
        """Yield the blobs that any app needs."""
        for extension in self._all:
            yield from extension.blob_roots()

    def storage_usage(self) -> Counter[UserName]:
        """Return the bytes that all apps together store for each user."""
        return sum((Counter(one.storage_usage()) for one in self._all), Counter())

    def check_token(self, token: Token) -> Token | None:
        """Return the token as the apps restrict it, or None if it is refused.

        A course's token is valid only while its user is enrolled. If no app can confirm that, it is refused.
        """
        if token.course and not self._token_checks:
            return None
        for check in self._token_checks:
            checked = check(token)
            if checked is None:
                return None
            token = checked
        return token

    def forecast(self, classes: Collection[RequirementClass]) -> Mapping[RequirementClass, str]:
        """See ``Forecast``. If several apps serve a class, the first in the list counts."""
        forecasts = [one.forecast(classes) for one in reversed(self._all) if one.forecast]
        return {needs: text for forecast in forecasts for needs, text in forecast.items()}

    def close(self) -> None:
        """Let each app release what it holds."""
        for extension in self._all:
            extension.close()

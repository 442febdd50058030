"""The interface through which an app extends the judicator. ``entrypoints/judicator.py`` lists the apps.

At startup the judicator calls each app's factory once with the ``Kernel``, and gets a
``JudicatorExtension`` back.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence

import msgspec

from accord.core.model.ids import Digest, ExecutorName, UserName
from accord.core.model.user import Token
from accord.core.scheduling.matching import Forecast, RequirementClass
from accord.judicator.context import JudicatorContext
from accord.judicator.daemons.periodic import PeriodicJob
from accord.judicator.handlers.accounts import AccountHandler
from accord.judicator.handlers.batches import BatchHandler
from accord.judicator.handlers.executors import AppWork
from accord.judicator.records.storage_kinds import StorageKind
from accord.judicator.records.submissions import SubmissionRules
from accord.ports.clock import IdGenerator
from accord.ports.registry import JudicatorAddresses
from accord.ports.store import ReferenceReaders


class Kernel(msgspec.Struct, frozen=True, kw_only=True):
    """The parts of a judicator that an app may use."""

    context: JudicatorContext
    ids: IdGenerator
    batches: BatchHandler
    registry: JudicatorAddresses
    list_peer_addresses: Callable[[], Sequence[str]]
    """Returns the addresses of the other judicators. Raises Unavailable."""
    charge_usage: Callable[[UserName, float], None]
    """Records executor time that a user has consumed, for fair-share scheduling. The unit is one
    task slot for one second.
    """
    accounts: AccountHandler
    list_running: Callable[[], Iterable[AppWork]] = tuple
    """Returns what all apps run on executors, other than tasks. Call it only after the factories return."""


class JudicatorExtension(msgspec.Struct, frozen=True, kw_only=True):
    """One app's additions. The callables may run in several threads at once."""

    handlers: Sequence[object] = ()
    """The app's RPC handlers. Each inherits the ``@remote`` Protocols whose calls it handles; see
    ``ports.calls``.
    """
    leader_jobs: Sequence[PeriodicJob] = ()
    """Periodic jobs that only the elected leader among the judicators runs. Each has its own loop,
    so a slow one delays no other.
    """
    reference_readers: ReferenceReaders = {}
    """How to find the blobs that the app's key-value pairs need. Those blobs are not deleted."""
    storage_kinds: Sequence[StorageKind] = ()
    """What the app stores for users. It counts towards their quotas."""
    may_read_blob: Callable[[ExecutorName, Digest], bool] = lambda _executor, _digest: False
    """Returns whether an executor needs a blob for something other than a task."""
    check_token: Callable[[Token], Token | None] | None = None
    """Takes a valid token. Returns it with its current restrictions, or None to reject it."""
    submission_rules: SubmissionRules | None = None
    """Decides who may add or change submissions to problems. Only one app may set this."""
    list_running: Callable[[], Iterable[AppWork]] = tuple
    """Returns the app's work on executors, other than tasks. These executors are not safe to stop."""
    describe_warnings: Callable[[], Mapping[str, str]] = dict
    """Returns sentences for ``JudicatorStatus.private_warnings``. They fail no health check."""
    forecast: Forecast | None = None
    """Reports the sets of task requirements for which the app will start an executor."""
    pools: Sequence[str] = ()
    """The names of the pools whose executors the app starts."""
    close: Callable[[], None] = lambda: None
    """Called before the judicator stops, while executors can still report."""


ExtensionFactory = Callable[[Kernel], JudicatorExtension]


class CompositeExtension:
    """Combines all extensions of one judicator behind a single interface."""

    def __init__(self, extensions: Iterable[JudicatorExtension]) -> None:
        self._extensions = tuple(extensions)
        self._token_checks = [
            extension.check_token for extension in self._extensions if extension.check_token
        ]
        self.handlers = [
            handler for extension in self._extensions for handler in extension.handlers
        ]
        rules = (extension.submission_rules for extension in self._extensions)
        self.submission_rules = next(filter(None, rules), None)
        self.pools = [pool for extension in self._extensions for pool in extension.pools]
        self.leader_jobs = [job for extension in self._extensions for job in extension.leader_jobs]
        self.reference_readers = {
            prefix: read
            for extension in self._extensions
            for prefix, read in extension.reference_readers.items()
        }
        self.storage_kinds = [
            kind for extension in self._extensions for kind in extension.storage_kinds
        ]

    def list_running(self) -> Iterator[AppWork]:
        """Yield everything that apps run, other than tasks."""
        for extension in self._extensions:
            yield from extension.list_running()

    def describe_warnings(self) -> dict[str, str]:
        """Return the warnings of all apps for the server's status, by who may read them."""
        joined: dict[str, str] = {}
        for extension in self._extensions:
            for reader, warning in extension.describe_warnings().items():
                joined[reader] = f"{joined.get(reader, '')} {warning}".lstrip()
        return joined

    def may_read_blob(self, executor: ExecutorName, digest: Digest) -> bool:
        """Return whether any app lets an executor read a blob."""
        return any(extension.may_read_blob(executor, digest) for extension in self._extensions)

    def check_token(self, token: Token) -> Token | None:
        """Return the token as restricted by the apps, or None if one rejects it.

        A token issued for a group of users, such as a course, is valid only while its user is a
        member, so it is rejected if no app can confirm that.
        """
        if token.group and not self._token_checks:
            return None
        for check in self._token_checks:
            restricted = check(token)
            if restricted is None:
                return None
            token = restricted
        return token

    def forecast(self, classes: Collection[RequirementClass]) -> Mapping[RequirementClass, str]:
        """Return the requirements for which any app will start an executor, each with an
        explanation.

        If several apps serve the same requirements, the first app's explanation is used.
        """
        forecasts = [
            extension.forecast(classes)
            for extension in reversed(self._extensions)
            if extension.forecast
        ]
        return {
            requirements: text for forecast in forecasts for requirements, text in forecast.items()
        }

    def close(self) -> None:
        """Let each app release what it holds."""
        for extension in self._extensions:
            extension.close()

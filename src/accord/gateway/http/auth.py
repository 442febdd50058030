"""Who makes a request, what they may see, and the services that views use.

A request carries a token, or the cookie of the sign-in page. Without tokens, whoever reaches the port is the
administrator.
"""

from __future__ import annotations

import threading
from collections import Counter, defaultdict
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from contextlib import ExitStack, nullcontext
from typing import Generic, Protocol, TypeVar

import msgspec
from flask import Request, current_app, g, has_request_context, request
from werkzeug.exceptions import TooManyRequests

from accord.config import GatewaySettings, Settings, is_loopback
from accord.core.grading.redaction import disclosed, is_secret, teaches
from accord.core.lifecycle.batch import Batch, BatchView
from accord.core.lifecycle.explain import unplaced
from accord.core.model.errors import AccordError, Forbidden, NotFound, Unauthenticated, Unavailable
from accord.core.model.ids import UserName
from accord.core.model.task import Task
from accord.core.model.user import LOCAL_USER, Role, Token, hash_of
from accord.core.scheduling.activity import Backlog
from accord.gateway.http.overview import Glance
from accord.gateway.http.parsing import unwrapped
from accord.gateway.http.restricted_view import plain
from accord.gateway.http.slow_clients import GREET
from accord.ports.clock import Clock, Ids
from accord.ports.judicator import Judicator, TaskView

View = TypeVar("View", TaskView, BatchView)
T = TypeVar("T")
COOKIE = "accord_token"
_CACHED = 2.0
"""Seconds for which a token's state is cached: a revoked token works no longer than this."""
_CACHE_SIZE = 1024
_LARGE = 4
"""Large documents of one user that are in memory at once; the others wait unread."""
_SHARE = 5
"""One user holds at most one of so many places."""
_RETRY_AFTER = 2
"""Seconds after which a place may be free again."""

# -- the gateway that answers ---------------------------------------------------------------


class Services(msgspec.Struct, frozen=True, kw_only=True):
    """Everything that the gateway's views use. ``make_app`` hands it over once."""

    judicator: Judicator
    settings: Settings
    clock: Clock
    ids: Ids
    token_of: Callable[[str], Token | None]
    """The live token with that SHA-256; a judicator's answer, perhaps two seconds old."""
    warning_of: Callable[[str], str]
    """The warning for a user who has nearly no room left (``core.model.user``); else an empty text."""
    hold: Callable[[UserName], ExitStack]
    """Takes a place for a request that is held open. Raises TooManyRequests."""
    glance: Callable[[str], Glance]
    """Returns the whole at a moment, perhaps a second old. The name is empty."""
    backlog: Callable[[str], Backlog]
    """Returns what waits and why, perhaps a second old. The name is empty."""
    large: Mapping[UserName, threading.Semaphore]
    """For each user the turns of their large documents."""
    task_policies: Sequence[TaskPolicy]


def gateway() -> Services:
    """Return the services of the application that handles the current request. Teachers and the people of a
    course get a judicator that says nothing of the machines.
    """
    notes = vars(unwrapped(g))
    known: Services = notes.get("services") or notes.setdefault("services", _services_seen())
    return known


def _services_seen() -> Services:
    services: Services = unwrapped(current_app).extensions["accord"]
    if not needs_tokens(services.settings.gateway) or not has_request_context():
        return services
    try:
        token = _token(services)
    except AccordError:  # whoever needs to know who calls asks again, and tells of it
        return services
    if token is None or token.sees_machines:
        return services
    return msgspec.structs.replace(services, judicator=plain(services.judicator))


# -- who calls ------------------------------------------------------------------------------


class Caller(msgspec.Struct, frozen=True, kw_only=True):
    """The user or program that makes a request."""

    user: UserName
    role: Role
    sees_machines: bool = True
    """False for teachers and the people of a course."""

    @property
    def admin(self) -> bool:
        """True where everything may be seen and done."""
        return self.role is Role.ADMIN

    @property
    def manages_cluster(self) -> bool:
        """True for administrators who may also see the machines."""
        return self.admin and self.sees_machines

    def need(self, role: Role) -> None:
        """Raise Forbidden unless the role includes ``role``."""
        if not self.role.may(role):
            raise Forbidden(
                f"This needs the role {role}, but your token has the role {self.role}. Ask an "
                "administrator for another token."
            )

    def need_machines(self) -> None:
        """Raise Forbidden unless the caller may know of the machines that run the programs."""
        self.need(Role.READER)
        if not self.sees_machines:
            raise Forbidden("This is for administrators only.")

    def check_owner(self, thing: Task | Batch) -> None:
        """Raise NotFound for somebody else's thing: nobody learns whether it exists. Who may see the
        hidden test cases of a task may also see the task.
        """
        if self.admin or thing.user == self.user:
            return
        if not isinstance(thing, Task) or not self.may_see_hidden_cases(thing):
            raise NotFound

    def may_see_hidden_cases(self, task: Task) -> bool:
        """Return whether the caller is an administrator, owns the task's hidden test cases, or is granted
        access to them by an app.
        """
        if self.admin or teaches(self.user, task):
            return True
        return is_secret(task) and any(
            policy.may_see_hidden_cases(self, task) for policy in gateway().task_policies
        )

    def shown(self, view: TaskView) -> TaskView:
        """Return a task as the caller may see it."""
        if not is_secret(view.task) or self.may_see_hidden_cases(view.task):
            return view
        return msgspec.structs.replace(view, task=unplaced(disclosed(view.task)))


class TaskPolicy(Protocol):
    """An app's rules for tasks with hidden test cases. They are called during a request."""

    def may_see_hidden_cases(self, who: Caller, task: Task) -> bool:
        """Return whether someone who does not own the test cases may see the task unredacted."""

    def check_purge(self, who: Caller, task: Task) -> None:
        """Raise Forbidden if the task must not be purged, even by its owner."""

    def check_batch_change(self, who: Caller, batch: Batch, verb: str) -> None:
        """Raise Forbidden if ``verb`` ("retry" or "purge") is not allowed, even to the batch's owner."""


def caller() -> Caller:
    notes = vars(unwrapped(g))
    found: Caller | None = notes.get("caller")
    if found is None:
        services = gateway()
        many = needs_tokens(services.settings.gateway)
        found = notes["caller"] = _caller(services) if many else _LOCAL
        if greet := unwrapped(request).environ.get(GREET):
            greet(found.user if many else "")
    return found


_LOCAL = Caller(user=LOCAL_USER, role=Role.ADMIN)


def _caller(services: Services) -> Caller:
    token = _token(services)
    if token is None:
        raise Unauthenticated
    return Caller(user=token.user, role=token.allows, sees_machines=token.sees_machines)


def _token(services: Services) -> Token | None:
    secret = _secret()
    return services.token_of(hash_of(secret)) if secret else None


def _secret() -> str | None:
    return bearer_token(request) or request.cookies.get(COOKIE) or _of_other_clients(request)


def _of_other_clients(request: Request) -> str | None:
    """Return the token as clients of other services send it: as the password in an address, alone in the
    header Authorization, or in X-Auth-Token.
    """
    given = request.authorization
    if given is not None and given.type == "basic":
        return given.password or given.username
    alone = request.headers.get("Authorization", "")
    return request.headers.get("X-Auth-Token") or (alone if alone and " " not in alone else None)


def bearer_token(request: Request) -> str | None:
    scheme, _, value = request.headers.get("Authorization", "").partition(" ")
    return value.strip() if scheme.lower() == "bearer" and value.strip() else None


def recheck() -> Callable[[], None]:
    """Return a function by which a stream finds out that the token expired. It raises Unauthenticated."""
    services, secret = gateway(), _secret()
    if not needs_tokens(services.settings.gateway) or not secret:
        return lambda: None
    hash_ = hash_of(secret)

    def check() -> None:
        if services.token_of(hash_) is None:
            raise Unauthenticated

    return check


def needs_tokens(settings: GatewaySettings) -> bool:
    """Return whether requests must carry a token."""
    return settings.tokens or not is_loopback(settings.host)


class Cache(Generic[T]):
    """Asks a judicator about each name at most once in so many seconds, also where many requests come."""

    def __init__(self, ask: Callable[[str], T], clock: Clock, seconds: float) -> None:
        self._ask = ask
        self._clock = clock
        self._seconds = seconds
        self._lock = threading.Lock()
        self._known: dict[str, tuple[float, Future[T]]] = {}

    def __call__(self, name: str) -> T:
        """Return the answer about that name. Raises what asking raises."""
        now = self._clock.monotonic()
        with self._lock:
            if is_first := name not in self._known or now - self._known[name][0] > self._seconds:
                if len(self._known) >= _CACHE_SIZE:
                    self._known.clear()
                self._known[name] = (now, Future())
            answer = self._known[name][1]
        if is_first:
            self._answer(name, answer)
        return answer.result()

    def _answer(self, name: str, answer: Future[T]) -> None:
        try:
            answer.set_result(self._ask(name))
        except BaseException as error:  # also the end of a request that was cut off: others wait
            cut_off = Unavailable("The judicator did not answer. Try again.")
            answer.set_exception(error if isinstance(error, Exception) else cut_off)
            with self._lock:
                self._known.pop(name, None)
            raise


class TokenCache:
    """Asks a judicator about tokens, about each at most every two seconds."""

    def __init__(self, ask: Callable[[str], Token | None], clock: Clock) -> None:
        self._clock = clock
        self._known = Cache(ask, clock, _CACHED)

    def __call__(self, hash_: str) -> Token | None:
        token = self._known(hash_)
        return token if token and token.alive(self._clock.now()) else None


def seen(ask: Callable[[float], View], wait: float) -> View:
    """Return the caller's own task or batch, at its end or after ``wait`` seconds. Raises NotFound."""
    who = caller()
    with gateway().hold(who.user) if wait else nullcontext():
        if who.admin:
            return ask(wait)
        try:
            view = ask(0.0)
        except NotFound as error:
            raise NotFound from error
        who.check_owner(view.task if isinstance(view, TaskView) else view.batch)
        view = ask(wait) if wait and not view.status.done else view
        return who.shown(view) if isinstance(view, TaskView) else view


def take_turn() -> None:
    """Wait until the request may have something large in memory, if it has nothing yet."""
    if "large" not in g:
        large = gateway().large[caller().user]
        large.acquire()
        g.large = large


def next_large(error: BaseException | None = None) -> None:  # noqa: ARG001  # the signature is Flask's
    """Let the user's next large document in; requests that go on to wait call it sooner."""
    if large := unwrapped(g).pop("large", None):
        large.release()


def signed_in() -> bool:
    """Return whether the current request has no other token than the cookie of the sign-in page."""
    tokens = needs_tokens(gateway().settings.gateway)
    return tokens and bearer_token(request) is None and COOKIE in request.cookies


# -- requests that are held open ------------------------------------------------------------


def turns() -> Mapping[UserName, threading.Semaphore]:
    """Return ``Services.large``."""
    return defaultdict(lambda: threading.Semaphore(_LARGE))


def holder(settings: GatewaySettings) -> Callable[[UserName], ExitStack]:
    """Return ``Services.hold``. Without tokens there is one user alone, who may hold all requests."""
    if needs_tokens(settings):
        return ConcurrencyLimit(settings.concurrency).take
    return lambda _: ExitStack()


class ConcurrencyLimit:
    """Limits how many requests one user holds open: waits, streams, and runs that are waited for.

    Without it one user could take all requests that a process handles, and nobody else would be answered.

    Args:
        all_: requests that the process handles at once.
    """

    def __init__(self, all_: int) -> None:
        self._most = max(1, all_ // _SHARE)
        self._lock = threading.Lock()
        self._taken: Counter[UserName] = Counter()

    def take(self, user: UserName) -> ExitStack:
        """Take a place, which is free again once what this returns is closed. Raises TooManyRequests."""
        with self._lock:
            if self._taken[user] >= self._most:
                raise TooManyRequests(
                    f"{self._most} of your requests are already waiting. Wait for fewer tasks at "
                    "the same time, or use a batch.",
                    retry_after=_RETRY_AFTER,
                )
            self._taken[user] += 1
        place = ExitStack()
        place.callback(self._leave, user)
        return place

    def _leave(self, user: UserName) -> None:
        with self._lock:
            self._taken[user] -= 1
            if not self._taken[user]:
                del self._taken[user]

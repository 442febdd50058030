"""Every request passes here: it finds its caller, may be refused, and is logged and counted.

A request carries a token, or the cookie of the sign-in page. Browsers send this cookie from pages of other
ports too, so it changes something only together with a header that names a page of ours. Without tokens
whoever reaches the port is the administrator. Then the Host must be a loopback name (DNS rebinding), and
Sec-Fetch-Site, Origin and Referer must not be foreign (cross-site requests).
"""

from __future__ import annotations

import functools
import math
import os
import re
import threading
from collections import Counter, defaultdict
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from contextlib import ExitStack, nullcontext, suppress
from pathlib import Path
from typing import Generic, NamedTuple, TypeVar
from urllib.parse import urlsplit

import msgspec
from flask import Flask, Request, Response, current_app, g, has_request_context, request
from prometheus_client import CollectorRegistry, Histogram, disable_created_metrics, values
from prometheus_client import Counter as Count
from prometheus_client.multiprocess import MultiProcessCollector
from prometheus_client.registry import Collector
from werkzeug.exceptions import TooManyRequests

from accord import logs
from accord.config import GatewaySettings, Settings, is_loopback
from accord.core import metrics
from accord.core.activity import Backlog
from accord.core.batch import Batch, BatchView
from accord.core.course import shares
from accord.core.disclosure import disclosed, is_secret
from accord.core.errors import AccordError, Forbidden, NotFound, Unauthenticated, Unavailable
from accord.core.explain import unplaced
from accord.core.ids import ProblemName, UserName
from accord.core.task import Task
from accord.core.user import LOCAL_USER, Role, Token, hash_of
from accord.gateway.connections import GREET
from accord.gateway.glance import Glance
from accord.gateway.plain import plain
from accord.gateway.requests import check_length, check_query, is_large
from accord.ports.clock import Clock, Ids
from accord.ports.judicator import Judicator, TaskView

View = TypeVar("View", TaskView, BatchView)
T = TypeVar("T")
WARNING = "Accord-Warning"
"""The header that warns who submits and has nearly no room left."""
COOKIE = "accord_token"
FILES = "PROMETHEUS_MULTIPROC_DIR"
"""Names the folder in which the processes of uWSGI count for each other."""
_COUNTS = 1 << 20
"""Bytes of a file there: enough for all routes."""
_SAFE = frozenset({"GET", "HEAD", "OPTIONS"})
_FOR_ALL = frozenset({None, "web.signed_in", "web.sign_out"})
"""The endpoints that people without a role may use to change something; None: there is nothing."""
_ORIGINS = ("Origin", "Referer")
"""The headers by which browsers name the page that a request comes from."""
_CACHED = 2.0
"""Seconds for which a token's state is cached: a revoked token works no longer than this."""
_CACHE_SIZE = 1024
_LARGE = 4
"""Large documents of one user that are in memory at once; the others wait unread."""
_SHARE = 5
"""One user holds at most one of so many places."""
_RETRY_AFTER = 2
"""Seconds after which a place may be free again."""
_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'{style}; img-src 'self' data:; "
    "font-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; "
    "frame-ancestors 'none'"
)
_HEADERS = {
    "X-Content-Type-Options": "nosniff",
    # Not "no-referrer": with it browsers send our own forms with "Origin: null".
    "Referrer-Policy": "same-origin",
    "X-Frame-Options": "DENY",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
}
_METHODS = frozenset({"GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"})
_SENT = (
    "Authorization, Content-Type, Idempotency-Key, Last-Event-ID, Range, "
    "X-Auth-Token, MCP-Protocol-Version, Mcp-Method, Mcp-Name"
)
_READ = "Location, Retry-After, Content-Range, Accord-Warning, X-Accord-Task, X-Accord-Status"
"""Headers that pages of other sites may send, and read."""
_log = logs.get("access")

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
    """The warning for a user who has nearly no room left (``core.user``); else an empty text."""
    hold: Callable[[UserName], ExitStack]
    """Takes a place for a request that is held open. Raises TooManyRequests."""
    glance: Callable[[str], Glance]
    """Returns the whole at a moment, perhaps a second old. The name is empty."""
    backlog: Callable[[str], Backlog]
    """Returns what waits and why, perhaps a second old. The name is empty."""
    large: Mapping[UserName, threading.Semaphore]
    """For each user the turns of their large documents."""


def gateway() -> Services:
    """Return the services of the application that handles the current request. Teachers and the people of a
    course get a judicator that says nothing of the machines.
    """
    known = g.get("services")
    if not isinstance(known, Services):
        known = g.services = _services_seen()
    return known


def _services_seen() -> Services:
    services = _services()
    if not has_request_context() or not needs_tokens(services.settings.gateway):
        return services
    try:
        token = _token(services)
    except AccordError:  # whoever needs to know who calls asks again, and tells of it
        return services
    if token is None or token.sees_machines:
        return services
    return msgspec.structs.replace(services, judicator=plain(services.judicator))


def _services() -> Services:
    found = current_app.extensions["accord"]
    if not isinstance(found, Services):
        raise TypeError("This application was not made by make_app.")
    return found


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
        """Raise NotFound for somebody else's thing: nobody learns whether it exists. What is submitted to a
        problem is also for its teachers.
        """
        if self.admin or thing.user == self.user:
            return
        if not isinstance(thing, Task) or not self._judges(thing):
            raise NotFound

    def _judges(self, task: Task) -> bool:
        tests = task.spec.tests
        return tests is not None and self.teaches(ProblemName(tests.problem), tests.owner)

    def teaches(self, problem: ProblemName, owner: str) -> bool:
        """Return whether the caller sees all that is submitted to a problem: they made it, or teach a course
        that has it together with who made it.
        """
        if self.admin or (problem and owner == self.user):
            return True
        if not problem or not self.role.may(Role.TEACHER):
            return False
        courses = gateway().judicator.courses(self.user).items
        return shares(courses, self.user, problem, UserName(owner))

    def check_attempt(self, problem: str | None, verb: str) -> None:
        """Raise Forbidden where the caller would get another attempt at a problem by doing that."""
        with suppress(NotFound):  # it was deleted
            version = gateway().judicator.problem(problem, 0, "") if problem else None
            if version and version.attempts and not self.teaches(version.name, version.owner):
                raise Forbidden(
                    f"This counts as an attempt at the problem {problem}, so only its teachers can {verb} it."
                )

    def shown(self, view: TaskView) -> TaskView:
        """Return a task as the caller may see it."""
        if not is_secret(view.task) or self._judges(view.task):
            return view
        return msgspec.structs.replace(view, task=unplaced(disclosed(view.task)))


def caller() -> Caller:
    known = g.get("caller")
    if isinstance(known, Caller):
        return known
    found = g.caller = _caller()
    many = needs_tokens(gateway().settings.gateway)
    if greet := request.environ.get(GREET):
        greet(found.user if many else "")
    return found


def _caller() -> Caller:
    services = gateway()
    if not needs_tokens(services.settings.gateway):
        return Caller(user=LOCAL_USER, role=Role.ADMIN)
    token = _token(services)
    if token is None:
        raise Unauthenticated
    return Caller(user=token.user, role=token.allows, sees_machines=token.sees_machines)


def _token(services: Services) -> Token | None:
    secret = _secret()
    return services.token_of(hash_of(secret)) if secret else None


def _secret() -> str | None:
    return _bearer(request) or request.cookies.get(COOKIE) or _of_other_clients(request)


def _of_other_clients(request: Request) -> str | None:
    """Return the token as clients of other services send it: as the password in an address, alone in the
    header Authorization, or in X-Auth-Token.
    """
    given = request.authorization
    if given is not None and given.type == "basic":
        return given.password or given.username
    alone = request.headers.get("Authorization", "")
    return request.headers.get("X-Auth-Token") or (alone if alone and " " not in alone else None)


def _bearer(request: Request) -> str | None:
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
            asked, answer = self._known.get(name, (-math.inf, Future[T]()))
            if is_first := now - asked > self._seconds:
                if len(self._known) >= _CACHE_SIZE:
                    self._known.clear()
                answer = Future()
                self._known[name] = (now, answer)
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


# -- every request --------------------------------------------------------------------------


def install(app: Flask) -> None:
    """Have every request of this application pass here."""
    app.before_request(_start)
    app.after_request(_write)
    app.before_request(_admit)
    app.after_request(_secure)
    app.after_request(_share)
    app.after_request(_warn)
    app.teardown_request(next_large)


def _admit() -> None:
    _check_site()
    check_length(request)
    check_query(request)
    if request.method not in _SAFE and request.endpoint not in _FOR_ALL:
        caller().need(Role.SUBMITTER)  # before anything reads the body
        if is_large(request):
            take_turn()


def take_turn() -> None:
    """Wait until the request may have something large in memory, if it has nothing yet."""
    if "large" not in g:
        large = gateway().large[caller().user]
        large.acquire()
        g.large = large


def next_large(error: BaseException | None = None) -> None:  # noqa: ARG001  # the signature is Flask's
    """Let the user's next large document in; requests that go on to wait call it sooner."""
    if large := g.pop("large", None):
        large.release()


def _warn(response: Response) -> Response:
    """Tell whoever has submitted something, before there is no room for more."""
    who = g.get("caller")
    if response.status_code == 201 and isinstance(who, Caller):
        warning = gateway().warning_of(who.user)
        if warning:
            response.headers[WARNING] = warning
    return response


def _secure(response: Response) -> Response:
    # Swagger's page styles its elements inline; it shows nothing that a user has written.
    style = " 'unsafe-inline'" if request.blueprint == "swagger" else ""
    response.headers.setdefault("Content-Security-Policy", _POLICY.format(style=style))
    for name, value in _HEADERS.items():
        response.headers.setdefault(name, value)
    if not (request.endpoint or "").endswith("static"):
        response.headers.setdefault("Cache-Control", "no-store")
    return response


# -- requests of other websites -------------------------------------------------------------


def _share(response: Response) -> Response:
    """Let pages of the sites that the administrator named read the answer (CORS). They must send a token:
    browsers keep back the cookie.
    """
    origin = request.headers.get("Origin")
    if origin in gateway().settings.gateway.origins:
        response.headers["Access-Control-Allow-Origin"] = str(origin)
        response.headers["Access-Control-Allow-Methods"] = ", ".join(sorted(_METHODS))
        response.headers["Access-Control-Allow-Headers"] = _SENT
        response.headers["Access-Control-Expose-Headers"] = _READ
        response.headers["Access-Control-Max-Age"] = "600"
        response.headers["Vary"] = "Origin"
    return response


def _check_site() -> None:
    settings = gateway().settings.gateway
    if not needs_tokens(settings):
        _check_host(request, settings.port)
        _check_same_origin(request)
    elif signed_in() and request.method in _SAFE:
        _check_same_origin(request, "Origin")  # a link on another page may lead here
    elif signed_in():
        _check_same_origin(request)
        _check_says_origin(request)
    elif _bearer(request) is None and request.method not in _SAFE:
        _check_same_origin(request)


def signed_in() -> bool:
    """Return whether the current request has no other token than the cookie of the sign-in page."""
    tokens = needs_tokens(gateway().settings.gateway)
    return tokens and _bearer(request) is None and COOKIE in request.cookies


def _check_host(request: Request, port: int) -> None:
    name, found = _split_host(request.environ.get("HTTP_HOST", ""))
    if not is_loopback(name) or found != port:
        raise Forbidden(
            f"Without tokens this gateway answers only as localhost:{port} or 127.0.0.1:{port}. "
            "Use that address, or turn tokens on (gateway.tokens)."
        )


def _split_host(host: str) -> tuple[str, int | None]:
    try:
        parts = urlsplit(f"//{host}")
        found = parts.hostname or "", parts.port or 80
    except ValueError:  # an unclosed bracket, or a port that is no number
        return "", None
    return found


def _check_same_origin(request: Request, *headers: str) -> None:
    """Refuse what a page of another site sends. ``headers`` are the ones that count; all if none is given."""
    own = request.environ.get("HTTP_HOST")
    foreign = request.headers.get("Sec-Fetch-Site", "none") not in {"same-origin", "none"}
    for name in headers or _ORIGINS:
        page = request.headers.get(name)
        foreign = foreign or (page is not None and _host_of(page) != own)
    if foreign:
        raise Forbidden(
            "This request comes from another website, so it is not allowed. "
            "Open the page itself, or call the API with a token."
        )


def _host_of(page: str) -> str:
    """Return the host of an address, with its port.

    >>> _host_of("http://lab:7000/tasks?text=a"), _host_of("null")
    ('lab:7000', '')
    """
    return re.split("[/?#]", page.partition("://")[2], maxsplit=1)[0]


def _check_says_origin(request: Request) -> None:
    if request.headers.get("Sec-Fetch-Site") != "same-origin" and not any(
        name in request.headers for name in _ORIGINS
    ):
        raise Forbidden(
            "With a cookie, a request must say from which page it comes, as browsers do. Use the "
            "website, or send the token as 'Authorization: Bearer TOKEN'."
        )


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


# -- the access log -------------------------------------------------------------------------
# A line holds the route's pattern and ids. It never holds the query, the body or a path that matched no
# route: these may contain a user's program.


def _start() -> None:
    g.started = gateway().clock.monotonic()


def _write(response: Response) -> Response:
    rule = request.url_rule
    who = g.get("caller")
    _log.info(
        "A request was answered",
        extra={
            "action": "request",
            "method": request.method,
            "route": rule.rule if rule else None,
            "task": (request.view_args or {}).get("task_id")
            if response.status_code < 400
            else None,
            "user": who.user if isinstance(who, Caller) else None,
            "status": response.status_code,
            "ms": round((gateway().clock.monotonic() - g.started) * 1000, 1),
        },
    )
    return response


# -- counters -------------------------------------------------------------------------------


class Answered(NamedTuple):
    """The counters of requests."""

    requests: Count
    seconds: Histogram
    all: Collector
    """As all processes have counted it."""


@functools.cache
def answered() -> Answered:
    """Return the counters of this process, however many applications it has."""
    disable_created_metrics()  # type: ignore[no-untyped-call]  # theirs
    in_files = bool(os.environ.get(FILES)) and _make_files(Path(os.environ[FILES]))
    if not in_files:
        values.ValueClass = values.MutexValue
    registry = CollectorRegistry()
    requested, time = metrics.HTTP_REQUESTS, metrics.HTTP_SECONDS
    requests = Count(requested.name, requested.help, requested.labels, registry=registry)
    seconds = Histogram(time.name, time.help, time.labels, registry=registry, buckets=time.bounds)
    shared = MultiProcessCollector(None) if in_files else registry  # type: ignore[no-untyped-call]  # theirs
    return Answered(requests, seconds, shared)


def _make_files(folder: Path) -> bool:
    """Make the files in which this process counts, and return whether there was room for them.

    The library would map files with holes. On a full disk, the kernel kills whoever writes into a hole.
    """
    for kind in ("counter", "histogram"):
        path = folder / f"{kind}_{os.getpid()}.db"
        new = path.with_suffix(".new")
        try:
            new.write_bytes(bytes(_COUNTS))
            new.replace(path)
        except OSError:
            new.unlink(missing_ok=True)
            return False
    return True


def count(response: Response) -> Response:
    counters = answered()
    method = request.method if request.method in _METHODS else metrics.OTHER
    counters.requests.labels(method, str(response.status_code)).inc()
    rule, began = request.url_rule, g.get("started")
    if rule is not None and began is not None and not request.args.get("wait"):
        counters.seconds.labels(rule.rule).observe(gateway().clock.monotonic() - began)
    return response

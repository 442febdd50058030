"""Authentication, authorization, and the services that views use.

A request carries a token or the sign-in cookie. With tokens off, a request without either is treated as
coming from the administrator if it comes from root or from the account that started the server.
"""

from __future__ import annotations

import threading
from collections import defaultdict
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import ExitStack, nullcontext, suppress
from pathlib import Path
from typing import Protocol

import msgspec
from cachetools import TTLCache
from flask import Request, current_app, g, has_request_context, request
from werkzeug.exceptions import TooManyRequests

from accord.client.http.transport import COURSES_HEADER
from accord.config import GatewaySettings, Settings
from accord.core.grading.redaction import has_hidden_cases, is_problem_author, redact_hidden_cases
from accord.core.lifecycle.batch import Batch, BatchView
from accord.core.lifecycle.explain import redact_executors
from accord.core.lifecycle.status import TaskSummary, status_of
from accord.core.model.errors import (
    AccordError,
    Forbidden,
    Invalid,
    NotFound,
    Unauthenticated,
    Unavailable,
)
from accord.core.model.health import HealthProblem
from accord.core.model.ids import TaskId, UserName, validate_name
from accord.core.model.task import Task
from accord.core.model.user import LOCAL_USER, Role, Token, UserStorage, hash_token
from accord.core.scheduling.activity import Backlog
from accord.gateway.buffers import MemoryBudget, OverBudget
from accord.gateway.http.deliveries import DeliveryReporter
from accord.gateway.http.overview import ClusterOverview
from accord.gateway.http.parsing import estimate_body_memory, unwrap_proxy
from accord.gateway.http.restricted_view import restrict_judicator
from accord.gateway.http.slow_clients import MARK_AUTHENTICATED_KEY
from accord.gateway.http.user_slots import open_user_slots
from accord.ports.clock import Clock, IdGenerator
from accord.ports.judicator import Judicator, TaskView

TOKEN_COOKIE = "accord_token"
IS_OTHER_ACCOUNT_KEY = "accord.is_other_account"
"""The WSGI environ key that is true unless the kernel has named the owner as the connection's account."""
_CREDENTIAL_KEYS = ("HTTP_AUTHORIZATION", "HTTP_X_AUTH_TOKEN")
_FORWARDING_KEYS = frozenset(
    f"HTTP_{name}"
    for name in (
        "FORWARDED",
        "VIA",
        "X_REAL_IP",
        "X_CLIENT_IP",
        "TRUE_CLIENT_IP",
        "CF_CONNECTING_IP",
        *(f"X_FORWARDED_{suffix}" for suffix in ("FOR", "HOST", "PROTO", "PORT", "SERVER")),
        *(f"X_FORWARDED_{suffix}" for suffix in ("SCHEME", "PROTOCOL", "SSL", "PREFIX", "USER")),
        "X_FORWARDED",
        "FORWARDED_FOR",
        "X_ORIGINAL_FORWARDED_FOR",
        "CLIENT_IP",
        "CDN_LOOP",
        "X_CLUSTER_CLIENT_IP",
        "X_ENVOY_EXTERNAL_ADDRESS",
        "X_SCHEME",
    )
)
"""The WSGI keys of the headers that reverse proxies and tunnels add."""
_TOKEN_TTL_SECONDS = 2.0
"""A revoked token keeps working for at most this long."""
_MAX_CACHE_ENTRIES = 1024
_UPLOAD_SLOTS_PER_USER = 4
"""The number of large request bodies that one user may have in memory at once. The others wait unread."""
_UPLOAD_SLOT_POLL_SECONDS = 0.01
"""How often a request retries while other processes hold the user's upload slots."""
_USER_SHARE_DIVISOR = 5
"""One user may hold open at most ``gateway.concurrency`` divided by this many requests, in all
processes together.
"""
_RETRY_AFTER_SECONDS = 2
_BODY_BYTES_PER_USER = 64 << 20
_BODY_BYTES_WITHOUT_TOKENS = 512 << 20

# -- services -------------------------------------------------------------------------------


class Services(msgspec.Struct, frozen=True, kw_only=True):
    """The dependencies of the gateway's views, set once by ``make_app``."""

    judicator: Judicator
    settings: Settings
    clock: Clock
    ids: IdGenerator
    lookup_token: TokenCache
    """Returns the valid token with this SHA-256, if any. Cached for two seconds."""
    storage_near_limit: Callable[[str], UserStorage | None]
    """Returns a user's storage if it is close to the limit, otherwise None."""
    acquire_request_slot: Callable[[UserName], ExitStack]
    """Takes one of the user's slots for long-lived requests. Raises TooManyRequests."""
    overview: Callable[[str], ClusterOverview]
    """Returns the cluster overview, cached for a second. Call it with "" as the cache key."""
    problems: TtlCache[list[HealthProblem]]
    """Returns the cluster's health problems, cached for a second. Call it with "" as the cache key."""
    backlog: Callable[[str], Backlog]
    """Returns the pending tasks, grouped by why they wait, cached for a second.

    Call it with "" as the cache key.
    """
    acquire_upload_slot: Callable[[UserName], ExitStack]
    """Waits for one of the user's slots for large request bodies in memory."""
    request_bodies: MemoryBudget
    """The budget for the large bodies of requests that hold no upload slot, because they last long."""
    response_bodies: MemoryBudget
    """The budget for the large responses that clients have not read yet."""
    task_policies: Sequence[TaskPolicy]
    deliveries: DeliveryReporter


def current_services() -> Services:
    """Return the services for the current request.

    Teachers and course members get a restricted judicator that reveals nothing about machines.
    """
    request_state = vars(unwrap_proxy(g))
    services: Services = request_state.get("services") or request_state.setdefault(
        "services", _services_for_caller()
    )
    return services


def _services_for_caller() -> Services:
    services: Services = unwrap_proxy(current_app).extensions["accord"]
    if not has_request_context() or not is_token_required(services.settings.gateway):
        return services
    try:
        token = _request_token(services)
    except AccordError:  # raised again if the view needs the caller
        return services
    if token is None or token.can_see_machines:
        return services
    return msgspec.structs.replace(services, judicator=restrict_judicator(services.judicator))


# -- the caller -----------------------------------------------------------------------------


class Caller(msgspec.Struct, frozen=True, kw_only=True):
    """The user or program that makes a request."""

    user: UserName
    role: Role
    sees_machines: bool = True
    """Whether the caller may see information about the cluster's machines. False for teachers and
    course members.
    """
    used_single_sign_on: bool = False

    @property
    def admin(self) -> bool:
        """Whether the caller has the administrator role."""
        return self.role is Role.ADMIN

    @property
    def manages_cluster(self) -> bool:
        """True for administrators who may also see the machines."""
        return self.admin and self.sees_machines

    @property
    def is_student(self) -> bool:
        """True for the members of a course who do not teach. Their menu has only what a course needs."""
        return not self.sees_machines and not self.role.includes(Role.TEACHER)

    def require_role(self, role: Role) -> None:
        """Raise Forbidden unless the caller's role includes ``role``."""
        if not self.role.includes(role):
            raise Forbidden(
                f"This needs the role {role}, but your token has the role {self.role}. Ask an "
                "administrator for another token."
            )

    def require_machine_access(self) -> None:
        """Raise Forbidden unless the caller may see the cluster's machines."""
        self.require_role(Role.READER)
        if not self.sees_machines:
            raise Forbidden("This is for administrators only.")

    def check_owner(self, resource: Task | Batch) -> None:
        """Raise NotFound for another user's task or batch, so that its existence is not revealed.

        Administrators pass, and so does anyone who may see the task's hidden test cases.
        """
        if self.admin or resource.user == self.user:
            return
        if not isinstance(resource, Task) or not self.may_see_hidden_cases(resource):
            raise NotFound

    def may_see_hidden_cases(self, task: Task) -> bool:
        """Return whether the caller is an administrator, is a teacher who owns the task's hidden test
        cases, or is granted access to them by an app.
        """
        if self.admin or (self.role.includes(Role.TEACHER) and is_problem_author(self.user, task)):
            return True
        return has_hidden_cases(task) and any(
            policy.may_see_hidden_cases(self, task) for policy in current_services().task_policies
        )

    def redact(self, view: TaskView) -> TaskView:
        """Return the task as the caller may see it: its score, hidden test cases and executors."""
        if not has_hidden_cases(view.task):
            return view
        for policy in current_services().task_policies:
            if revealed := policy.reveal_score(view.task):
                view = msgspec.structs.replace(view, task=revealed, status=status_of(revealed))
        if self.may_see_hidden_cases(view.task):
            return view
        task = redact_executors(redact_hidden_cases(view.task))
        return msgspec.structs.replace(view, task=task, status=status_of(task, view.phases))


class TaskPolicy(Protocol):
    """The rules of an app for tasks with hidden test cases. They are called during a request."""

    def may_see_hidden_cases(self, caller: Caller, task: Task) -> bool:
        """Return whether someone who does not own the test cases may see the task unredacted."""

    def reveal_score(self, task: Task) -> Task | None:
        """If the task has a hidden score that the caller may see now, return it with a visible one."""

    def list_superseded(self, user: UserName, tasks: Sequence[TaskSummary]) -> list[TaskId]:
        """Return at least those of a user's ``tasks`` for whose submission another task counts."""

    def find_sender(self, task: Task) -> str:
        """Return who submitted the task on behalf of its user, or an empty string."""

    def check_courses(self, caller: Caller, courses: Sequence[str]) -> None:
        """Raise Invalid unless the caller, who is a teacher, may run work for these courses."""


def read_request_courses() -> tuple[str, ...]:
    """Return the courses in whose pool the request's work must run. Raises Forbidden or Invalid."""
    header = unwrap_proxy(request).headers.get(COURSES_HEADER, "")
    if not header:
        return ()
    caller = current_caller()
    caller.require_role(Role.TEACHER)
    courses = tuple(validate_name(name.strip(), COURSES_HEADER) for name in header.split(","))
    policies = current_services().task_policies
    if not policies:
        raise Invalid(
            f"This server has no courses. Leave out {COURSES_HEADER}.", field=COURSES_HEADER
        )
    # Any teacher may name a course that does not exist. Their work must not follow it into a pool later.
    assigned = current_services().judicator.pool_assignments().courses
    courses = tuple(course for course in courses if course in assigned)
    for policy in policies if courses else ():
        policy.check_courses(caller, courses)
    return courses


def current_caller() -> Caller:
    """Return the caller of the current request.

    Raises Unauthenticated without a valid token, and Unavailable if it could not be checked in time.
    """
    request_state = vars(unwrap_proxy(g))
    caller: Caller | None = request_state.get("caller")
    if caller is None:
        services = current_services()
        uses_tokens = is_token_required(services.settings.gateway)
        caller = _authenticate(services) if uses_tokens else _LOCAL_ADMIN
        if mark_authenticated := unwrap_proxy(request).environ.get(MARK_AUTHENTICATED_KEY):
            mark_authenticated(caller.user if uses_tokens else "")
        request_state["caller"] = caller
    return caller


def is_anonymous() -> bool:
    """Return whether the current request needs a token, and carries none."""
    return is_token_required(current_services().settings.gateway) and not request_secret()


_LOCAL_ADMIN = Caller(user=LOCAL_USER, role=Role.ADMIN)


def _authenticate(services: Services) -> Caller:
    token = _request_token(services)
    if token is None and services.settings.gateway.needs_tokens:
        raise Unauthenticated
    if token is None and is_plain_local_request(services.settings.gateway):
        raise Unauthenticated(
            "Without a token, this server admits only root and the account that started it. Send a "
            "token, which that account can issue with 'accord token create --user NAME'."
        )
    if token is None:
        raise Unauthenticated(
            "The token is not valid on this server. Send a valid one, or none."
            if request_secret()
            else "This request has other credentials than a token, or came through a proxy (it has a "
            "forwarding header or uses HTTP/1.0). Send a token, which 'accord token create' issues."
        )
    return Caller(
        user=token.user,
        role=token.role,
        sees_machines=token.can_see_machines,
        used_single_sign_on=bool(token.issuer),
    )


def _request_token(services: Services) -> Token | None:
    secret = request_secret()
    return services.lookup_token(hash_token(secret)) if secret else None


def request_secret() -> str | None:
    """Return the token or login that the current request carries, whether or not it is valid."""
    current = unwrap_proxy(request)
    return bearer_token(current) or _compat_api_secret(current) or current.cookies.get(TOKEN_COOKIE)


def _compat_api_secret(request: Request) -> str | None:
    """Return the token as other services' clients send it, which includes Basic auth."""
    # The others take precedence: Basic credentials beside them are for a reverse proxy.
    if secret := explicit_compat_secret(request):
        return secret
    credentials = request.authorization
    if credentials is not None and credentials.type == "basic":
        return credentials.password or credentials.username
    return None


def explicit_compat_secret(request: Request) -> str | None:
    """Return the token in X-Auth-Token, in X-RapidAPI-Key, or in Authorization without a scheme.

    Unlike a cookie or Basic credentials, a browser never adds these by itself.
    """
    if secret := request.headers.get("X-Auth-Token") or request.args.get("X-Auth-Token"):
        return secret
    # Pages that were written for RapidAPI send some key even if the server needs none.
    if key := request.headers.get("X-RapidAPI-Key"):
        settings = unwrap_proxy(current_app).extensions["accord"].settings
        if is_token_required(settings.gateway):
            return key
    header = request.headers.get("Authorization", "")
    return header if header and " " not in header else None


def bearer_token(request: Request) -> str | None:
    scheme, _, value = request.headers.get("Authorization", "").partition(" ")
    return value.strip() if scheme.lower() == "bearer" and value.strip() else None


def make_token_check() -> Callable[[], None]:
    """Return a function that raises Unauthenticated once the request's token is invalid.

    Streams call it while they run.
    """
    services = current_services()
    secret = request_secret()
    if not secret:
        return lambda: None
    token_hash = hash_token(secret)

    def check() -> None:
        if services.lookup_token(token_hash) is None:
            raise Unauthenticated

    return check


def is_token_required(settings: GatewaySettings) -> bool:
    """Return whether the current request must carry a valid token."""
    return is_other_account() or not is_plain_local_request(settings)


def is_other_account() -> bool:
    """Return whether the current request may come from someone other than the server's owner."""
    return bool(unwrap_proxy(request).environ.get(IS_OTHER_ACCOUNT_KEY))


def is_plain_local_request(settings: GatewaySettings) -> bool:
    """Return whether tokens are off, and the current request has no credentials and was not relayed.

    Even with tokens off, a token that is sent decides who the caller is, and a request that a reverse proxy
    relays may come from anywhere. nginx adds no header by default, but it uses HTTP/1.0.
    """
    current = unwrap_proxy(request)
    environ = current.environ
    return not (
        settings.needs_tokens
        or any(map(environ.get, _CREDENTIAL_KEYS))
        or not environ.keys().isdisjoint(_FORWARDING_KEYS)
        or environ.get("SERVER_PROTOCOL") == "HTTP/1.0"
        or ("HTTP_COOKIE" in environ and bool(current.cookies.get(TOKEN_COOKIE)))
        or "X-Auth-Token" in current.args
    )


class TtlCache[T]:
    """Caches ``load(key)`` for ``ttl`` seconds. Concurrent requests for a key share one call."""

    def __init__(self, load: Callable[[str], T], clock: Clock, ttl: float) -> None:
        self._load = load
        self._lock = threading.Lock()
        self._entries: TTLCache[str, Future[T]] = TTLCache(_MAX_CACHE_ENTRIES, ttl, clock.monotonic)

    def __call__(self, key: str) -> T:
        """Return the value for ``key``. Exceptions from ``load`` propagate and are not cached."""
        created: Future[T] = Future()
        with self._lock:
            future = self._entries.setdefault(key, created)
        if future is created:
            self._fill(key, future)
        return future.result()

    def discard(self, key: str) -> None:
        with self._lock:
            self._entries.pop(key, None)

    def _fill(self, key: str, future: Future[T]) -> None:
        try:
            future.set_result(self._load(key))
        except BaseException as error:  # even if this request is killed: others are waiting
            interrupted = Unavailable("The judicator did not respond. Try again.")
            future.set_exception(error if isinstance(error, Exception) else interrupted)
            with self._lock:
                self._entries.pop(key, None)
            raise


class TokenCache:
    """Caches token lookups for two seconds. Expiry is checked on every call."""

    def __init__(self, load: Callable[[str], Token | None], clock: Clock) -> None:
        self._clock = clock
        self._cache = TtlCache(load, clock, _TOKEN_TTL_SECONDS)

    def __call__(self, token_hash: str) -> Token | None:
        token = self._cache(token_hash)
        return token if token and token.is_valid(self._clock.now()) else None

    def discard(self, token_hash: str) -> None:
        self._cache.discard(token_hash)


def get_authorized[View: (TaskView, BatchView)](
    fetch: Callable[[float], View], wait: float
) -> View:
    """Fetch a task or batch, waiting up to ``wait`` seconds for it to finish, and redact it for the
    caller.

    Raises NotFound if the caller may not see it, or TooManyRequests if no request slot is free for
    waiting.
    """
    caller = current_caller()
    with current_services().acquire_request_slot(caller.user) if wait else nullcontext():
        if caller.admin:
            view = fetch(wait)
        else:
            try:
                # Check ownership before waiting. A missing task and another user's task raise the
                # same bare NotFound, so that the caller cannot tell them apart.
                view = fetch(0.0)
            except NotFound as error:
                raise NotFound from error
            caller.check_owner(view.task if isinstance(view, TaskView) else view.batch)
            view = fetch(wait) if wait and not view.status.done else view
        return caller.redact(view) if isinstance(view, TaskView) else view


def acquire_upload_slot() -> None:
    """Block until the request may read a large body into memory. Does nothing if it already may."""
    if "upload_slot" not in g:
        g.upload_slot = current_services().acquire_upload_slot(current_caller().user)


def trade_upload_slot() -> None:
    """Release the request's upload slot before a long wait, and charge its body to the user instead.

    If the user's budget has no room, the request keeps the slot, so that their next bodies wait unread.
    """
    if "upload_slot" not in g:
        return
    with suppress(OverBudget):
        if "body_reservation" not in g:
            budget = current_services().request_bodies
            g.body_reservation = budget.reserve(
                current_caller().user, estimate_body_memory(request)
            )
        g.pop("upload_slot").close()


def release_request_body(_error: BaseException | None) -> None:
    """Stop counting the request's body against its user's limits. Flask calls this at teardown."""
    for name in ("upload_slot", "body_reservation"):
        if held := unwrap_proxy(g).pop(name, None):
            held.close()


def uses_cookie_auth() -> bool:
    """Return whether the current request has the sign-in cookie and no bearer token."""
    return bearer_token(request) is None and TOKEN_COOKIE in request.cookies


# -- per-user limits ------------------------------------------------------------------------


def make_body_budget(settings: GatewaySettings) -> MemoryBudget:
    """Return a budget for bodies in one process. Without tokens there is one user, who gets more."""
    size = _BODY_BYTES_PER_USER if settings.needs_tokens else _BODY_BYTES_WITHOUT_TOKENS
    return MemoryBudget(max(size, settings.max_body_bytes))


def make_upload_limiter(
    settings: GatewaySettings, shared_dir: Path | None, clock: Clock
) -> Callable[[UserName], ExitStack]:
    """Return the function that blocks until it has taken one of a user's upload slots.

    Without tokens all requests belong to one user, so the limit applies to each process separately.
    """
    slots = open_user_slots(
        "uploads", _UPLOAD_SLOTS_PER_USER, shared_dir if settings.needs_tokens else None
    )
    queues: defaultdict[UserName, threading.Semaphore] = defaultdict(
        lambda: threading.Semaphore(_UPLOAD_SLOTS_PER_USER)
    )
    never = threading.Event()

    def acquire(user: UserName) -> ExitStack:
        with ExitStack() as stack:
            stack.enter_context(queues[user])  # so that only a few requests poll
            while (slot := slots.try_acquire(user)) is None:
                clock.wait_event(never, _UPLOAD_SLOT_POLL_SECONDS)
            stack.enter_context(slot)
            return stack.pop_all()

    return acquire


def make_request_limiter(
    settings: GatewaySettings, shared_dir: Path | None
) -> Callable[[UserName], ExitStack]:
    """Return the function that takes a slot for a long poll or stream, or raises TooManyRequests.

    Otherwise one user could occupy all of a process's requests. Without tokens there is one user, and no
    limit.
    """
    if not settings.needs_tokens:
        return lambda _: ExitStack()
    per_user = max(1, settings.concurrency // _USER_SHARE_DIVISOR)
    slots = open_user_slots("requests", per_user, shared_dir)

    def acquire(user: UserName) -> ExitStack:
        slot = slots.try_acquire(user)
        if slot is None:
            raise TooManyRequests(
                f"{per_user} of your requests are already waiting. Wait for fewer tasks at the same "
                "time, or use a batch.",
                retry_after=_RETRY_AFTER_SECONDS,
            )
        return slot

    return acquire

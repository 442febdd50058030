"""A gateway for tests: the real application and judicator on in-memory adapters.

No program runs. A test plays the executor with ``take`` and ``finish``, which send real reports.
"""

from __future__ import annotations

import functools
import hashlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from flask.testing import FlaskClient
from werkzeug.routing import Rule
from werkzeug.test import TestResponse
from werkzeug.wsgi import ClosingIterator

from accord.apps.autoscale.settings import PoolSettings
from accord.apps.problems.client import ProblemStub
from accord.apps.problems.model.course import CourseChange
from accord.config import GatewaySettings, JudicatorSettings, SandboxSettings, Settings
from accord.core.model.ids import ExecutorName, RegistrationId, TaskId, TokenId, UserName
from accord.core.model.replica import Phase
from accord.core.model.result import Failure, Result
from accord.core.model.user import Role, Token
from accord.core.scheduling.executor import ContainerFeature, ExecutorInfo, Isolation
from accord.entrypoints.gateway_apps import APPS
from accord.gateway.app import GatewayApp, make_app
from accord.judicator.daemons.assimilator import AppendAssimilator
from accord.judicator.extension import ExtensionFactory
from accord.judicator.service import JudicatorService
from accord.ports.blobs import BlobStore
from accord.ports.reports import AssignedReplica, FinishedReplica, HeldReplica, Report
from accord.ports.store import Chunk, Store
from accord.system.clock import SystemIds
from tests.support.apps import judicator_apps
from tests.support.memory.blobs import MemoryBlobs
from tests.support.memory.registry import MemoryRegistry
from tests.support.memory.store import MemoryStore
from tests.support.tls_credentials import OffsetClock

BASE_URL = "http://127.0.0.1:7000"


class Executor:
    """Plays an executor that has every language."""

    def __init__(self, judicator: JudicatorService, name: str = "box1") -> None:
        self._judicator = judicator
        self.name = ExecutorName(name)
        self.registration = RegistrationId(f"registration-of-{name}")
        self.languages = {"python": "Python 3.11.2", "cpp": "g++ 12.2.0"}
        self.isolation = "bwrap+cgv2"
        self.slots = 2
        self.image_architecture = ""
        self.toolchain_architecture = ""
        self._sequence = 0
        self._last_response = 0
        self._held: dict[tuple[TaskId, int], HeldReplica] = {}

    def report(self, **fields: Any) -> Any:
        """Send a report with the next sequence number."""
        hello = self._info() if self._sequence == 0 else None
        self._sequence += 1
        response = self._judicator.report(
            Report(
                executor=self.name,
                registration=self.registration,
                sequence=self._sequence,
                last_response=self._last_response,
                hello=hello,
                **fields,
            )
        )
        self._last_response = response.number
        return response

    def _info(self) -> ExecutorInfo:
        return ExecutorInfo(
            name=self.name,
            instance_key="key",
            registration=self.registration,
            languages=self.languages,
            cores=2,
            memory=8 << 30,
            slots=self.slots,
            image_architecture=self.image_architecture,
            toolchain_architecture=self.toolchain_architecture,
            container_features=tuple(ContainerFeature) if self.image_architecture else (),
            isolation=Isolation(level=self.isolation, checks={"read_shadow": "blocked"}),
        )

    def register(self) -> None:
        self.report()

    def take(self, wait: float = 20.0) -> AssignedReplica:
        """The next replica to run."""
        response = self.report(vacant=1, wait=wait, held_replicas=tuple(self._held.values()))
        assignment: AssignedReplica = response.assign[0]
        key = (assignment.task.id, assignment.number)
        self._held[key] = HeldReplica(
            task=key[0], number=key[1], registration=assignment.registration
        )
        return assignment

    def cancelled(self) -> list[tuple[TaskId, int]]:
        """Poll and return the replicas that the judicator wants killed."""
        response = self.report(wait=20.0, held_replicas=tuple(self._held.values()))
        return list(response.cancel)

    def report_phase(self, job: AssignedReplica, phase: Phase) -> None:
        held = HeldReplica(
            task=job.task.id, number=job.number, registration=job.registration, phase=phase
        )
        self._held[(job.task.id, job.number)] = held
        self.report(progress=(held,))

    def print(self, job: AssignedReplica, offset: int, data: bytes, stream: str = "stdout") -> None:
        """Report live output."""
        chunk = Chunk(task=job.task.id, number=job.number, stream=stream, offset=offset, data=data)
        self.report(output=(chunk,))

    def finish(
        self, job: AssignedReplica, end: Result | Failure | None, *, killed: bool = False
    ) -> None:
        """Report a replica's outcome."""
        finished = FinishedReplica(
            task=job.task.id,
            number=job.number,
            registration=job.registration,
            end=end,
            killed=killed,
        )
        self._held.pop((job.task.id, job.number), None)
        self.report(finished=(finished,))


class ClosingClient(FlaskClient):
    """Closes a complete response as a WSGI server does, which writes the access log. Streams stay open."""

    def run_wsgi_app(self, environ: Any, buffered: bool = False) -> Any:
        body, status, headers = super().run_wsgi_app(environ, buffered)
        if "Content-Length" in headers and isinstance(body, ClosingIterator):
            with closing(body):
                return list(body), status, headers
        return body, status, headers


class _LazyRule(Rule):
    """Compiles its code for ``url_for`` on first use. That is 0.11 of the 0.14 s that an app takes to build,
    and hundreds of tests build one.
    """

    def _compile_builder(self, append_unknown: bool = True) -> Callable[..., tuple[str, str]]:
        compile_once = functools.cache(functools.partial(super()._compile_builder, append_unknown))
        return lambda rule, /, *args, **values: compile_once()(rule, *args, **values)


GatewayApp.url_rule_class = _LazyRule


class Site:
    """One gateway with its judicator."""

    def __init__(
        self,
        judicator: JudicatorService,
        settings: Settings,
        store: Store,
        clock: OffsetClock,
        apps: bool = True,
    ) -> None:
        self.judicator = judicator
        self._clock = clock
        self.store = store
        self.settings = settings
        self.app = make_app(judicator, settings, clock, SystemIds(), APPS if apps else ())
        self.app.test_client_class = ClosingClient
        self.client: FlaskClient = self.app.test_client()
        self.executor = Executor(judicator)

    def pass_time(self, seconds: float) -> None:
        """Advance the site's clock to give a run a duration. Stay below the lease time."""
        self._clock.ahead += seconds

    def call(self, method: str, path: str, **options: Any) -> TestResponse:
        """Send a request from localhost."""
        token = options.pop("token", None)
        if token:
            options["headers"] = {
                **options.get("headers", {}),
                "Authorization": f"Bearer {token}",
            }
        return self.client.open(path, method=method, base_url=BASE_URL, **options)

    def get(self, path: str, **options: Any) -> TestResponse:
        """GET."""
        return self.call("GET", path, **options)

    def post(self, path: str, **options: Any) -> TestResponse:
        """POST."""
        return self.call("POST", path, **options)

    def submit(self, token: str | None = None, **document: Any) -> dict[str, Any]:
        """Submit a task that collects all its output files; by default a Python program."""
        document = document or {"language": "python", "source": "print(6*7)"}
        document = {"outputs": ["**"], **document}
        response = self.post("/api/v1/tasks", json=document, token=token)
        assert response.status_code == 201, response.text
        task: dict[str, Any] = response.json or {}
        return task

    def token(self, user: str, role: Role, course: str = "") -> str:
        """Create a token, optionally issued by a course, and return its secret."""
        secret = f"secret-of-{user}-{role}"
        if course:
            ProblemStub(self.judicator.channel).change_course(
                course, user, CourseChange(students=(UserName(user),))
            )
        self.judicator.put_token(
            Token(
                id=TokenId(f"{user}-{role}"),
                user=UserName(user),
                role=role,
                hash=hashlib.sha256(secret.encode()).hexdigest(),
                created=0.0,
                group=course,
            )
        )
        return secret


@contextmanager
def open_site(
    directory: Path,
    pools: Sequence[PoolSettings] = (),
    *,
    apps: bool = True,
    extensions: Sequence[ExtensionFactory] = (),
    lease: float = JudicatorSettings().lease,
    storage: tuple[Store, BlobStore] | None = None,
    clock: OffsetClock | None = None,
    data: str = "",
    **gateway: Any,
) -> Iterator[Site]:
    """Yield a running site. ``gateway`` overrides settings; ``apps=False`` leaves only the kernel.

    ``storage`` replaces the adapters in memory.
    """
    clock = clock or OffsetClock()
    settings = Settings(
        data=data,
        gateway=GatewaySettings(**{"max_body_bytes": 4 << 20, **gateway}),
        sandbox=SandboxSettings(max_archive_bytes=1 << 20, max_archive_entries=100),
    )

    store, blobs = storage or (MemoryStore(clock), MemoryBlobs(clock))
    judicator = JudicatorService(
        store=store,
        blobs=blobs,
        registry=MemoryRegistry(clock),
        clock=clock,
        ids=SystemIds(),
        spool=directory,
        settings=JudicatorSettings(lease=lease),
        assimilators={"append": AppendAssimilator(directory / "endings")},
        apps=[*judicator_apps(pools), *extensions] if apps else (),
    )

    judicator.start()
    try:
        yield Site(judicator, settings, store, clock, apps)
    finally:
        judicator.stop()

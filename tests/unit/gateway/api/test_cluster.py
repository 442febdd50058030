"""Health, executors, judicators, languages and the OpenAPI document."""

from __future__ import annotations

import html
import re
import threading
from functools import partial
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from accord.apps.autoscale.interface import PoolCalls
from accord.apps.autoscale.planner import Pools
from accord.core.model.errors import Corrupt, Unavailable
from accord.core.model.health import HealthProblem
from accord.core.model.ids import ExecutorName, RegistrationId
from accord.core.model.installations import Installations
from accord.core.model.languages import PRESETS
from accord.core.model.result import ErrorClass, Failure, Result, StepResult, Verdict
from accord.core.model.user import LOCAL_USER, Role, User
from accord.core.scheduling.activity import Activity
from accord.core.scheduling.executor import Credit, Executor, ExecutorInfo, Isolation
from accord.core.scheduling.pools import PoolAssignments
from accord.gateway.api.intake.schemas import request_schemas
from accord.gateway.app import make_app
from accord.judicator.records.storage_quota import StorageQuota
from accord.ports.calls import Channel, RemoteCall, remote_call_of
from accord.ports.judicator import JudicatorStatus, ServerStatus
from accord.ports.stub import JudicatorStub
from tests.support import pools
from tests.support.clock import FakeClock, FakeIds
from tests.support.judicator_helpers import make_task_request
from tests.support.site import BASE_URL, Site

INTERNAL_FAILURE = Failure(error_class=ErrorClass.INTERNAL_FAIL, message="the disk is full")
HELLO = {"language": "python", "source": "print(1)"}
RESULT_WITH_CPU_TIME = Result(
    verdict=Verdict.OK, execute=StepResult(exit_code=0, wall_time=2.0, cpu_time=2.5)
)


def test_health_is_ok_with_a_working_judicator(shared_site: Site) -> None:
    response = shared_site.get("/api/v1/health")
    assert (response.status_code, (response.json or {})["status"]) == (200, "ok")


class BrokenJudicator(JudicatorStub, Channel):
    """A judicator that cannot be reached, or that fails."""

    def __init__(self, error: Exception) -> None:
        super().__init__(self)
        self._error = error

    def send(self, call: RemoteCall, arguments: tuple[Any, ...]) -> Any:
        raise self._error


@pytest.mark.parametrize("path", ["/api/v1/health", "/api/v1/tasks", "/execute?code=1", "/tasks"])
def test_without_a_judicator_all_is_503_with_retry_after(shared_site: Site, path: str) -> None:
    app = make_app(BrokenJudicator(Unavailable()), shared_site.settings, FakeClock(), FakeIds())
    response = app.test_client().get(path, base_url=BASE_URL)
    assert response.status_code == 503
    assert response.headers["Retry-After"]


def test_a_submission_does_not_wait_for_a_slow_storage_measurement(site: Site, monkeypatch) -> None:
    has_responded, is_measured = threading.Event(), threading.Event()

    def measure_slowly(_quota):
        has_responded.wait(10)
        is_measured.set()

    monkeypatch.setattr(StorageQuota, "_measure_if_stale", measure_slowly)
    assert site.post("/api/v1/tasks", json=HELLO).status_code == 201
    assert not is_measured.is_set()
    has_responded.set()


def test_held_requests_degrade_health_but_the_cluster_stays_ready(site: Site, monkeypatch) -> None:
    monkeypatch.setattr("accord.judicator.records.holds.LASTING_HOLD_SECONDS", 0.0)
    site.app.extensions["accord"].deliveries.report_held("ann", "HTTP 500.")
    site.app.extensions["accord"].deliveries.flush()
    site.judicator.context.holds.run(site.store.now())
    assert (site.get("/api/v1/health").json or {})["status"] == "degraded"
    assert 'accord_problem{problem="requests_held"} 1.0' in site.get("/metrics").text
    assert site.get("/api/v1/ready").status_code == 200


def test_status_names_the_cause_while_no_executor_takes_tasks(site: Site) -> None:
    site.submit()
    site.executor.take()
    site.post("/api/v1/executors/box1/drain")
    assert [site.get(f"/api/v1/{p}").status_code for p in ("live", "health", "ready")] == [
        200,
        200,
        503,
    ]
    assert "box1" not in site.get("/api/v1/ready").text  # it needs no token
    assert (site.get("/api/v1/health").json or {})["status"] == "degraded"
    assert 'accord_problem{problem="no_executor"} 1.0' in site.get("/metrics").text
    for path in ("/", "/judicators", "/executors", "/api/v1/judicators"):
        assert "No executor takes tasks. box1 is draining." in site.get(path).text, path
    site.post("/api/v1/executors/box1/release")
    assert site.get("/api/v1/ready").status_code == 200


def test_only_liveness_succeeds_without_a_judicator(shared_site: Site) -> None:
    app = make_app(BrokenJudicator(Unavailable()), shared_site.settings, FakeClock(), FakeIds())
    get = partial(app.test_client().get, base_url=BASE_URL, headers={"Authorization": "Bearer x"})
    assert get("/api/v1/live").status_code == 200
    for path in ("/api/v1/ready", "/api/v1/health", "/api/v1/judicators", "/"):
        assert (get(path).status_code, "No judicator responds" in get(path).text) == (503, True), (
            path
        )
    assert 'accord_problem{problem="no_judicator"} 1.0' in get("/metrics").text


def test_page_without_a_judicator_refreshes_itself(shared_site: Site) -> None:
    app = make_app(BrokenJudicator(Unavailable()), shared_site.settings, FakeClock(), FakeIds())
    browser = {"Accept": "text/html"}
    read = app.test_client().get("/tasks", base_url=BASE_URL, headers=browser)
    assert (read.status_code, read.headers["Refresh"]) == (503, "3")
    sent = app.test_client().post("/executors/box1/drain", base_url=BASE_URL, headers=browser)
    assert sent.status_code == 503
    assert "Refresh" not in sent.headers


@pytest.mark.parametrize("error", [Corrupt("row 7 of secret.db"), RuntimeError("code: print(1)")])
def test_unexpected_error_is_a_logged_500(
    shared_site: Site, error: Exception, caplog: pytest.LogCaptureFixture
) -> None:
    app = make_app(BrokenJudicator(error), shared_site.settings, FakeClock(), FakeIds())
    response = app.test_client().get("/api/v1/executors", base_url=BASE_URL)
    assert (response.status_code, response.content_type) == (500, "application/problem+json")
    assert any(record.levelname == "ERROR" for record in caplog.records)
    assert "print(1)" not in "".join(str(vars(record)) for record in caplog.records)


def test_executors_are_listed_drained_released_and_quarantined(site: Site) -> None:
    site.submit()
    site.executor.take()
    (item,) = (site.get("/api/v1/executors").json or {})["items"]
    assert (item["name"], item["state"], item["isolation"]) == ("box1", "online", "bwrap+cgv2")
    for verb, state in (
        ("drain", "draining"),
        ("release", "online"),
        ("quarantine", "quarantined"),
    ):
        response = site.post(f"/api/v1/executors/box1/{verb}")
        assert (response.status_code, (response.json or {})["state"]) == (200, state)
    assert site.post("/api/v1/executors/none/drain").status_code == 404
    assert site.post("/api/v1/executors/box1/explode").status_code == 422


def test_storage_reports_usage_and_limits(site: Site) -> None:
    site.submit(language="python", source="1")
    site.pass_time(2)
    site.judicator.housekeeping.step()
    storage = site.get("/api/v1/storage").json or {}
    (own,) = storage["items"]
    assert own["user"] == storage["user"] == "local"
    assert 0 < own["tasks"] == own["used"] < own["limit"] == storage["disk_size"] // 4
    assert 0 < storage["disk_reserve"] < storage["disk_free"]
    assert storage["warning"] == ""
    assert "alert" not in site.get("/storage").text


def test_user_near_the_storage_limit_is_warned_then_rejected(
    site: Site,
) -> None:
    storage = site.judicator.context.storage

    def limit(part: float) -> None:
        """Let the user have stored this part of the limit."""
        storage.run(0.0)
        used = storage.storage(LOCAL_USER).users[0].used
        site.store.put_user(User(name=LOCAL_USER, storage=int(used / part)))
        storage.run(0.0)

    site.judicator.add([make_task_request(user=LOCAL_USER)])
    limit(0.9)
    response = site.post("/api/v1/tasks", json=HELLO)
    assert response.status_code == 201
    assert "accord user storage" in response.headers["Accord-Warning"]
    assert "in tasks and batches. <a" in site.get("/tasks").text
    limit(1.1)
    refused = site.post("/api/v1/tasks", json=HELLO)
    assert (refused.status_code, (refused.json or {})["code"]) == (507, "storage_full")


def test_executors_report_reliability_and_credit(site: Site) -> None:
    for number in range(6):
        site.submit(language="python", source="1", labels={"app": "seti"})
        end, job = INTERNAL_FAILURE if number else RESULT_WITH_CPU_TIME, site.executor.take()
        site.pass_time(0 if number else 2.5)
        site.executor.finish(job, end)

    (executor,) = (site.get("/api/v1/executors").json or {})["items"]
    assert (executor["credit"], executor["benchmark"]) == (2.5, 1.0)
    (seti,) = executor["reliability"]
    assert (seti["task_class"], seti["failures"], seti["sent_today"]) == ("seti", 5, 5)
    assert seti["quarantined_until"].endswith("Z")
    assert seti["suspended_until"] is None
    assert seti["note"].startswith("quarantined for seti until")

    page = html.unescape(site.get("/executors").text)
    assert seti["note"] in page
    assert "/executors/box1/release" in page

    site.judicator.housekeeping.step()
    credit = site.get("/api/v1/credit").json or {}
    assert (list(credit["users"].values()), credit["owners"]) == ([2.5], {})

    released = site.post("/api/v1/executors/box1/release").json or {}
    assert [s["note"] for s in released["reliability"]] == [""]


def test_task_reports_the_credit_of_its_replicas(site: Site) -> None:
    task = site.submit()
    job = site.executor.take()
    site.pass_time(2.5)
    site.executor.finish(job, RESULT_WITH_CPU_TIME)
    read = site.get(f"/api/v1/tasks/{task['id']}").json or {}
    assert [replica["credit"] for replica in read["replicas"]] == [2.5]


def test_judicators_are_listed(shared_site: Site) -> None:
    names = [j["name"] for j in (shared_site.get("/api/v1/judicators").json or {})["items"]]
    assert names in ([], ["judicator"])


class DegradedCluster(BrokenJudicator):
    """A judicator stub that reports a degraded cluster."""

    def __init__(self) -> None:
        super().__init__(Unavailable())

    def ping(self) -> JudicatorStatus:
        return self.judicators()[0]

    def activity(self, cluster_wide: bool) -> Activity:
        return Activity(now=0.0)

    def executors(self) -> list[Executor]:
        isolation = Isolation(level="bwrap+cgv2")
        info = ExecutorInfo(
            name=ExecutorName("lazy"),
            instance_key="k",
            registration=RegistrationId("s"),
            isolation=isolation,
        )
        return [Executor(info=info)]

    def list_toolchains(self) -> Installations:
        return Installations()

    def pool_assignments(self) -> PoolAssignments:
        return PoolAssignments()

    def credit(self) -> Credit:
        return Credit(owners={"ada": 3.25, "bob": 70.0})

    def send(self, call: RemoteCall, arguments: tuple[Any, ...]) -> Any:
        return (
            self.pools()
            if call is remote_call_of(PoolCalls.list_pools)
            else super().send(call, arguments)
        )

    def problems(self) -> list[HealthProblem]:
        return []

    def pools(self) -> Pools:
        return Pools()

    def judicators(self) -> list[JudicatorStatus]:
        good = JudicatorStatus(
            name="j1",
            version="1",
            now=5.0,
            leader=True,
            term=7,
            clock_offset=-0.25,
            disk_free=3 << 30,
            disk_size=100 << 30,
        )
        return [
            good,
            JudicatorStatus(name="j2", version="", now=5.0, leader=False, error="It hangs <b>."),
        ]

    def servers(self) -> list[ServerStatus]:
        plain = ServerStatus(
            kind="mongodb",
            name="j1",
            address="10.0.0.1:27017",
            state="primary",
            healthy=True,
            voting=True,
            leader=True,
            version="6.0.5",
            lag=0.0,
        )
        behind = msgspec.structs.replace(
            plain, name="j2", state="secondary", leader=False, lag=12.5
        )
        gone = msgspec.structs.replace(
            plain, kind="etcd", state="unreachable", healthy=False, leader=False, lag=None
        )
        return [plain, behind, gone]


def test_judicators_and_their_servers_report_term_clock_offset_and_lag(
    shared_site: Site,
) -> None:
    app = make_app(DegradedCluster(), shared_site.settings, FakeClock(), FakeIds())
    listing = app.test_client().get("/api/v1/judicators", base_url=BASE_URL).json or {}

    assert [(j["term"], j["clock_offset"], j["error"]) for j in listing["items"]] == [
        (7, -0.25, ""),
        (None, 0.0, "It hangs <b>."),
    ]
    assert [(s["kind"], s["state"], s["lag"]) for s in listing["servers"]] == [
        ("mongodb", "primary", 0.0),
        ("mongodb", "secondary", 12.5),
        ("etcd", "unreachable", None),
    ]
    assert [(j["disk_free"], j["disk_low"]) for j in listing["items"]] == [
        (3 << 30, True),
        (None, False),
    ]

    page = app.test_client().get("/judicators", base_url=BASE_URL).text
    for text in (
        "nearly full",
        "term 7",
        "-250 ms",
        "It hangs &lt;b&gt;.",
        "12.5 s",
        "unreachable",
        "6.0.5",
    ):
        assert text in page


class ClusterWithVolunteer(DegradedCluster):
    def executors(self) -> list[Executor]:
        return [Executor(info=replace(e.info, public=True)) for e in super().executors()]


def test_executors_page_ranks_owners_by_credit_if_there_are_volunteers(shared_site: Site) -> None:
    def read_page(cluster: DegradedCluster) -> str:
        client = make_app(cluster, shared_site.settings, FakeClock(), FakeIds()).test_client()
        return client.get("/executors", base_url=BASE_URL).text

    assert "Credit" not in read_page(DegradedCluster())
    text = read_page(ClusterWithVolunteer())
    assert text.index("70.0") < text.index("3.2")
    assert re.search(r"bob</td><td>0</td><td>70.0", text)


def test_page_of_a_single_judicator_lists_no_servers(shared_site: Site) -> None:
    page = shared_site.get("/judicators").text
    assert "Judicators" in page
    assert "MongoDB" not in page


def test_every_language_is_listed_with_its_executors(site: Site) -> None:
    site.submit()
    site.executor.take()
    items = (site.get("/api/v1/languages").json or {})["items"]
    assert [item["name"] for item in items] == list(PRESETS)
    executors = {item["name"]: item["executors"] for item in items}
    assert executors["python"] == {"box1": "Python 3.11.2"}
    assert executors["rust"] == {}


def test_openapi_document_describes_every_route(shared_site: Site) -> None:
    paths = (shared_site.get("/api/openapi.json").json or {})["paths"]
    rules = {
        (rule.rule.replace("<path:", "{").replace("<", "{").replace(">", "}"), method.lower())
        for rule in shared_site.app.url_map.iter_rules()
        for method in (rule.methods or set()) - {"HEAD", "OPTIONS"}
        if rule.rule.startswith("/api/v1") or rule.rule == "/execute"
    }
    assert {(path, method) for path in paths for method in paths[path]} == rules


def test_openapi_schema_ignores_an_unrelated_struct_of_the_same_name() -> None:
    unrelated = msgspec.defstruct("Step", [])
    step = request_schemas([])[unrelated.__name__]
    assert step["properties"]["stdin"]["description"] == "Standard input."
    assert step["required"] == []


def test_operation_ids_are_unique_and_short(shared_site: Site) -> None:
    """Client generators name their methods after them. The default ones repeat the whole path."""
    paths = (shared_site.get("/api/openapi.json").json or {})["paths"]
    ids = [operation["operationId"] for path in paths.values() for operation in path.values()]
    assert len(set(ids)) == len(ids)
    assert [name for name in ids if name.count("_") > 2] == []


def test_swagger_page_serves_its_own_scripts(shared_site: Site) -> None:
    page = shared_site.get("/api/swagger").text
    assert "http://" not in page
    assert "https://" not in page
    for path in ("/api/swagger/js/swagger-ui-bundle.js", "/static/api.js"):
        with shared_site.get(path) as response:
            assert response.status_code == 200


def test_openapi_examples_are_accepted_unchanged(site: Site) -> None:
    schemas = (site.get("/api/openapi.json").json or {})["components"]["schemas"]
    for name, method, path in (
        ("Submission", "POST", "tasks"),
        ("BatchIn", "POST", "batches"),
        ("Problem", "PUT", "problems/product"),
        ("ProblemSubmission", "POST", "problems/product/submissions"),
    ):
        response = site.call(method, f"/api/v1/{path}", json=schemas[name]["examples"][0])
        assert response.status_code in {200, 201}, response.text


def test_summaries_in_the_api_reference_are_whole_sentences(shared_site: Site) -> None:
    paths = (shared_site.get("/api/openapi.json").json or {})["paths"]
    summaries = [operation["summary"] for path in paths.values() for operation in path.values()]
    assert [summary for summary in summaries if not summary.endswith(".")] == []


def test_clients_can_list_only_the_executors_that_run_their_work(site: Site) -> None:
    def list_names() -> list[str]:
        page = site.get("/api/v1/executors?own_pool=true").json or {}
        return [item["name"] for item in page["items"]]

    pools.assign(site.judicator, "exam", "alice")
    pools.join(site.judicator, "shared")
    pools.join(site.judicator, "dedicated", "exam")
    assert list_names() == ["shared"]
    pools.assign(site.judicator, "exam", "local")
    assert list_names() == ["dedicated"]


@pytest.mark.parametrize(
    ("role", "course"), [(Role.TEACHER, ""), (Role.SUBMITTER, ""), (Role.SUBMITTER, "algo")]
)
def test_every_submitter_sees_the_capacity_of_their_pool_but_no_machine(
    site: Site, role: Role, course: str
) -> None:
    pools.assign(site.judicator, "exam", "alice")
    pools.join(site.judicator, "shared")
    pools.join(site.judicator, "dedicated", "exam")
    response = site.get("/api/v1/capacity", token=site.token("bo", role, course))
    (item,) = (response.json or {})["items"]
    assert set(item) == {"slots", "memory", "disk", "public"}
    assert site.get("/api/v1/capacity", token=site.token("cy", Role.READER)).status_code == 403

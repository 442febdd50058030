"""Health, executors, judicators, languages, and the document that describes it all."""

from __future__ import annotations

import html
import re
from typing import Any

import msgspec
import pytest

from accord.apps.autoscale.interface import PoolCalls
from accord.apps.autoscale.planner import Pools
from accord.core.model.errors import Corrupt, Unavailable
from accord.core.model.ids import ExecutorName, RegistrationId
from accord.core.model.languages import PRESETS
from accord.core.model.result import ErrorClass, Failure, Result, StepResult, Verdict
from accord.core.model.user import LOCAL_USER, User
from accord.core.scheduling.activity import Activity
from accord.core.scheduling.executor import Credit, Executor, ExecutorInfo, Isolation
from accord.gateway.app import make_app
from accord.ports.calls import Channel, RemoteCall, call_of
from accord.ports.judicator import Pong, Server
from accord.ports.stub import JudicatorStub
from tests.support.clock import FakeClock, FakeIds
from tests.support.judicator_parts import a_new
from tests.support.site import BASE, Site

BROKEN = Failure(error_class=ErrorClass.INTERNAL_FAIL, message="the disk is full")
HELLO = {"language": "python", "source": "print(1)"}
SPENT = Result(verdict=Verdict.OK, execute=StepResult(exit_code=0, wall_time=2.0, cpu_time=2.5))


def test_health_tells_of_a_working_judicator(shared: Site) -> None:
    response = shared.get("/api/v1/health")
    assert (response.status_code, (response.json or {})["status"]) == (200, "ok")


class Broken(JudicatorStub, Channel):
    """A judicator that cannot be reached, or that fails."""

    def __init__(self, error: Exception) -> None:
        super().__init__(self)
        self._error = error

    def send(self, call: RemoteCall, arguments: tuple[Any, ...]) -> Any:
        raise self._error


@pytest.mark.parametrize("path", ["/api/v1/health", "/api/v1/tasks", "/execute?code=1", "/tasks"])
def test_without_a_judicator_all_is_503_with_retry_after(shared: Site, path: str) -> None:
    app = make_app(Broken(Unavailable()), shared.settings, FakeClock(), FakeIds())
    response = app.test_client().get(path, base_url=BASE)
    assert response.status_code == 503
    assert response.headers["Retry-After"]


def test_a_page_without_a_judicator_loads_itself_anew(shared: Site) -> None:
    app = make_app(Broken(Unavailable()), shared.settings, FakeClock(), FakeIds())
    browser = {"Accept": "text/html"}
    read = app.test_client().get("/tasks", base_url=BASE, headers=browser)
    assert (read.status_code, read.headers["Refresh"]) == (503, "3")
    sent = app.test_client().post("/executors/box1/drain", base_url=BASE, headers=browser)
    assert sent.status_code == 503
    assert "Refresh" not in sent.headers


@pytest.mark.parametrize("error", [Corrupt("row 7 of secret.db"), RuntimeError("code: print(1)")])
def test_what_nobody_foresaw_is_a_500_that_is_logged(
    shared: Site, error: Exception, caplog: pytest.LogCaptureFixture
) -> None:
    app = make_app(Broken(error), shared.settings, FakeClock(), FakeIds())
    response = app.test_client().get("/api/v1/executors", base_url=BASE)
    assert (response.status_code, response.content_type) == (500, "application/problem+json")
    assert any(record.levelname == "ERROR" for record in caplog.records)
    assert "print(1)" not in "".join(str(vars(record)) for record in caplog.records)


def test_executors_are_listed_and_steered(site: Site) -> None:
    site.submit()
    site.executor.take()
    (found,) = (site.get("/api/v1/executors").json or {})["items"]
    assert (found["name"], found["state"], found["isolation"]) == ("box1", "online", "bwrap+cgv2")
    for verb, state in (
        ("drain", "draining"),
        ("release", "online"),
        ("quarantine", "quarantined"),
    ):
        response = site.post(f"/api/v1/executors/box1/{verb}")
        assert (response.status_code, (response.json or {})["state"]) == (200, state)
    assert site.post("/api/v1/executors/none/drain").status_code == 404
    assert site.post("/api/v1/executors/box1/explode").status_code == 422


def test_storage_tells_what_is_stored_and_how_much_may_be(site: Site) -> None:
    site.submit(language="python", source="1")
    site.pass_time(2)
    site.judicator.housekeeping.step()
    found = site.get("/api/v1/storage").json or {}
    (own,) = found["items"]
    assert own["user"] == found["user"] == "local"
    assert 0 < own["tasks"] == own["used"] < own["limit"] == found["disk_size"] // 4
    assert 0 < found["disk_reserve"] < found["disk_free"]
    assert found["warning"] == ""
    assert "alert" not in site.get("/storage").text


def test_who_has_nearly_no_room_is_warned_with_answers_and_on_pages_then_refused(
    site: Site,
) -> None:
    storage = site.judicator.shared.storage

    def limit(part: float) -> None:
        """Let the user have stored this part of the limit."""
        storage.run(0.0)
        used = storage.storage(LOCAL_USER).users[0].used
        site.store.put_user(User(name=LOCAL_USER, storage=int(used / part)))
        storage.run(0.0)

    site.judicator.add([a_new(user=LOCAL_USER)])
    limit(0.9)
    answer = site.post("/api/v1/tasks", json=HELLO)
    assert answer.status_code == 201
    assert "accord purge --done" in answer.headers["Accord-Warning"]
    assert answer.headers["Accord-Warning"] in site.get("/tasks").text
    limit(1.1)
    refused = site.post("/api/v1/tasks", json=HELLO)
    assert (refused.status_code, (refused.json or {})["code"]) == (507, "storage_full")


def test_executors_tell_how_they_stand_and_what_was_earned(site: Site) -> None:
    for number in range(6):
        site.submit(language="python", source="1", labels={"app": "seti"})
        end, job = BROKEN if number else SPENT, site.executor.take()
        site.pass_time(0 if number else 2.5)
        site.executor.finish(job, end)
    (found,) = (site.get("/api/v1/executors").json or {})["items"]
    assert (found["credit"], found["benchmark"]) == (2.5, 1.0)
    (seti,) = found["reliability"]
    assert (seti["task_class"], seti["failures"], seti["sent_today"]) == ("seti", 5, 5)
    assert seti["quarantined_until"].endswith("Z")
    assert seti["rests_until"] is None
    assert seti["note"].startswith("quarantined for seti until")
    page = html.unescape(site.get("/executors").text)
    assert seti["note"] in page
    assert "/executors/box1/release" in page
    site.judicator.housekeeping.step()
    credit = site.get("/api/v1/credit").json or {}
    assert (list(credit["users"].values()), credit["owners"]) == ([2.5], {})
    released = site.post("/api/v1/executors/box1/release").json or {}
    assert [s["note"] for s in released["reliability"]] == [""]


def test_a_task_tells_what_its_replicas_earned(site: Site) -> None:
    made = site.submit()
    job = site.executor.take()
    site.pass_time(2.5)
    site.executor.finish(job, SPENT)
    read = site.get(f"/api/v1/tasks/{made['id']}").json or {}
    assert [replica["credit"] for replica in read["replicas"]] == [2.5]


def test_judicators_are_listed(shared: Site) -> None:
    names = [j["name"] for j in (shared.get("/api/v1/judicators").json or {})["items"]]
    assert names in ([], ["judicator"])


class Cluster(Broken):
    """A judicator of a cluster in which something is amiss; all that it tells."""

    def __init__(self) -> None:
        super().__init__(Unavailable())

    def ping(self) -> Pong:
        return self.judicators()[0]

    def activity(self, everywhere: bool) -> Activity:
        return Activity(now=0.0)

    def executors(self) -> list[Executor]:
        isolation = Isolation(level="bwrap+cgv2")
        info = ExecutorInfo(
            name=ExecutorName("lazy"),
            instance_key="k",
            registration=RegistrationId("s"),
            isolation=isolation,
        )
        return [Executor(info=info, stalled_since=3.0)]

    def credit(self) -> Credit:
        return Credit(owners={"ada": 3.25, "bob": 70.0})

    def send(self, call: RemoteCall, arguments: tuple[Any, ...]) -> Any:
        return self.pools() if call is call_of(PoolCalls.pools) else super().send(call, arguments)

    def pools(self) -> Pools:
        return Pools()

    def judicators(self) -> list[Pong]:
        good = Pong(
            name="j1",
            version="1",
            now=5.0,
            leader=True,
            term=7,
            offset=-0.25,
            disk_free=3 << 30,
            disk_size=100 << 30,
            stalled=(ExecutorName("lazy"),),
        )
        return [good, Pong(name="j2", version="", now=5.0, leader=False, trouble="It hangs <b>.")]

    def servers(self) -> list[Server]:
        plain = Server(
            kind="mongodb",
            name="j1",
            address="10.0.0.1:27017",
            state="primary",
            works=True,
            votes=True,
            leads=True,
            version="6.0.5",
            lag=0.0,
        )
        behind = msgspec.structs.replace(plain, name="j2", state="secondary", leads=False, lag=12.5)
        gone = msgspec.structs.replace(
            plain, kind="etcd", state="unreachable", works=False, leads=False, lag=None
        )
        return [plain, behind, gone]


def test_judicators_and_the_servers_below_them_are_told_of_with_term_clock_and_lag(
    shared: Site,
) -> None:
    app = make_app(Cluster(), shared.settings, FakeClock(), FakeIds())
    found = app.test_client().get("/api/v1/judicators", base_url=BASE).json or {}
    assert [(j["term"], j["clock_offset"], j["trouble"]) for j in found["items"]] == [
        (7, -0.25, ""),
        (None, 0.0, "It hangs <b>."),
    ]
    assert [(s["kind"], s["state"], s["lag"]) for s in found["servers"]] == [
        ("mongodb", "primary", 0.0),
        ("mongodb", "secondary", 12.5),
        ("etcd", "unreachable", None),
    ]
    assert [(j["disk_free"], j["disk_low"]) for j in found["items"]] == [
        (3 << 30, True),
        (None, False),
    ]
    page = app.test_client().get("/judicators", base_url=BASE).text
    for shown in (
        "nearly full",
        "term 7",
        "-250 ms",
        "It hangs &lt;b&gt;.",
        "12.5 s",
        "unreachable",
        "6.0.5",
    ):
        assert shown in page


def test_the_page_of_executors_shows_who_gave_how_much(shared: Site) -> None:
    client = make_app(Cluster(), shared.settings, FakeClock(), FakeIds()).test_client()
    text = client.get("/executors", base_url=BASE).text
    assert text.index("70.0") < text.index("3.2")
    assert re.search(r"bob</td><td>0</td><td>70.0", text)


def test_an_executor_that_idles_while_work_waits_is_told_of_wherever_health_is_looked_at(
    shared: Site,
) -> None:
    client = make_app(Cluster(), shared.settings, FakeClock(), FakeIds()).test_client()
    assert (client.get("/api/v1/health", base_url=BASE).json or {})["stalled"] == 1
    (found,) = (client.get("/api/v1/executors", base_url=BASE).json or {})["items"]
    assert found["stalled_since"].startswith("1970-01-01T00:00:03")
    for page in ("/judicators", "/executors"):
        text = client.get(page, base_url=BASE).text
        assert 'role="alert"' in text
        assert "lazy" in text
        assert 'role="alert"' not in shared.get(page).text


def test_the_page_of_one_judicator_speaks_of_no_servers(shared: Site) -> None:
    page = shared.get("/judicators").text
    assert "Judicators" in page
    assert "MongoDB" not in page


def test_every_language_is_listed_with_who_runs_it(site: Site) -> None:
    site.submit()
    site.executor.take()
    items = (site.get("/api/v1/languages").json or {})["items"]
    assert [item["name"] for item in items] == list(PRESETS)
    found = {item["name"]: item["executors"] for item in items}
    assert found["python"] == {"box1": "Python 3.11.2"}
    assert found["rust"] == {}


def test_the_document_describes_every_route(shared: Site) -> None:
    paths = (shared.get("/api/openapi.json").json or {})["paths"]
    rules = {
        (rule.rule.replace("<path:", "{").replace("<", "{").replace(">", "}"), method.lower())
        for rule in shared.app.url_map.iter_rules()
        for method in (rule.methods or set()) - {"HEAD", "OPTIONS"}
        if rule.rule.startswith("/api/v1") or rule.rule == "/execute"
    }
    assert {(path, method) for path in paths for method in paths[path]} == rules


def test_the_browsable_page_brings_its_own_scripts(shared: Site) -> None:
    page = shared.get("/api/swagger").text
    assert "http://" not in page
    assert "https://" not in page
    for path in ("/api/swagger/js/swagger-ui-bundle.js", "/static/api.js"):
        with shared.get(path) as response:
            assert response.status_code == 200


def test_the_examples_of_the_document_are_taken_as_they_stand(site: Site) -> None:
    schemas = (site.get("/api/openapi.json").json or {})["components"]["schemas"]
    for name, method, path in (
        ("Submission", "POST", "tasks"),
        ("BatchIn", "POST", "batches"),
        ("Problem", "PUT", "problems/product"),
        ("ProblemSubmission", "POST", "problems/product/submissions"),
    ):
        answer = site.call(method, f"/api/v1/{path}", json=schemas[name]["examples"][0])
        assert answer.status_code in {200, 201}, answer.text

"""Which toolchain a task gets, through the API of a site whose executors are played by the tests."""

from __future__ import annotations

import hashlib
import io

import pytest

from accord.apps.compat import piston
from accord.apps.compat.judge0 import languages as judge0
from accord.apps.compat.sandboxfusion.runners import RUNNERS
from accord.cli import local_toolchains
from accord.core.model.result import ToolchainInfo
from accord.core.model.user import Role
from accord.core.scheduling.matching import requirement_class, unmet_requirement
from tests.support.builders import make_executor, make_result
from tests.support.site import Executor, open_site

C_PROGRAM = {"language": "c", "source": "int main() {}"}
PROBLEM = {"groups": [{"cases": [{"expected": "42"}]}]}
AWK = {
    "name": "awk",
    "title": "AWK",
    "file": "main.awk",
    "suffixes": [".awk"],
    "aliases": ["gawk"],
    "run": ["awk", "-f", "main.awk"],
    "probe": ["awk", "--version"],
    "sample": "{}",
}


def join(site, name, slots=1, **languages):
    executor = Executor(site.judicator, name)
    executor.languages = languages
    executor.slots = slots
    executor.register()
    return executor


def put_toolchain(site, name, version, **fields):
    digest = hashlib.sha256(version.encode()).hexdigest()
    site.call("PUT", f"/api/v1/blobs/{digest}", data=version)
    body = {"version": version, "architecture": "amd64", "layers": [digest], "env": {}, **fields}
    return site.call("PUT", f"/api/v1/toolchains/{name}", json=body)


def install(site, name, version, **fields):
    response = put_toolchain(site, name, version, **fields)
    assert response.status_code == 200, response.text
    return response.json["digest"]


def put_problem(site, **fields):
    return site.call("PUT", "/api/v1/problems/p", json=PROBLEM | fields)


def submit_to_problem(site, language="c"):
    return site.post("/api/v1/problems/p/submissions", json=C_PROGRAM | {"language": language}).json


def change_toolchains(site, **toolchains):
    return site.call("PATCH", "/api/v1/problems/p/toolchains", json={"toolchains": toolchains})


def version_of(task):
    return (task["spec"]["toolchain"] or {}).get("version")


def test_an_executors_languages_include_the_installed_toolchains_that_it_can_run(site):
    machine = Executor(site.judicator, "a")
    machine.languages = {"c": "gcc 12.2", "python": "Python 3.11"}
    machine.toolchain_architecture = "amd64"
    machine.register()
    digest = install(site, "c", "gcc 16.1")
    install(site, "java@21", "javac 21")
    install(site, "go", "go 1.25", architecture="arm64")
    (executor,) = site.get("/api/v1/executors").json["items"]
    assert executor["languages"] == {
        "c": "gcc 12.2",
        f"c@{digest[:12]}": "gcc 16.1",
        "java@21": "javac 21",
        "python": "Python 3.11",
    }
    assert "javac 21" in site.get("/executors").text


def test_a_plain_name_replaces_the_hosts_toolchain_but_a_version_or_variant_does_not(site):
    def select(language):
        return version_of(site.submit(language=language, source="x"))

    join(site, "a", c="gcc 12.2")
    install(site, "c@14", "gcc 14.1")
    install(site, "java@21", "javac 21.0")
    install(site, "python@pypy", "Python 3.9")
    assert [*map(select, ["c", "c@14.1", "java"])] == [None, "gcc 14.1", "javac 21.0"]
    assert [*map(select, ["python", "python@3.9", "pypy"])] == [None, None, "Python 3.9"]
    digest = install(site, "c", "gcc 15.1")
    install(site, "c", "gcc 16.1")
    assert [*map(select, ["c", f"c@{digest[:12]}"])] == ["gcc 16.1", "gcc 15.1"]
    assert [*map(select, ["c@12", "c@host"])] == [None, None]


def test_the_packages_of_cpp_provide_c_unless_an_executor_has_it(site):
    install(site, "cpp", "g++ 16.2", packages=["gxx"])
    assert site.submit(**C_PROGRAM)["spec"]["toolchain"]["name"] == "c@16"
    join(site, "a", c="gcc 12.2")
    assert version_of(site.submit(**C_PROGRAM)) is None


def test_an_installed_toolchain_needs_only_an_executor_that_can_mount_it(site):
    install(site, "lua", "Lua 5.4")
    install(site, "ruby", "ruby 4.0")
    checker = {"type": "program", "language": "ruby", "source": "x"}
    task = site.submit(language="lua", source="x", expected=checker)
    needs = requirement_class(site.judicator.get(task["id"]).task)
    capable = make_executor(languages={}, toolchain_architecture="amd64")
    assert unmet_requirement(capable, needs, "none") == []
    assert unmet_requirement(make_executor(), needs, "none") == ["installed toolchains for amd64"]
    layers = [*site.judicator.context.blobs.digests()]
    assert layers
    assert site.store.find_referrers(layers).keys() == {*layers}


def test_a_problem_keeps_its_first_toolchain_until_the_owner_changes_it(site):
    join(site, "a", slots=2, c="gcc 12.2")
    join(site, "b", c="gcc 16.1")
    put_problem(site)
    first = submit_to_problem(site)
    assert requirement_class(site.judicator.get(first["id"]).task).version == "12.2"
    install(site, "c", "gcc 17.1")
    put_problem(site)
    assert version_of(submit_to_problem(site)) == "gcc 12.2"
    change_toolchains(site, gcc="16")
    put_problem(site)
    assert version_of(submit_to_problem(site)) == "gcc 16.1"
    change_toolchains(site, c="default")
    install(site, "c", "gcc 18.1")
    assert version_of(submit_to_problem(site)) == "gcc 17.1"
    assert "accord language install c@9" in change_toolchains(site, c="9").text


def test_a_host_pin_allows_patch_updates_and_a_quorum(site):
    def required_version():
        return requirement_class(site.judicator.get(submit_to_problem(site)["id"]).task).version

    join(site, "a", slots=8, c="gcc 12.2.0")
    join(site, "b", c="gcc 13.1.0")
    put_problem(site, redundancy={"min_quorum": 2})
    assert required_version() == ""
    join(site, "c", c="gcc 13.1.1")
    assert required_version() == "13.1"
    change_toolchains(site, c="13.1.1")
    assert required_version() == "13.1.1"


def test_function_tests_refuse_pypy(site):
    document = {"language": "pypy", "source": "x = 1", "cases": [{"test": "assert x"}]}
    assert "do not run on PyPy" in site.post("/api/v1/tasks", json=document).text


def test_a_problem_says_at_once_that_its_toolchain_is_gone(site):
    join(site, "a", c="gcc 12.2")
    old = join(site, "b", slots=2, c="gcc 11.1")
    install(site, "lua", "Lua 5.4")
    put_problem(site)
    submit_to_problem(site)
    submit_to_problem(site, "lua")
    site.call("DELETE", "/api/v1/toolchains/lua")
    site.judicator.drain_executor(old.name)
    assert "accord problem toolchain p lua=" in str(submit_to_problem(site, "lua"))
    warnings = " ".join(site.get("/api/v1/problems/p").json["warnings"])
    assert "Lua 5.4" in warnings
    assert "gcc 11.1" in warnings
    assert "which is gone" in site.post("/api/v1/problems/p/rejudge", json={}).text


def test_a_rejudge_skips_and_names_the_submissions_in_a_removed_language(site):
    join(site, "a", c="gcc 12.2")
    install(site, "awk", "awk 5.3", definition=AWK)
    put_problem(site)
    in_awk = submit_to_problem(site, "awk")
    submit_to_problem(site)
    site.call("DELETE", "/api/v1/toolchains/awk")
    assert "install FILE.toml" in site.get("/api/v1/problems/p").text
    put_problem(site, languages=["c"])
    assert in_awk["id"] in site.post("/api/v1/problems/p/rejudge", json={}).text
    (batch,) = site.get("/api/v1/batches").json["items"]
    assert batch["total"] == 1


def test_a_rejudge_uses_the_current_commands_of_an_added_language(site):
    install(site, "awk", "awk 5.3", definition=AWK)
    put_problem(site, commands={"awk": ["mistake"]})
    submit_to_problem(site, "awk")
    site.call("DELETE", "/api/v1/toolchains/awk")
    install(site, "awk", "awk 5.3", definition=AWK | {"compile": ["lint"]})
    put_problem(site, toolchains={"awk": "default"})
    site.post("/api/v1/problems/p/rejudge", json={})
    (batch,) = site.get("/api/v1/batches").json["items"]
    (task,) = site.store.batch_tasks(batch["id"], ())
    assert list(task.spec.execute.command) == AWK["run"]
    assert task.spec.compile.command == ("lint",)


@pytest.mark.parametrize(("seconds_after_removal", "expected_count"), [(-1, 0), (1, 1)])
def test_a_restart_imports_a_removed_toolchain_only_if_it_was_installed_again(
    site, tmp_path, monkeypatch, seconds_after_removal, expected_count
):
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "home"))
    install(site, "c", "gcc 16.1")
    (installation,) = site.judicator.list_toolchains().all
    site.call("DELETE", "/api/v1/toolchains/c")
    with local_toolchains.open_staging() as staging:
        local = local_toolchains.LocalToolchain(
            directory=str(staging / "c"),
            installation=installation,
            installed_at=site.store.now() + seconds_after_removal,
        )
        blob = local.blob_path(installation.toolchain.layers[0].digest)
        blob.parent.mkdir(parents=True)
        blob.write_text("gcc 16.1")
        local_toolchains.keep_local(local)
    local_toolchains.import_into_server(site.judicator, print)
    assert len(site.judicator.list_toolchains().all) == expected_count


def test_a_replay_pins_a_toolchain_that_the_batch_lacked(site):
    batch = site.post("/api/v1/batches", json={"tasks": [C_PROGRAM]}).json["id"]
    (task,) = site.store.batch_tasks(batch, ())
    site.judicator.cancel(task.id, task.user)
    digest = install(site, "c", "gcc 16.1")
    assert site.post(f"/api/v1/batches/{batch}/replay", json={}).json["tasks"]
    assert site.get(f"/api/v1/batches/{batch}").json["toolchains"]["c"]["digest"] == digest


def test_a_problems_required_version_applies_only_to_languages_that_have_it(site):
    join(site, "a", c="gcc 12.2", python="Python 3.11")
    stored = put_problem(site, requires={"language_version": "12"}).json
    assert stored["toolchains"] == {"c": "12"}
    assert version_of(submit_to_problem(site, "python")) == "Python 3.11"
    assert put_problem(site, requires={"language_version": "9"}).status_code == 422


def test_a_submitter_chooses_only_among_the_allowed_variants(site):
    join(site, "a", python="Python 3.11")
    install(site, "python@pypy", "Python 3.9")
    put_problem(site)
    assert 'value="python@pypy"' in site.get("/problems/p").text
    assert version_of(submit_to_problem(site, "python@pypy")) == "Python 3.9"
    install(site, "python@3.13", "Python 3.13")
    for other in ("python@any", "python@3.11", "python@3.13"):
        assert "does not offer" in str(submit_to_problem(site, other))
    change_toolchains(site, python="3.11")
    assert "does not offer" in str(submit_to_problem(site, "pypy"))
    put_problem(site, languages=["python", "python@3.13"])
    assert version_of(submit_to_problem(site, "python@3.13")) == "Python 3.13"
    assert 'option value="python@pypy"' not in site.get("/problems/p").text
    assert "It takes python" in str(submit_to_problem(site, "pypy"))


def test_a_batch_keeps_its_first_toolchain(site):
    def extend():
        return site.post(f"/api/v1/batches/{batch}/tasks", json={"tasks": [C_PROGRAM]})

    digest = install(site, "c", "gcc 15.1")
    batch = site.post("/api/v1/batches", json={"tasks": [C_PROGRAM], "open": True}).json["id"]
    install(site, "c", "gcc 16.1")
    assert extend().json["toolchains"]["c"]["digest"] == digest
    assert [task.spec.toolchain.digest for task in site.store.batch_tasks(batch, ())] == [
        digest
    ] * 2
    site.call("DELETE", f"/api/v1/toolchains/c@{digest}")
    assert "has been removed" in extend().text


@pytest.mark.parametrize(("language", "version"), [("c", "gcc 12.2"), ("c@any", "")])
def test_a_template_is_pinned_unless_its_owner_accepts_any_version(site, language, version):
    join(site, "a", c="gcc 12.2")
    template = C_PROGRAM | {"language": language, "args": ["{n}"]}
    batch = site.post(
        "/api/v1/batches", json={"template": template, "parameters": {"n": {"range": [0, 2]}}}
    ).json
    assert batch["toolchains"][language]["version"] == version


def test_a_waiting_task_says_that_it_predates_its_toolchain(site):
    join(site, "a")
    task = site.submit(**C_PROGRAM)["id"]
    assert "accord language install c" in site.judicator.get(task).unschedulable
    install(site, "c", "gcc 16.1")
    assert "submit it again" in site.judicator.get(task).unschedulable


def test_a_repeated_request_finds_its_task_after_an_installation(site):
    def submit():
        return site.post("/api/v1/tasks", json=C_PROGRAM, headers={"Idempotency-Key": "k"}).json

    install(site, "c", "gcc 15.1")
    first = submit()
    install(site, "c", "gcc 16.1")
    assert submit()["id"] == first["id"]


def test_results_name_their_toolchain_and_status_shows_differences(site):
    executor = join(site, "a", slots=2, c="gcc 12.2")
    join(site, "b", c="gcc 16.1")
    batch = site.post("/api/v1/batches", json={"tasks": [C_PROGRAM]}).json["id"]
    job = executor.take()
    executor.finish(job, make_result(toolchain=ToolchainInfo(name="c", version="reported 12.2")))
    task = job.task.id
    for path in (f"/api/v1/tasks/{task}", f"/tasks/{task}", f"/api/v1/batches/{batch}/results"):
        assert "reported 12.2" in site.get(path).text
    for path in ("/api/v1/languages", "/executors"):
        assert "Executors differ in c: 12.2 on a; 16.1 on b" in site.get(path).text
    install(site, "c", "gcc 16.1")
    assert site.get("/api/v1/languages").json["differences"] == []


def test_an_added_language_is_known_to_tasks_pages_and_compatible_apis(tmp_path):
    definition = AWK | {"judge0": {"ids": [900]}, "piston": {"names": ["awk"]}}
    with open_site(tmp_path, compat_apis=("judge0", "piston")) as site:
        install(site, "awk", "awk 5.3", definition=definition)
        task = site.submit(language="gawk", source="{}")
        assert task["spec"]["execute"]["command"] == AWK["run"]
        assert site.get("/languages/900").get_json()["name"] == "AWK (5.3)"
        assert [runtime["language"] for runtime in site.get("/api/v2/runtimes").get_json()] == [
            "awk"
        ]
        put_problem(site)
        assert "AWK 5.3" in site.get("/problems/p").text
        for wrong in ({"language": "awk@4"}, {"source": {"files": {"a.awk": ""}}}):
            document = {"language": "awk", "source": "{}", **wrong}
            assert site.post("/api/v1/tasks", json=document).status_code == 422
        changed = put_toolchain(site, "awk@6", "awk 6", definition=AWK | {"run": ["gawk"]})
        assert "other commands" in changed.text
        clash = put_toolchain(site, "mawk", "1", definition=AWK | {"name": "mawk"})
        assert "belongs to the language awk" in clash.text


@pytest.mark.parametrize("names", [["a.v"], ["main.awk", "helper.c"]])
def test_an_upload_in_an_added_language_is_not_taken_for_a_built_in_one(site, names):
    install(site, "awk", "awk 5.3", definition=AWK | {"suffixes": [".awk", ".v"]})
    files = [(io.BytesIO(b"{}"), name) for name in names]
    response = site.post("/submit", data={"language": "awk", "files": files})
    assert site.get(f"/api/v1{response.location}").json["language"] == "awk"


def test_an_added_language_cannot_take_a_name_that_a_compatible_api_implements(site):
    entries: list[dict[str, object]] = [{"sandboxfusion": {"names": [name]}} for name in RUNNERS]
    for runtime in piston._SPECIAL_RUNTIMES:
        entries += [{"piston": {"names": [name]}} for name in runtime.entry.names]
    for language in judge0._SPECIAL_LANGUAGES:
        entries += [{"judge0": {"ids": [id_]}} for id_ in language.ids]
    for entry in entries:
        assert "is built in" in put_toolchain(site, "awk", "1", definition=AWK | entry).text


@pytest.mark.parametrize("name", ["awk", "c@host", "c@", "c@A B"])
def test_a_toolchain_with_an_unusable_name_is_refused(site, name):
    assert put_toolchain(site, name, "1").status_code == 422


def test_only_administrators_provide_toolchains(auth_site):
    token = auth_site.token("ann", Role.SUBMITTER)
    body = {"version": "1", "architecture": "amd64", "layers": ["0" * 64], "env": {}}
    assert auth_site.call("PUT", "/api/v1/toolchains/c", json=body, token=token).status_code == 403
    assert auth_site.call("DELETE", "/api/v1/toolchains/c", token=token).status_code == 403
    forged = C_PROGRAM | {"toolchain": {"name": "c"}}
    assert auth_site.post("/api/v1/tasks", json=forged, token=token).status_code == 422

"""A retry with changes is a new submission of the changed request."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from accord.core.grading.case_pack import unpack_inline_cases
from accord.core.grading.function_tests import find_unisolated_reason
from accord.core.lifecycle.state_machine import create_task
from accord.core.model.errors import Invalid
from accord.core.model.ids import TaskId, UserName
from accord.core.model.policy import Policy
from accord.core.model.serialization import Decoder, encode
from accord.core.model.task import NewTask, Task
from accord.gateway.api.intake.contents import PendingBlobs, ThreadSharing
from accord.gateway.api.intake.task import TaskParser
from accord.system.clock import SystemIds
from tests.support.site import Site

Document = dict[str, Any]
USER = UserName("ada")
MIB = 1 << 20
decode_task = Decoder(Task)


def optional(**fields: st.SearchStrategy[Any]) -> st.SearchStrategy[Document]:
    return st.fixed_dictionaries({}, optional=fields)


seconds = st.sampled_from([1, 5, 30, 60, 100])
limits = optional(
    wall=seconds,
    cpu=seconds,
    memory=st.sampled_from([64 * MIB, 512 * MIB]),
    disk=st.just(900 * MIB),
)
output_case = optional(
    expected=st.just("1"), stdin=st.sampled_from(["a", "b" * 9000]), limits=limits
)
function_case = st.fixed_dictionaries({"test": st.just("assert f()")}, optional={"limits": limits})
cases = st.builds(
    lambda items, times: items * times,
    st.lists(output_case, min_size=1, max_size=3) | st.lists(function_case, min_size=1, max_size=2),
    st.sampled_from([1, 1, 1, 101]),
)
editable = optional(
    limits=limits,
    cases=cases,
    env=optional(A=st.just("1"), B=st.just({"secret": "hidden"})),
    args=st.just(["x"]),
    expected=st.sampled_from([{"type": "tokens", "text": "1"}, "2"]),
    retry=st.sampled_from([{"lost": 1}, {"exit:3": 20}]),
    source=st.builds(lambda name: {"files": {name: "//"}}, st.sampled_from(["helper.c", "main.c"])),
)
programs = st.sampled_from(
    [
        {"language": "python", "source": {"files": {"main.py": "def f(): return 1"}}},
        {"language": "c", "source": {"files": {"main.c": "int main;"}}},
        {"language": "c", "source": {"files": {"main.c": ""}}, "compile": {"command": "make"}},
    ]
)
fixed = optional(redundancy=optional(min_quorum=st.just(3), max_total_replicas=st.just(10)))


def merge(request: Document, changes: Document) -> Document:
    merged = request | changes
    for name in {"limits", "env"} & request.keys() & changes.keys():
        merged[name] = request[name] | changes[name]
    if "source" in changes:
        merged["source"] = {"files": request["source"]["files"] | changes["source"]["files"]}
    return merged


def parse(site: Site, document: Document, original: Task | None = None) -> NewTask | None:
    """Return a new task, or a retry of ``original``. None if the request is refused."""
    blobs = PendingBlobs(site.judicator, SystemIds(), USER, ThreadSharing())
    parser = TaskParser(site.settings, blobs, USER, admin=False)
    try:
        new_task = parser.parse_retry(original, document) if original else parser.parse(document)
    except Invalid:
        return None
    blobs.send([new_task])
    return replace(new_task, retry_of=None)


def store(new_task: NewTask) -> Task:
    return decode_task(encode(create_task(new_task, TaskId("0" * 26), 1.0, Policy())))


PYTHON: Document = {"language": "python", "source": {"files": {"main.py": "def f(): return 1"}}}
C = {"language": "c", "source": {"files": {"main.c": ""}}}
LIMITED_CASE = {"expected": "1", "limits": {"memory": 100 * MIB}}
EXAMPLES = [
    (PYTHON | {"limits": {"wall": 1}, "cases": [LIMITED_CASE]}, {"limits": {"wall": 20}}),
    (PYTHON | {"cases": [LIMITED_CASE] * 101}, {"limits": {"wall": 90}}),
    (C, {"source": {"files": {"helper.c": ""}}}),
    (PYTHON | {"cases": [{"expected": ""}]}, {"cases": [{"test": "assert f()"}]}),
    (PYTHON | {"cases": [{"test": "assert f()"}]}, {"cases": [{"expected": "1"}] * 101}),
]


@settings(max_examples=100, deadline=None)
@given(programs, fixed, editable, st.lists(editable, min_size=1, max_size=2))
@example(C, {}, {"limits": {"cpu": 1}}, [{"limits": {"cpu": 5}}, {"limits": {"wall": 60}}])
def test_retry_equals_a_new_submission(
    shared_site: Site, program: Document, rest: Document, first: Document, retries: list[Document]
) -> None:
    request = merge(program | rest, first)
    new_task = parse(shared_site, request)
    for changes in retries:
        if new_task is None:
            break
        request = merge(request, changes)
        new_task = parse(shared_site, changes, store(new_task))
        assert new_task == parse(shared_site, request)


@pytest.mark.parametrize(("first", "changes"), EXAMPLES)
def test_defaults_follow_the_changes(shared_site: Site, first: Document, changes: Document) -> None:
    original = parse(shared_site, first)
    assert original
    task = store(original)
    retry, control = parse(shared_site, changes, task), parse(shared_site, merge(first, changes))
    assert retry
    assert control
    assert retry.spec == control.spec


def test_case_keeps_a_cpu_limit_that_equals_the_default(shared_site: Site) -> None:
    task = shared_site.submit(
        **PYTHON, limits={"cpu": 30, "wall": 60}, cases=[{"limits": {"wall": 90}}]
    )
    assert task["spec"]["cases"][0]["limits"]["cpu"] == 30


@pytest.mark.parametrize("has_interactor", [False, True])
@pytest.mark.parametrize("interfaces", [(None, None), (None, ("push",))])
def test_task_from_before_the_default_keeps_its_unisolated_tests(
    shared_site: Site, has_interactor: bool, interfaces: tuple[Any, ...]
) -> None:
    request = PYTHON | {"cases": [{"test": "assert f()"}] * 2}
    tester = {"interactor": {"protocol": "python"}} if has_interactor else {}
    new_task = parse(shared_site, request | tester)
    assert new_task
    spec = unpack_inline_cases(new_task.spec)
    assert spec.interactor
    cases = tuple(
        replace(c, interface=names) for c, names in zip(spec.cases, interfaces, strict=True)
    )
    old_spec = replace(spec, cases=cases, interactor=replace(spec.interactor, isolated=None))

    retry: NewTask | None = replace(new_task, spec=old_spec)
    for wall in (5, 6):
        assert retry
        retry = parse(shared_site, {"limits": {"wall": wall}}, store(retry))

        assert retry
        spec = unpack_inline_cases(retry.spec)
        assert spec.interactor
        is_isolated = [not find_unisolated_reason(spec.interactor, case) for case in spec.cases]
        assert is_isolated == [names is not None for names in interfaces]

"""The Thrift codec round-trips every value and rejects bad input with a clear error."""

from __future__ import annotations

import contextlib
import enum
import struct
import typing
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from accord.core.lifecycle.batch import (
    Batch,
    BatchCounters,
    BatchPage,
    BatchSource,
    BatchStatus,
    BatchView,
    NewBatch,
)
from accord.core.lifecycle.status import Status, TaskPage, TaskQuery, TaskSummary
from accord.core.model import serialization
from accord.core.model.errors import (
    AccordError,
    Corrupt,
    Invalid,
    NotFound,
    TooLarge,
    errors_by_code,
)
from accord.core.model.ids import BatchId, ExecutorName, RegistrationId, TaskId, UserName
from accord.core.model.limits import DEFAULT_EXECUTE_LIMITS
from accord.core.model.parameters import ListAxis
from accord.core.model.replica import Outcome, Phase
from accord.core.model.result import (
    Content,
    ErrorClass,
    Failure,
    Result,
    StepResult,
    Verdict,
    inline_content,
)
from accord.core.model.spec import Spec, Step
from accord.core.model.task import NewTask
from accord.core.model.user import Role, Token
from accord.core.scheduling.executor import Executor, ExecutorInfo, ExecutorState, Isolation
from accord.ports.judicator import (
    ClusterStats,
    JudicatorStatus,
    ResultsPage,
    ServerStatus,
    TaskUpdates,
    TaskView,
)
from accord.ports.reports import (
    AssignedReplica,
    FinishedReplica,
    HeldReplica,
    Report,
    ReportResponse,
)
from accord.ports.store import Chunk
from accord.rpc import codec
from accord.rpc.binary import (
    CALL,
    MAX_REQUEST_ELEMENTS,
    MalformedMessage,
    MessageHeader,
    ThriftReader,
)
from accord.rpc.codec import THRIFT_MODULE
from accord.rpc.frames import MAX_FRAME_BYTES
from accord.rpc.methods import JudicatorError
from tests.support.port_values import STRINGS, values
from tests.support.thrift_library import read, write
from tests.support.wire import CALLS, METHODS, SERVICES, parse

ID = TaskId("01ARZ3NDEKTSV4RRFFQ69G5FAV")
ENUMS: list[type[enum.Enum]] = [Phase, Verdict, Outcome, ErrorClass, Status, ExecutorState, Role]
STRUCTS = [
    AssignedReplica, Chunk, Content, Executor, ExecutorInfo, Failure, FinishedReplica, HeldReplica,
    Isolation, TaskUpdates,
    ClusterStats, ReportResponse, JudicatorStatus, Report, Result, ResultsPage, ServerStatus,
    StepResult, TaskView, Token,
]  # fmt: skip
HINTS = {name: typing.get_type_hints(method.call.method) for name, method in METHODS.items()}


def make_report(**changes: Any) -> Report:
    plain = Report(
        executor=ExecutorName("e1"),
        registration=RegistrationId("s1"),
        sequence=1,
        vacant=2,
    )
    return msgspec.structs.replace(plain, **changes)


def make_new_task(name: str = "", **spec: Any) -> NewTask:
    step = Step(command="true", limits=DEFAULT_EXECUTE_LIMITS)
    return NewTask(user=UserName("u"), name=name, spec=Spec(execute=step, **spec))


def make_sweep(*values: int) -> NewBatch:
    return NewBatch(
        user=UserName("u"),
        source=BatchSource.TEMPLATE,
        template=make_new_task(),
        axes=(ListAxis(name="n", values=values),),
    )


def round_trip(name: str, *arguments: Any) -> list[Any]:
    """Encode a request and return the arguments as the server decodes them."""
    message = METHODS[name].encode_request(5, arguments)
    request = parse(message)
    assert not request.error_response
    assert request.header.sequence == 5
    return request.arguments


# -- the IDL matches the code -------------------------------------------------------------


@pytest.mark.parametrize("type_", ENUMS, ids=lambda t: t.__name__)
def test_idl_enums_match_the_core_enums(type_):
    wire = getattr(THRIFT_MODULE, type_.__name__)
    assert set(wire._NAMES_TO_VALUES) == {member.name for member in type_}


def test_all_idl_enums_are_covered():
    names = {n for n, v in vars(THRIFT_MODULE).items() if hasattr(v, "_NAMES_TO_VALUES")}
    assert names == {t.__name__ for t in ENUMS}


@pytest.mark.parametrize("type_", STRUCTS, ids=lambda t: t.__name__)
def test_idl_structs_match_the_port_structs(type_):
    wire = {spec[1] for spec in getattr(THRIFT_MODULE, type_.__name__).thrift_spec.values()}
    ours = {f.name for f in msgspec.structs.fields(type_)}
    renamed = {"inline": {"data"}, "next": {"cursor"}, "end": {"result", "failure"}}
    renamed["public"] = {"is_public"}  # a keyword in many languages
    renamed["exception"] = {"exception_info"}  # a keyword in Thrift
    assert wire == set().union(*(renamed.get(name, {name}) for name in ours))


@pytest.mark.parametrize("service", SERVICES, ids=lambda service: service.name)
def test_idl_services_match_the_declared_calls(service):
    declared = [call.name for call in CALLS if call.service is service]
    assert sorted(declared) == sorted(codec.load_service(service).thrift_services)


def test_every_method_declares_the_one_error():
    for call in CALLS:
        spec = getattr(codec.load_service(call.service), f"{call.name}_result").thrift_spec
        assert [s[2].__name__ for number, s in spec.items() if number] == ["Fault"], call.name


# -- round trips --------------------------------------------------------------------------


@pytest.mark.parametrize("name", sorted(METHODS))
@settings(max_examples=5)
@given(data=st.data())
def test_calls_round_trip(name, data):
    check_random_call(name, data)


@pytest.mark.soak
@pytest.mark.parametrize("name", sorted(METHODS))
@settings(max_examples=300)
@given(data=st.data())
def test_calls_round_trip_soak(name, data):
    check_random_call(name, data)


def check_random_call(name, data):
    """Check that a call and its result decode unchanged, and that the library writes the same bytes."""
    method = METHODS[name]
    *arguments, result = (data.draw(values(hint)) for hint in HINTS[name].values())
    assert round_trip(name, *arguments) == arguments
    assert method.decode_response(method.encode_response(9, result), 9) == result
    for kind, ours in (
        ("args", method.encode_request(9, arguments)),
        ("result", method.encode_response(9, result)),
    ):
        struct = getattr(codec.load_service(method.call.service), f"{name}_{kind}")
        header, payload = read(ours, struct())
        assert write(*header, payload) == ours


def test_fields_are_declared_in_the_order_in_which_they_are_written():
    for name, definition in vars(codec.THRIFT_MODULE).items():
        field_ids = list(getattr(definition, "thrift_spec", ()))
        assert field_ids == sorted(field_ids), name


FACTS = st.none() | st.integers() | st.floats(allow_nan=False) | STRINGS


@settings(max_examples=200)
@given(
    cls=st.sampled_from(list(errors_by_code().values())),
    message=st.text(max_size=50),
    facts=st.dictionaries(st.text(max_size=9), FACTS | st.integers(-(2**70), 2**70), max_size=4),
)
def test_errors_round_trip(cls, message, facts):
    original = cls(message)
    original.fields = facts
    with pytest.raises(JudicatorError) as raised:
        METHODS["purge"].decode_response(METHODS["purge"].encode_error(3, original), 3)
    decoded = raised.value.error
    assert type(decoded) is cls
    assert decoded.message == original.message.encode("utf-8", "replace").decode()
    assert decoded.fields == {
        k.encode("utf-8", "replace").decode(): v
        if not isinstance(v, int) or -(2**63) <= v < 2**63
        else str(v)
        for k, v in facts.items()
    }


def test_an_error_that_a_newer_judicator_knows_keeps_its_code_and_message():
    fault = THRIFT_MODULE.Fault(code="too_sunny", message="Wait for clouds.")
    with pytest.raises(JudicatorError) as raised:
        METHODS["purge"].decode_response(
            write("purge", 2, 3, THRIFT_MODULE.Judicator.purge_result(fault=fault)), 3
        )
    decoded = raised.value.error
    assert type(decoded) is AccordError
    assert (decoded.message, decoded.fields) == ("Wait for clouds.", {"code": "too_sunny"})


def test_binary_output_round_trips():
    blob = bytes(range(256)) * 10
    end = Result(verdict=Verdict.OK, execute=StepResult(exit_code=0, stdout=inline_content(blob)))
    finished = FinishedReplica(task=ID, number=0, registration=RegistrationId("s1"), end=end)
    (decoded,) = round_trip("report", make_report(finished=(finished,)))
    assert decoded.finished[0].end.execute.stdout.inline == blob


# -- bad values ---------------------------------------------------------------------------


def make_wire_report(**changes: Any) -> Any:
    fields = {"executor": "e1", "registration": "s1", "sequence": 1, **changes}
    return THRIFT_MODULE.Judicator.report_args(report=THRIFT_MODULE.Report(**fields))


def make_wire_held(**changes: Any) -> Any:
    return THRIFT_MODULE.HeldReplica(**{"task": ID, "number": 0, "registration": "s1", **changes})


def error_for_payload(payload: Any, name: str = "report") -> AccordError | None:
    return error_for_message(write(name, CALL, 1, payload))


def error_for_message(message: bytes) -> AccordError | None:
    """The error with which the server rejects the message, if any."""
    request = parse(message)
    if not request.error_response:
        return None
    assert request.method
    with pytest.raises(JudicatorError) as raised:
        request.method.decode_response(request.error_response, request.header.sequence)
    return raised.value.error


@pytest.mark.parametrize(
    ("report", "field"),
    [
        (make_wire_report(executor=None), "report.executor"),
        (make_wire_report(sequence=None), "report.sequence"),
        (make_wire_report(executor="no spaces"), "report.executor"),
        (make_wire_report(registration=""), "report.registration"),
        (make_wire_report(registration="s" * 129), "report.registration"),
        (make_wire_report(wait=float("nan")), "report.wait"),
        (make_wire_report(wait=float("inf")), "report.wait"),
        (
            make_wire_report(held_replicas=[make_wire_held(), make_wire_held(task="1")]),
            "report.held_replicas[1].task",
        ),
        (
            make_wire_report(held_replicas=[make_wire_held(phase=99)]),
            "report.held_replicas[0].phase",
        ),
        (
            make_wire_report(held_replicas=[make_wire_held(number=None)]),
            "report.held_replicas[0].number",
        ),
        (
            make_wire_report(
                finished=[
                    THRIFT_MODULE.FinishedReplica(
                        task=ID,
                        number=0,
                        registration="s",
                        started=True,
                        result=THRIFT_MODULE.Result(
                            verdict=1, output_files={"a": THRIFT_MODULE.Content(digest="x", size=1)}
                        ),
                    )
                ]
            ),
            "report.finished[0].result.output_files.a.digest",
        ),
        (
            make_wire_report(
                finished=[
                    THRIFT_MODULE.FinishedReplica(
                        task=ID,
                        number=0,
                        registration="s",
                        started=True,
                        result=THRIFT_MODULE.Result(verdict=1),
                        failure=THRIFT_MODULE.Failure(error_class=1, message=""),
                    )
                ]
            ),
            "report.finished[0].failure",
        ),
    ],
)
def test_a_bad_value_is_refused_by_its_path(report, field):
    error = error_for_payload(report)
    assert isinstance(error, Invalid)
    assert error.fields["field"] == field
    assert field in error.message


def test_an_argument_that_is_left_out_is_named():
    error = error_for_payload(THRIFT_MODULE.Judicator.get_args(task_id=ID), "get")
    assert isinstance(error, Invalid)
    assert error.fields["field"] == "wait"


def test_malformed_id_is_not_found():
    assert isinstance(
        error_for_payload(THRIFT_MODULE.Judicator.batch_args(batch_id="../etc", wait=0.0), "batch"),
        NotFound,
    )
    assert isinstance(
        error_for_payload(THRIFT_MODULE.Judicator.explain_args(task_id="../etc"), "explain"),
        NotFound,
    )


def test_a_task_id_is_taken_in_any_case():
    assert round_trip("explain", ID.lower()) == [ID]


def test_text_that_is_not_utf8_is_refused_by_its_field():
    payload = THRIFT_MODULE.Judicator.drain_executor_args(name=b"\xff\xfe")
    error = error_for_payload(payload, "drain_executor")
    assert isinstance(error, Invalid)
    assert error.fields["field"] == "name"


def test_a_value_of_another_type_is_refused_by_its_field():
    message = bytearray(METHODS["explain"].encode_request(1, [ID]))
    at = message.index(b"explain") + len("explain") + 4
    assert message[at] == 11
    wrong = bytes(message[:at]) + b"\x0a\x00\x01" + b"\0" * 8 + b"\0"  # an i64 as the id
    error = error_for_message(wrong)
    assert isinstance(error, Invalid)
    assert error.fields["field"] == "task_id"


def test_unknown_field_is_skipped():
    message = METHODS["explain"].encode_request(1, [ID])
    extra = b"\x0d\x00\x63" + struct.pack("!bbi", 11, 12, 1) + b"\0\0\0\x01k" + b"\x08\0\x01abcd\0"
    assert parse(message[:-1] + extra + b"\0").arguments == [ID]


def test_a_document_that_cannot_be_read_is_refused_by_its_path():
    error = error_for_payload(THRIFT_MODULE.Judicator.add_args(tasks=[b"\x80"]), "add")
    assert isinstance(error, Invalid)
    assert error.fields["field"] == "tasks[0]"


def test_a_deep_document_is_refused():
    deep = b"\x81\xa1z" + b"\x91" * 500_000 + b"\xc0"
    assert error_for_payload(THRIFT_MODULE.Judicator.add_args(tasks=[deep]), "add") is not None
    deep = b"\x81\xa1z" + b"\x91" * 1000 + b"\xc0"
    with pytest.raises(Corrupt):
        serialization.Decoder(NewTask)(deep[:3] + b"\x91" * 5000 + b"\xc0")


def test_a_document_of_many_small_values_is_refused():
    flood = b"\x81\xa7outputs\xdd" + struct.pack(">I", 500_000) + b"\xa0" * 500_000
    assert isinstance(
        error_for_payload(THRIFT_MODULE.Judicator.add_args(tasks=[flood]), "add"), TooLarge
    )


@pytest.mark.parametrize(
    ("name", "about"), [("add", {}), ("extend_batch", {"batch_id": ID, "start_index": 0})]
)
def test_many_tasks_are_refused_on_both_sides(name, about):
    arguments = [*about.values(), [make_new_task()] * 101, *([True] if about else [])]
    with pytest.raises(Invalid) as raised:
        METHODS[name].encode_request(1, arguments)
    assert raised.value.fields["limit"] == 100
    payload = getattr(THRIFT_MODULE.Judicator, f"{name}_args")(**about)
    payload.tasks = [serialization.encode(make_new_task())] * 101
    payload.close = True
    error = error_for_payload(payload, name)
    assert isinstance(error, Invalid)
    assert error.fields["limit"] == 100


def test_oversized_task_error_names_the_limit():
    with pytest.raises(TooLarge) as raised:
        METHODS["add"].encode_request(1, [[make_new_task(name="x" * (1 << 20))]])
    assert raised.value.fields["limit"] == 1 << 20


def test_oversized_message_error_names_the_limit():
    with pytest.raises(TooLarge) as raised:
        METHODS["write_blob"].encode_request(1, ["up", 0, b"x" * MAX_FRAME_BYTES])
    assert raised.value.fields["limit"] == MAX_FRAME_BYTES


def test_oversized_blob_chunk_error_names_the_limit():
    payload = THRIFT_MODULE.Judicator.write_blob_args(
        upload="u", offset=0, data=b"x" * ((1 << 20) + 1)
    )
    error = error_for_payload(payload, "write_blob")
    assert isinstance(error, TooLarge)
    assert error.fields["limit"] == 1 << 20


def test_oversized_string_error_names_the_limit():
    error = error_for_payload(
        THRIFT_MODULE.Judicator.explain_args(task_id="0" * 100_000), "explain"
    )
    assert isinstance(error, TooLarge)
    assert error.fields["limit"] == 1 << 16


@pytest.mark.parametrize(
    ("name", "arguments"),
    [
        ("drain_executor", ["\ud800"]),
        ("read_blob", ["0" * 64, 1 << 70, 1]),
        ("report", [make_report(vacant=1 << 40)]),
        ("add", [[make_new_task(name="\ud800")]]),
        ("create_batch", [make_sweep(1 << 70)]),
    ],
)
def test_a_value_that_cannot_be_sent_is_refused(name, arguments):
    with pytest.raises(Invalid):
        METHODS[name].encode_request(1, arguments)


# -- responses larger than a frame ---------------------------------------------------------


def make_summary(number: int) -> TaskSummary:
    return TaskSummary(
        id=TaskId(f"{number:026d}"), user=UserName("u"), name="x" * 100_000, labels={}, priority=0,
        status=Status.PENDING, add_time=1.0,
    )  # fmt: skip


def test_a_page_beyond_a_frame_ends_early_with_its_cursor_there():
    items = tuple(make_summary(n) for n in range(200))
    method = METHODS["search"]
    decoded = method.decode_response(method.encode_response(1, TaskPage(items=items, total=200)), 1)
    assert decoded.items == items[: len(decoded.items)]
    assert 1 <= len(decoded.items) < 200
    assert (decoded.next, decoded.total) == (decoded.items[-1].id, 200)


def make_batch_view(number: int) -> BatchView:
    batch = Batch(
        id=BatchId(f"{number:026d}"), user=UserName("u"), source=BatchSource.LIST, created=1.0,
        name="x" * 100_000,
    )  # fmt: skip
    return BatchView(batch=batch, counters=BatchCounters(), status=BatchStatus.RUNNING, now=2.0)


def test_a_page_of_batches_beyond_a_frame_ends_early_with_its_cursor_there():
    items = tuple(make_batch_view(n) for n in range(200))
    method = METHODS["batches"]
    decoded = method.decode_response(method.encode_response(1, BatchPage(items=items)), 1)
    assert decoded.items == items[: len(decoded.items)]
    assert 1 <= len(decoded.items) < 200
    assert decoded.next == decoded.items[-1].batch.id


def test_results_beyond_a_frame_end_early_with_their_cursor_there():
    lines = [
        b'{"index":%d,"id":"%026d","stdout":"%s"}' % (n, n, b"x" * 300_000) for n in range(100)
    ]
    method = METHODS["results"]
    decoded = method.decode_response(method.encode_response(1, ResultsPage(lines=tuple(lines))), 1)
    assert decoded.lines == tuple(lines[: len(decoded.lines)])
    assert 1 <= len(decoded.lines) < 100
    assert decoded.next == f"{len(decoded.lines) - 1:026d}"


def test_a_line_of_results_may_be_long():
    line = b'{"stdout":"%s"}' % (b"x" * (3 << 20))
    method = METHODS["results"]
    assert method.decode_response(
        method.encode_response(1, ResultsPage(lines=(line,))), 1
    ).lines == (line,)


def test_sweep_value_limit_is_enforced():
    largest = make_sweep(*(n % 10 for n in range(codec.MAX_PARAMETER_VALUES)))
    assert round_trip("create_batch", largest) == [largest]
    flood = THRIFT_MODULE.Judicator.create_batch_args(
        batch=serialization.encode(make_sweep(*[1] * 500_000))
    )
    assert isinstance(error_for_payload(flood, "create_batch"), TooLarge)


def test_oversized_unsplittable_response_is_rejected():
    with pytest.raises(TooLarge):
        METHODS["explain"].encode_response(1, "x" * MAX_FRAME_BYTES)


# -- hostile bytes -------------------------------------------------------------------------


def encode_list(kind: int, count: int, elements: bytes) -> bytes:
    """A report whose field of that number and type is a list."""
    head = write("report", CALL, 1, THRIFT_MODULE.Judicator.report_args())[:-1]
    return head + b"\x0c\0\x01" + b"\x0f\0\x09" + struct.pack("!bi", kind, count) + elements


@pytest.mark.parametrize("kind", [12, 2, 11, 13])
def test_millions_of_empty_elements_are_refused_before_they_are_read(kind):
    data = encode_list(kind, 4_000_000, b"\0" * 4_000_000)
    assert isinstance(error_for_message(data), TooLarge)


@pytest.mark.parametrize(
    ("kind", "level"),
    [(12, b"\x0c\0\x63"), (15, b"\x0f\0\0\0\x01"), (13, b"\x02\x0d\0\0\0\x01\0")],
    ids=["structs", "lists", "maps"],
)
def test_deep_nesting_is_refused(kind, level):
    head = write("report", CALL, 1, THRIFT_MODULE.Judicator.report_args())[:-1]
    with pytest.raises(MalformedMessage, match="nested"):
        parse(head + bytes([kind]) + b"\0\x63" + level * 20_000)


def test_repeated_field_counts_toward_the_element_limit():
    head = write("activity", CALL, 1, THRIFT_MODULE.Judicator.activity_args())[:-1]
    assert error_for_message(head + b"\x02\0\x01\x01" * MAX_REQUEST_ELEMENTS + b"\0") is None
    assert isinstance(
        error_for_message(head + b"\x02\0\x01\x01" * (MAX_REQUEST_ELEMENTS + 1) + b"\0"), TooLarge
    )


def test_false_element_count_is_malformed():
    with pytest.raises(MalformedMessage):
        parse(encode_list(12, MAX_REQUEST_ELEMENTS - 100, b""))
    with pytest.raises(MalformedMessage):
        parse(encode_list(12, -1, b""))


@pytest.mark.parametrize("kind", [2, 3, 4])
def test_non_call_message_is_malformed(kind):
    with pytest.raises(MalformedMessage):
        parse(write("ping", kind, 1, THRIFT_MODULE.Judicator.ping_args()))


def test_bytes_after_the_message_end_the_connection():
    with pytest.raises(MalformedMessage):
        parse(METHODS["ping"].encode_request(1, []) + b"\0")


VALID_MESSAGES = [
    METHODS["report"].encode_request(
        1,
        [
            make_report(
                held_replicas=(
                    HeldReplica(
                        task=ID, number=1, registration=RegistrationId("s"), phase=Phase.RUNNING
                    ),
                ),
                output=(Chunk(task=ID, number=1, stream="stdout", offset=0, data=b"x"),),
            )
        ],
    ),
    METHODS["add"].encode_request(1, [[make_new_task()]]),
    METHODS["search"].encode_request(1, [TaskQuery(search="a")]),
    METHODS["create_batch"].encode_request(1, [make_sweep(1, 2)]),
    METHODS["extend_batch"].encode_request(1, [ID, 0, [make_new_task()], True]),
]


def parse_or_reject(data: bytes) -> None:
    """Any exception other than Malformed would be a traceback in the judicator's log."""
    with contextlib.suppress(MalformedMessage):
        parse(data)


@settings(max_examples=200)
@given(st.binary(max_size=200))
def test_any_bytes_are_a_message_or_malformed(data):
    parse_or_reject(data)
    parse_or_reject(VALID_MESSAGES[0][:15] + data)


@settings(max_examples=400)
@given(
    st.sampled_from(VALID_MESSAGES),
    st.lists(st.tuples(st.integers(0), st.integers(0, 255)), max_size=4),
)
def test_any_changed_byte_is_a_message_or_malformed(valid, changes):
    data = bytearray(valid)
    for at, value in changes:
        data[at % len(data)] = value
    parse_or_reject(bytes(data))


@given(st.sampled_from(VALID_MESSAGES), st.integers(0))
def test_any_part_of_a_message_is_malformed(valid, at):
    with pytest.raises(MalformedMessage):
        parse(valid[: at % len(valid)])


# -- responses-----------------------------------------------------------------------------


@pytest.mark.parametrize(
    "data",
    [
        METHODS["ping"].encode_response(
            8, JudicatorStatus(name="j", version="1", now=1.0, leader=True)
        ),
        METHODS["explain"].encode_response(7, "x"),
        write("ping", 2, 7, THRIFT_MODULE.Judicator.ping_result()),
        write(
            "ping",
            2,
            7,
            THRIFT_MODULE.Judicator.ping_result(success=THRIFT_MODULE.JudicatorStatus(name="j")),
        ),
        METHODS["ping"].encode_request(7, []),
        b"",
        b"HTTP/1.1 400 Bad Request",
    ],
    ids=["other id", "other method", "no result", "half a result", "a call", "nothing", "HTTP"],
)
def test_mismatched_response_is_malformed(data):
    with pytest.raises(MalformedMessage):
        METHODS["ping"].decode_response(data, 7)


def test_header_follows_the_strict_binary_protocol():
    """The header, byte for byte as the specification of the strict binary protocol has it."""
    data = b"\x80\x01\x00\x01" + b"\0\0\0\x0fJudicator6:ping" + b"\0\0\0\x2a" + b"\0"
    assert ThriftReader(data).header == MessageHeader("Judicator6:ping", 1, 42)
    assert data == METHODS["ping"].encode_request(42, [])

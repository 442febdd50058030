"""What a user submits: the program, its test cases and checks, its requirements and its redundancy."""

from __future__ import annotations

import functools
import typing
from collections.abc import Iterator, Mapping
from typing import Annotated, Any

import msgspec

from accord.core.model.ids import UserName
from accord.core.model.limits import Limits
from accord.core.model.result import Content
from accord.core.model.serialization import bound

MASK = "***"
"""The text that is shown in place of a secret."""
ISOLATION_LEVELS = ("none", "landlock", "bwrap+poll", "bwrap+cgv1", "bwrap+cgv2")
"""From weakest to strongest."""
YEAR = 365 * 86400
"""Seconds."""
MOST_CASES = 10_000
"""Cases of one task."""
CASES_INLINE = 100
"""Cases that lie in a task's document, with their results. More are in blobs."""


# -- programs --------------------------------------------------------------------------------


class Source(msgspec.Struct, frozen=True, kw_only=True):
    """The parts of a program: files by relative path, a zip archive, or both."""

    files: Annotated[Mapping[str, Content], bound(maxProperties=256)] = {}
    """By relative path."""
    zip: Content | None = None
    """An archive. It is unpacked before the files are written."""


class Secret(msgspec.Struct, frozen=True, kw_only=True):
    """The value of a variable that is for the program alone. It is shown as ``***``."""

    secret: str
    """The value."""


class Step(msgspec.Struct, frozen=True, kw_only=True):
    """One command."""

    command: str | tuple[str, ...]
    """A text is a script for bash; a list is a program with its arguments, without a shell."""
    args: tuple[str, ...] = ()
    """Arguments that follow the command."""
    env: Mapping[str, str | Secret] = {}
    """Variables of the environment."""
    stdin: Content | None = None
    """The input."""
    limits: Limits
    """Its limits. A limit that is left out has its default."""
    umask: Annotated[str | int | None, bound(pattern="^[0-7]{1,4}$", minimum=0, maximum=0o777)] = (
        None
    )
    """Permissions that its new files do not get: an octal text such as 027, or a number. By default 022."""
    live: bool = False
    """Print each line at once. Otherwise most languages collect their output first, which is faster."""


class Runnable(msgspec.Struct, frozen=True, kw_only=True):
    """A program and how it is run."""

    language: str | None = None
    """It fills in the commands and names a source that is one text."""
    source: Source | None = None
    """A text, files by path, or a zip."""
    compile: Step | None = None
    """Runs first, where there is something to compile."""
    execute: Step
    """Runs the program."""


# -- when two results agree ------------------------------------------------------------------


class DefaultComparator(msgspec.Struct, frozen=True, kw_only=True, tag_field="type", tag="default"):
    """The verdict, the exit, standard output and all kept files are equal, byte for byte."""


class ExactComparator(msgspec.Struct, frozen=True, kw_only=True, tag_field="type", tag="exact"):
    """Standard output is equal, byte for byte. Kept files do not count."""


class LinesComparator(msgspec.Struct, frozen=True, kw_only=True, tag_field="type", tag="lines"):
    """The lines of standard output are equal. Blanks at the end of a line and empty lines at the end
    do not count.
    """


class TokensComparator(msgspec.Struct, frozen=True, kw_only=True, tag_field="type", tag="tokens"):
    """The words of standard output are equal. The space between them does not count."""


class NumbersComparator(msgspec.Struct, frozen=True, kw_only=True, tag_field="type", tag="numbers"):
    """The words of standard output are equal, but numbers may differ a little."""

    abs: Annotated[float, bound(minimum=0, maximum=1e17)] = 0.0
    """By so much."""
    rel: Annotated[float, bound(minimum=0, maximum=1e17)] = 0.0
    """Or by so much times the larger of the two."""


class JsonComparator(msgspec.Struct, frozen=True, kw_only=True, tag_field="type", tag="json"):
    """Standard output is the same JSON value. The order of keys and the spelling do not count."""


class FilesComparator(msgspec.Struct, frozen=True, kw_only=True, tag_field="type", tag="files"):
    """The kept files of these paths are equal, byte for byte. Standard output does not count."""

    paths: Annotated[tuple[str, ...], bound(minItems=1, maxItems=100)]
    """The paths of kept files."""


class ProgramComparator(Runnable, frozen=True, kw_only=True, tag_field="type", tag="program"):
    """A program of the submitter decides, in a box of its own (see ``judging``)."""


Comparator = (
    DefaultComparator
    | ExactComparator
    | LinesComparator
    | TokensComparator
    | NumbersComparator
    | JsonComparator
    | FilesComparator
    | ProgramComparator
)
"""The rule by which two results of a task agree; ``validator`` applies it."""


# -- what an output must be ------------------------------------------------------------------


class _OfOutput(msgspec.Struct, frozen=True, kw_only=True, tag_field="type"):
    file: str = ""
    """The kept file that is checked. Empty: standard output."""


class JsonForm(_OfOutput, frozen=True, kw_only=True, tag="json"):
    """The output is one JSON value, and follows a JSON Schema where one is given."""

    schema: dict[str, Any] | bool | None = None
    """A JSON Schema of draft 2020-12, or of the draft that it names."""


class RegexForm(_OfOutput, frozen=True, kw_only=True, tag="regex"):
    """A regular expression (Python's) matches the output from beginning to end."""

    pattern: Annotated[str, bound(minLength=1)]
    """The regular expression."""
    per: Annotated[str, bound(enum=("line", "whole"))] = "line"
    """A regular expression for each line, or the whole output."""


class CsvForm(_OfOutput, frozen=True, kw_only=True, tag="csv"):
    """The output is a table. Its first row names the columns, and each row has as many fields."""

    columns: Annotated[tuple[str, ...], bound(minItems=1, maxItems=1000)]
    """The names of the columns."""
    separator: Annotated[str, bound(pattern=r'^[^\r\n"]$')] = ","
    """One character."""


class SequenceForm(_OfOutput, frozen=True, kw_only=True, tag="sequence"):
    """The output has numbers in their order, and none is missing."""

    pattern: Annotated[str, bound(minLength=1)]
    """A regular expression whose first group is the number, such as ``page(\\\\d+)``."""
    start: Annotated[int, bound(minimum=0, maximum=1 << 53)] = 1
    """The first number."""
    end: Annotated[int | None, bound(minimum=0, maximum=1 << 53)] = None
    """The last number. By default any."""


class UrlForm(_OfOutput, frozen=True, kw_only=True, tag="url"):
    """Each line is an address of http or https."""

    pattern: str | None = None
    """A regular expression that matches each address as a whole."""


class SizeForm(_OfOutput, frozen=True, kw_only=True, tag="size"):
    """The output has so many bytes."""

    min: Annotated[int, bound(minimum=0, maximum=1 << 53)] = 0
    """At least so many bytes."""
    max: Annotated[int | None, bound(minimum=0, maximum=1 << 53)] = None
    """At most so many bytes."""


class EncodingForm(_OfOutput, frozen=True, kw_only=True, tag="encoding"):
    """The output is text in an encoding."""

    name: Annotated[str, bound(maxLength=200)] = "utf-8"
    """The encoding, as Python names it."""


Passes = Annotated[int, bound(minimum=1, maximum=100)]


class ProgramForm(Runnable, frozen=True, kw_only=True, tag_field="type", tag="program"):
    """A program of the submitter decides, in a box of its own."""

    file: str = ""
    """The kept file that is checked. Empty: standard output."""
    protocol: Annotated[str, bound(enum=("accord", "testlib", "kattis"))] = "accord"
    """The way in which it is called and answers: Accord's own, or that of checkers with testlib, or of
    output validators in problem packages of Kattis and the ICPC."""
    passes: Passes = 1
    """With kattis: how often the program runs at most for a case. The checker writes the next input."""


Form = (
    JsonForm | RegexForm | CsvForm | SequenceForm | UrlForm | SizeForm | EncodingForm | ProgramForm
)
"""The form that an output must have."""


class _Answer(_OfOutput, frozen=True, kw_only=True):
    text: Content | None = None
    """The expected output. Cases may have their own."""


class _TextAnswer(_Answer, frozen=True, kw_only=True):
    ignore_case: bool = False
    """Upper and lower case of the letters A to Z are the same."""


class ExactAnswer(_TextAnswer, frozen=True, kw_only=True, tag="exact"):
    """The output is the expected one, byte for byte."""


class LinesAnswer(_TextAnswer, frozen=True, kw_only=True, tag="lines"):
    """The output has the expected lines. Blanks at the end of a line and empty lines at the end do not
    count.
    """


class TokensAnswer(_TextAnswer, frozen=True, kw_only=True, tag="tokens"):
    """The output has the expected words. The space between them does not count."""


class NumbersAnswer(_TextAnswer, frozen=True, kw_only=True, tag="numbers"):
    """The output has the expected words, but numbers may differ a little."""

    abs: Annotated[float, bound(minimum=0, maximum=1e17)] = 0.0
    """By so much."""
    rel: Annotated[float, bound(minimum=0, maximum=1e17)] = 0.0
    """Or by so much times the larger of the two."""


class JsonAnswer(_Answer, frozen=True, kw_only=True, tag="json"):
    """The output is the expected JSON value."""


class ProgramAnswer(ProgramForm, frozen=True, kw_only=True, tag="program"):
    """A program of the submitter decides, in a box of its own."""

    text: Content | None = None
    """The expected output. Cases may have their own."""


Answer = ExactAnswer | LinesAnswer | TokensAnswer | NumbersAnswer | JsonAnswer | ProgramAnswer
"""The answer that an output must be."""


class Interactor(Runnable, frozen=True, kw_only=True):
    """A program that talks with the task's program and decides, in a box of its own. What one prints, the
    other reads.
    """

    protocol: Annotated[str, bound(enum=("kattis", "testlib"))] = "kattis"
    """The way in which it is called and answers: that of interactive output validators in problem packages
    of Kattis and the ICPC, or of interactors with testlib."""
    passes: Passes = 1
    """With kattis: how often both run at most for a case. The interactor writes the next input."""


class Case(msgspec.Struct, frozen=True, kw_only=True):
    """One run of several with the same program."""

    name: Annotated[str, bound(maxLength=128)] = ""
    """The name in the result."""
    stdin: Content | None = None
    """Its input. By default that of the execute step."""
    expected: Content | None = None
    """The expected output, compared as the task's ``expected`` says, else by lines."""
    points: Annotated[float, bound(minimum=0, maximum=1_000_000)] = 1.0
    """The points that a right output gets."""
    limits: Limits | None = None
    """Limits of this case. A limit that is left out is that of the execute step."""
    judge_args: Annotated[tuple[str, ...], bound(maxItems=100)] = ()
    """More arguments for the program that judges this case, after its own."""


class Tests(msgspec.Struct, frozen=True, kw_only=True):
    """Cases that lie in a blob of their own, with all that judges them (``core.grading.case_pack``).
    Submitters cannot give it: the gateway makes it of many cases, or of the problem that a submission names.
    """

    pack: Content
    """The blob."""
    number: int
    """Of the cases."""
    points: float
    """The points of all cases together."""
    limits: Limits | None = None
    """The largest of the limits that cases have of their own, each field by itself."""
    judging: float = 0.0
    """Seconds that it may take to judge one run by what lies in the blob."""
    beside: int = 0
    """Bytes of memory of an interactor in the blob, which runs at the same time as the program."""
    problem: str = ""
    """The problem whose tests these are. Nothing of them may be shown then. Empty: the submitter's own."""
    version: int = 0
    """The version of the problem."""
    owner: UserName = UserName("")
    """The user who made the problem, and sees everything."""
    samples: int = 0
    """The first so many tests are samples, which everybody sees."""
    show: str = "tests"
    """As the problem's rules have it."""


# -- how it is run ---------------------------------------------------------------------------


class Requires(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The needs that an executor must meet to get the task."""

    tags: Annotated[tuple[str, ...], bound(maxItems=32)] = ()
    """Tags that it has."""
    cpus: Annotated[int, bound(minimum=1, maximum=1024)] = 1
    """Processors of the machine."""
    memory: Annotated[int, bound(minimum=0, maximum=1 << 50)] = 0
    """Bytes of memory of the machine. The limits of the steps count as a minimum anyway."""
    isolation: Annotated[str, bound(enum=("", *ISOLATION_LEVELS))] = ""
    """The lowest level of isolation. Empty: the cluster's default."""
    language_version: Annotated[str, bound(maxLength=100)] = ""
    """The version of the language, as far as it matters: 3.11 takes 3.11.2. Or the name of a toolchain, such
    as sci for python@sci. Empty: any."""


class Environment(msgspec.Struct, frozen=True, kw_only=True):
    """Python packages that a user has made ready for programs."""

    name: str
    archive: Content
    """A tar archive, compressed by gzip."""
    python: str = ""
    """The version of Python that they are for, such as 3.11."""
    interpreter: bool = False
    """True if the archive has this Python, as ``.python/bin/python3``."""


class Environments(msgspec.Struct, frozen=True, kw_only=True):
    """The environments of a user, by name."""

    all: tuple[Environment, ...] = ()


Count = Annotated[int, bound(minimum=1, maximum=100)]
"""So many replicas. All of a task lie in its document."""


class Redundancy(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The number of runs, and the rule by which their results are one. BOINC's policy fields in our words."""

    min_quorum: Count = 1
    """The number of results that are compared. More than half must agree."""
    target_replicas: Count = 1
    """The number of runs that start at once. By default as many as are compared."""
    max_error_replicas: Count = 3
    """More runs that fail end the task."""
    max_total_replicas: Count = 10
    """More runs than that are not made. By default there is room for what else is asked."""
    max_success_replicas: Count = 6
    """More results than that end the task, where they do not agree. By default 6, or twice
    target_replicas if that is more."""
    max_lost_replicas: Count = 3
    """More runs that are lost with their executors end the task."""
    delay_bound: Annotated[float | None, bound(exclusiveMinimum=0, maximum=30 * 86400)] = None
    """Seconds from sending a run to the deadline of its report. By default the limits and some grace."""
    distinct: Annotated[str, bound(enum=("executor", "owner", "none"))] = "executor"
    """Run on different executors, on executors of different owners, or anywhere (none)."""
    comparator: Comparator = DefaultComparator()
    """The rule by which two results agree."""
    homogeneous: Annotated[str, bound(enum=("none", "os", "os+cpu"))] = "none"
    """The things that all machines have in common: the operating system (os), also the type of CPU (os+cpu),
    or nothing (none)."""
    adaptive: bool = False
    """Accept one result if its executor is trusted."""


class Assimilation(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The handler that is told of the task's end (rule A1)."""

    handler: Annotated[str, bound(maxLength=200)] = "keep"
    """A registered handler."""
    options: Annotated[Mapping[str, str], bound(maxProperties=32)] = {}
    """Options for the handler."""


class Dependency(msgspec.Struct, frozen=True, kw_only=True):
    """A task or batch that must end before this task begins."""

    id: Annotated[str, bound(pattern="^[0-9A-HJKMNP-TV-Z]{26}$")]
    """Its id."""
    on: Annotated[str, bound(enum=("success", "end"))] = "success"
    """The end that is needed. With success, this task fails if the other one does not succeed."""
    folder: Annotated[str, bound(maxLength=200)] = ""
    """The folder in which the program finds the files that it kept. By default the work directory."""


class RetryRule(msgspec.Struct, frozen=True, kw_only=True):
    """The way in which one kind of failure is retried; see ``failures``."""

    attempts: Annotated[int, bound(minimum=0, maximum=50)]
    """Further attempts, of the whole task."""
    delay: Annotated[float | None, bound(minimum=0, maximum=86400)] = None
    """Seconds before the first of them. It doubles each time. By default as the cluster has it."""
    longest: Annotated[float | None, bound(minimum=0, maximum=7 * 86400)] = None
    """Seconds of the longest pause. By default as the cluster has it."""
    executor: Annotated[str, bound(enum=("other", "same", "any"))] = "other"
    """The executor that gets them first. One that is not there, or has no room for long, is not
    waited for."""
    memory: Annotated[float, bound(minimum=1, maximum=16)] = 1.0
    """Times as much memory for each of them."""
    most_memory: Annotated[int, bound(minimum=0)] = 0
    """Bytes that it may come to. By default what a task may have at most."""


class Spec(Runnable, frozen=True, kw_only=True, omit_defaults=True, dict=True):
    """The description of a task. It never changes."""

    data: Content | None = None
    """A zip archive. It is unpacked to data/ before the execute step."""
    outputs: Annotated[tuple[str, ...], bound(maxItems=100)] = ()
    """Files to keep: globs, relative to the work directory."""
    environment: Environment | None = None
    """The name of an environment. Programs find its packages in /env, as it was when the task came."""
    live_input: bool = False
    """Send the input while the program runs, on the page of the task or by the API."""
    network: bool = False
    """Let the programs use the network. The administrator must allow it."""
    public: bool = False
    """Let machines of strangers run it, too. They see all of it. Their results count if two owners agree."""
    requires: Requires = Requires()
    """The needs that an executor must meet."""
    redundancy: Redundancy = Redundancy()
    """The number of runs, and the rule by which their results agree."""
    after: Annotated[tuple[Dependency, ...], bound(maxItems=100)] = ()
    """Tasks and batches that must end first. The program finds the files that they kept."""
    deadline: Annotated[float | None, bound(exclusiveMinimum=0, maximum=YEAR)] = None
    """Seconds from now by which the task is to be done. Else it fails."""
    retry: Annotated[Mapping[str, RetryRule], bound(maxProperties=32)] = {}
    """The failures that are tried again: by class or code of a failure, or exit:N, and how often."""
    assimilate: Assimilation = Assimilation()
    """A registered handler that is told of the end."""
    keep: Annotated[float | None, bound(minimum=0, maximum=YEAR)] = None
    """Seconds after its end after which the task is deleted. By default as the platform has it. Tasks of a
    batch are deleted with their batch."""
    check: Annotated[tuple[Form, ...], bound(maxItems=10)] = ()
    """The form that the output must have, or several."""
    expected: Answer | None = None
    """The expected output."""
    interactor: Interactor | None = None
    """A program that talks with this one and decides. It gets the input and the expected output."""
    cases: Annotated[tuple[Case, ...], bound(maxItems=MOST_CASES)] = ()
    """The program is compiled once and run for each."""
    tests: Tests | None = None
    """Cases that lie apart. Accord sets this itself."""
    stop_at_failure: bool = False
    """Run no more cases after the first that fails."""

    @functools.cached_property
    def contents(self) -> tuple[Content, ...]:
        """Every content that it refers to."""
        return tuple(found for _, found in _walk_contents(self, ""))


Name = Annotated[str, bound(maxLength=200)]
Labels = Annotated[Mapping[str, str], bound(maxProperties=32)]
Priority = Annotated[int, bound(minimum=-100, maximum=100)]


class Submission(Spec, frozen=True, kw_only=True):
    """A task as it is submitted."""

    name: Name = ""
    """A name for people."""
    labels: Labels = {}
    """By which it can be found."""
    priority: Priority = 0
    """Tasks of a higher priority go first. Only administrators can ask for more than 0."""


def env_of(step: Step) -> dict[str, str]:
    """Return the variables as the program gets them."""
    return {n: v.secret if isinstance(v, Secret) else v for n, v in step.env.items()}


def secrets_of(*steps: Step | None) -> tuple[str, ...]:
    """Return the values that these steps have as secrets."""
    return tuple(
        v.secret for step in steps if step for v in step.env.values() if isinstance(v, Secret)
    )


def type_of(check: Comparator | Form | Answer) -> str:
    """Return the type that a comparator or check has in documents."""
    return str(check.__struct_config__.tag)


def plain_types(union: Any) -> tuple[str, ...]:
    """Return the types of ``Comparator`` or ``Answer`` that need no more than their name.

    >>> plain_types(Comparator)
    ('default', 'exact', 'lines', 'tokens', 'numbers', 'json')
    """
    members = typing.get_args(union)
    return tuple(
        type_of(member)
        for member in members
        if not any(field.required for field in msgspec.structs.fields(member))
    )


def contents_in(value: Any) -> Iterator[tuple[str, Content]]:
    """Yield every content within a spec or a part of one, with its path: ``execute.stdin``."""
    if isinstance(value, Spec) and not value.contents:  # cached; a walk takes about 5 microseconds
        return iter(())
    return _walk_contents(value, "")


def _walk_contents(value: Any, path: str) -> Iterator[tuple[str, Content]]:
    if isinstance(value, Content):
        yield path, value
    elif isinstance(value, msgspec.Struct):
        for name, default in _holding(type(value)):
            if (inner := getattr(value, name)) and inner is not default:
                yield from _walk_contents(inner, f"{path}.{name}" if path else name)
    elif isinstance(value, tuple):
        for number, inner in enumerate(value):
            yield from _walk_contents(inner, f"{path}.{number}")
    elif isinstance(value, dict):
        for key, inner in value.items():
            yield from _walk_contents(inner, f"{path}.{key}")


@functools.cache
def _holding(type_: type[msgspec.Struct]) -> tuple[tuple[str, object], ...]:
    """Return the fields that may hold contents, with their defaults, which hold none."""
    fields = msgspec.structs.fields(type_)
    return tuple((field.name, field.default) for field in fields if _may_hold(field.type))


def _may_hold(hint: Any) -> bool:
    if isinstance(hint, type) and issubclass(hint, msgspec.Struct):
        return hint is Content or bool(_holding(hint))
    return any(_may_hold(part) for part in typing.get_args(hint))


def checks_of(spec: Spec) -> tuple[Form | Answer, ...]:
    """Return all that is asked of an output: its form first, then the answer."""
    return (*spec.check, spec.expected) if spec.expected else spec.check


def programs_of(spec: Spec) -> dict[str, Runnable]:
    """Return the programs that judge for it, by the field that each is in: the one that compares
    results, and those that check an output.
    """
    places: dict[str, Any] = {"redundancy.comparator": spec.redundancy.comparator}
    for number, check in enumerate(spec.check):
        places[f"check.{number}"] = check
    places |= {"expected": spec.expected, "interactor": spec.interactor}
    return {place: found for place, found in places.items() if isinstance(found, Runnable)}

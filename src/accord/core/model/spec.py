"""The task spec, which users submit: a program, its test cases and checks, its requirements and its
redundancy.

The docstrings of the fields also appear in the API schema and the reference.
"""

from __future__ import annotations

import functools
import typing
from collections.abc import Iterator, Mapping
from typing import Annotated, Any

import msgspec

from accord.core.model.ids import UserName
from accord.core.model.limits import Limits
from accord.core.model.result import MAX_REASON_CHARS, MAX_TEST_NAMES, Content, ToolchainInfo
from accord.core.model.serialization import constraint

SECRET_MASK = "***"
ISOLATION_LEVELS = ("none", "landlock", "bwrap+poll", "bwrap+cgv1", "bwrap+cgv2")
"""The isolation levels of sandboxes, from weakest to strongest."""
WEAK_ISOLATION_NOTICES = {
    "none": "There is no sandbox: programs can read files, use the network and kill processes.",
    "landlock": "The sandbox is Landlock: some programs fail in it, and it does not hide which files exist.",
}
"""What users are told about each isolation level without namespaces."""
LANDLOCK_RESTRICTIONS = (
    "Landlock forbids fixed paths such as /tmp/x (use $TMPDIR), most sockets, terminals, System V IPC, "
    "extended attributes and most of /proc."
)
FULL_SANDBOX_ADVICE = (
    "To get the full sandbox, follow 'accord doctor' on the machine that runs the programs."
)
LANDLOCK_SCORE_WARNING = (
    "Some correct programs fail in this server's sandbox. "
    f"{LANDLOCK_RESTRICTIONS} {FULL_SANDBOX_ADVICE}"
)
YEAR_SECONDS = 365 * 86400
MAX_CASES = 10_000
MAX_INLINE_CASES = 100
"""With more test cases than this, they and their results are stored in blobs instead of in the task."""
_MIN_FETCH_SECONDS = 600.0
_MIN_FETCH_BYTES_PER_SECOND = 1 << 20


# -- programs --------------------------------------------------------------------------------


class Source(msgspec.Struct, frozen=True, kw_only=True):
    """A program's source: files by relative path, a zip archive, or both."""

    files: Annotated[Mapping[str, Content], constraint(maxProperties=256)] = {}
    """File contents by relative path."""
    zip: Content | None = None
    """A zip archive, extracted before the files are written."""


class Secret(msgspec.Struct, frozen=True, kw_only=True):
    """An environment variable value that only the program sees. It is displayed as ``***``."""

    secret: str
    """The secret value."""


class Step(msgspec.Struct, frozen=True, kw_only=True):
    """One command of a task, which compiles or executes the program."""

    command: str | tuple[str, ...]
    """A string is a bash script. A list is a program and its arguments, run without a shell."""
    args: tuple[str, ...] = ()
    """Arguments that follow the command. A script other than a single simple command must use them, as
    in ``./main "$@" | sort``.
    """
    env: Mapping[str, str | Secret] = {}
    """Environment variables."""
    stdin: Content | None = None
    """Standard input."""
    limits: Limits
    """Resource limits. Omitted limits have their default values."""
    umask: Annotated[
        str | int | None, constraint(pattern="^[0-7]{1,4}$", minimum=0, maximum=0o777)
    ] = None
    """The umask for new files: an octal string such as 027, or an integer. Defaults to 022."""
    live: bool = False
    """Flush output after each line. Otherwise most languages buffer it, which is faster."""


class Runnable(msgspec.Struct, frozen=True, kw_only=True):
    """A program and how it is run."""

    language: str | None = None
    """The language preset. It supplies default commands, and the file name of a single-string source."""
    source: Source | None = None
    """A string, files by path, or a zip archive."""
    compile: Step | None = None
    """An optional step that runs first."""
    execute: Step
    """The step that runs the program."""


# -- comparators: when two replicas' results agree -------------------------------------------


class DefaultComparator(msgspec.Struct, frozen=True, kw_only=True, tag_field="type", tag="default"):
    """The verdict, exit status, standard output and all output files are equal, byte for byte."""


class ExactComparator(msgspec.Struct, frozen=True, kw_only=True, tag_field="type", tag="exact"):
    """Standard output is equal, byte for byte. Output files are ignored."""


class LinesComparator(msgspec.Struct, frozen=True, kw_only=True, tag_field="type", tag="lines"):
    """The lines of standard output are equal, ignoring trailing whitespace and trailing empty lines."""


class TokensComparator(msgspec.Struct, frozen=True, kw_only=True, tag_field="type", tag="tokens"):
    """The whitespace-separated tokens of standard output are equal."""


class NumbersComparator(msgspec.Struct, frozen=True, kw_only=True, tag_field="type", tag="numbers"):
    """The tokens of standard output are equal, but numbers may differ within a tolerance."""

    abs: Annotated[float, constraint(minimum=0, maximum=1e17)] = 0.0
    """The absolute tolerance."""
    rel: Annotated[float, constraint(minimum=0, maximum=1e17)] = 0.0
    """The tolerance relative to the larger number. Meeting either tolerance is enough."""


class JsonComparator(msgspec.Struct, frozen=True, kw_only=True, tag_field="type", tag="json"):
    """Standard output is the same JSON value, ignoring key order and formatting."""


class FilesComparator(msgspec.Struct, frozen=True, kw_only=True, tag_field="type", tag="files"):
    """The listed output files are equal, byte for byte. Standard output is ignored."""

    paths: Annotated[tuple[str, ...], constraint(minItems=1, maxItems=100)]
    """The paths of the output files to compare."""


class ProgramComparator(Runnable, frozen=True, kw_only=True, tag_field="type", tag="program"):
    """A program from the submitter compares the results, in a separate sandbox."""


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


# -- output checks ---------------------------------------------------------------------------


class _OutputCheck(msgspec.Struct, frozen=True, kw_only=True, tag_field="type"):
    file: str = ""
    """The output file to check. If empty, standard output is checked."""


class JsonFormat(_OutputCheck, frozen=True, kw_only=True, tag="json"):
    """The output is one JSON value that conforms to the schema, if one is given."""

    schema: dict[str, Any] | bool | None = None
    """A JSON Schema of draft 2020-12, or of the draft that it names."""


class RegexFormat(_OutputCheck, frozen=True, kw_only=True, tag="regex"):
    """The output fully matches a Python regular expression."""

    pattern: Annotated[str, constraint(minLength=1)]
    """The regular expression."""
    per: Annotated[str, constraint(enum=("line", "whole"))] = "line"
    """Whether the pattern must match each line or the whole output."""


class CsvFormat(_OutputCheck, frozen=True, kw_only=True, tag="csv"):
    """The output is CSV with a header row, and every row has the same number of fields."""

    columns: Annotated[tuple[str, ...], constraint(minItems=1, maxItems=1000)]
    """The names of the columns."""
    separator: Annotated[str, constraint(pattern=r'^[^\r\n"]$')] = ","
    """The character that separates the fields."""


class SequenceFormat(_OutputCheck, frozen=True, kw_only=True, tag="sequence"):
    """The output contains consecutive numbers, in order and without gaps."""

    pattern: Annotated[str, constraint(minLength=1)]
    """A regular expression whose first group is the number, such as ``page(\\\\d+)``."""
    start: Annotated[int, constraint(minimum=0, maximum=1 << 53)] = 1
    """The first number."""
    end: Annotated[int | None, constraint(minimum=0, maximum=1 << 53)] = None
    """The last number. By default it is not checked."""


class UrlFormat(_OutputCheck, frozen=True, kw_only=True, tag="url"):
    """Each line is an HTTP or HTTPS URL."""

    pattern: str | None = None
    """A regular expression that each URL must fully match."""


class SizeFormat(_OutputCheck, frozen=True, kw_only=True, tag="size"):
    """The size of the output is within a range."""

    min: Annotated[int, constraint(minimum=0, maximum=1 << 53)] = 0
    """The minimum size in bytes."""
    max: Annotated[int | None, constraint(minimum=0, maximum=1 << 53)] = None
    """The maximum size in bytes."""


class EncodingFormat(_OutputCheck, frozen=True, kw_only=True, tag="encoding"):
    """The output is valid text in the given encoding."""

    name: Annotated[str, constraint(maxLength=200)] = "utf-8"
    """The encoding, as Python names it."""


PassCount = Annotated[int, constraint(minimum=1, maximum=100)]


class CheckerProgram(Runnable, frozen=True, kw_only=True, tag_field="type", tag="program"):
    """A checker from the submitter validates the output, in a separate sandbox."""

    file: str = ""
    """The output file to check. If empty, standard output is checked."""
    protocol: Annotated[str, constraint(enum=("accord", "testlib", "kattis"))] = "accord"
    """The checker's calling convention: Accord's own, testlib's, or that of Kattis/ICPC output validators."""
    passes: PassCount = 1
    """For kattis: the maximum number of runs per test case. The checker writes the next run's input."""


FormatCheck = (
    JsonFormat
    | RegexFormat
    | CsvFormat
    | SequenceFormat
    | UrlFormat
    | SizeFormat
    | EncodingFormat
    | CheckerProgram
)
"""A check of an output's format."""


class _ExpectedOutput(_OutputCheck, frozen=True, kw_only=True):
    text: Content | None = None
    """The expected output. A test case may override it."""


class _ExpectedText(_ExpectedOutput, frozen=True, kw_only=True):
    ignore_case: bool = False
    """Ignore the case of ASCII letters."""


class ExpectedBytes(_ExpectedText, frozen=True, kw_only=True, tag="exact"):
    """The output equals the expected output, byte for byte."""


class ExpectedLines(_ExpectedText, frozen=True, kw_only=True, tag="lines"):
    """The output has the expected lines, ignoring trailing whitespace and trailing empty lines."""


class ExpectedTokens(_ExpectedText, frozen=True, kw_only=True, tag="tokens"):
    """The output has the expected whitespace-separated tokens."""


class ExpectedNumbers(_ExpectedText, frozen=True, kw_only=True, tag="numbers"):
    """The output has the expected tokens, but numbers may differ within a tolerance."""

    abs: Annotated[float, constraint(minimum=0, maximum=1e17)] = 0.0
    """The absolute tolerance."""
    rel: Annotated[float, constraint(minimum=0, maximum=1e17)] = 0.0
    """The tolerance relative to the larger number. Meeting either tolerance is enough."""


class ExpectedLenient(_ExpectedOutput, frozen=True, kw_only=True, tag="lenient"):
    """The output has the expected lines, ignoring case and the whitespace around each line and around the
    whole. A line that is a decimal number may differ by 0.001% of the expected one.
    """

    case_sensitive: bool = False
    """Do not ignore case."""


class ExpectedKattis(_ExpectedOutput, frozen=True, kw_only=True, tag="kattis"):
    """The default output validator of Kattis and ICPC problem packages accepts the output."""

    args: Annotated[tuple[str, ...], constraint(maxItems=100)] = ()
    """The validator's arguments, such as case_sensitive, space_change_sensitive or float_tolerance 1e-6."""


class ExpectedJson(_ExpectedOutput, frozen=True, kw_only=True, tag="json"):
    """The output is the expected JSON value."""


class CustomChecker(CheckerProgram, frozen=True, kw_only=True, tag="program"):
    """A checker from the submitter decides whether the output is correct, in a separate sandbox."""

    text: Content | None = None
    """The expected output. A test case may override it."""


ExpectedOutput = (
    ExpectedBytes
    | ExpectedLines
    | ExpectedTokens
    | ExpectedNumbers
    | ExpectedLenient
    | ExpectedKattis
    | ExpectedJson
    | CustomChecker
)
"""The expected output, and how it is compared."""


class Interactor(Runnable, frozen=True, kw_only=True):
    """A program that interacts with the task's program and decides the verdict, in a separate sandbox.

    The standard output of each is the standard input of the other.
    """

    protocol: Annotated[str, constraint(enum=("kattis", "testlib", "python"))] = "kattis"
    """The calling convention: that of Kattis/ICPC interactive output validators, that of testlib
    interactors, or python for tests that call the functions of a Python program.
    """
    modules: Annotated[tuple[str, ...], constraint(maxItems=100)] = ()
    """For python: the program's modules that the tests may import. Defaults to main."""
    entry_points: Annotated[tuple[str, ...], constraint(maxItems=MAX_TEST_NAMES)] = ()
    """For python: the only names of the program that an isolated test can access. The default is
    the names that the test imports from the program, or uses without defining them.
    """
    isolated: bool | None = None
    """For python: whether the tests run in another sandbox than the program. In a task, the default is
    true. In a problem, a test case is by default isolated if it sets interface.
    """
    require_isolation: bool = False
    """For python: isolate the tests, and reject a test case that is marked unisolated."""
    reference: bool = False
    """For python: treat the program as a trusted, correct solution. In the result, each test case's
    test_isolation then says whether the test can be isolated, and which values of interface,
    write_back and entry_points it needs.
    """
    watchdog: Annotated[float | None, constraint(exclusiveMinimum=0, maximum=YEAR_SECONDS)] = None
    """For python: the program hits its wall limit if this many seconds pass without it resetting a timer.
    The grader limits each call of a function in this way.
    """
    passes: PassCount = 1
    """For kattis: the maximum number of runs per test case. The interactor writes the next run's input."""


class Case(msgspec.Struct, frozen=True, kw_only=True):
    """The input, expected output and limits of a test case."""

    name: Annotated[str, constraint(maxLength=128)] = ""
    """The test case's name in the result."""
    stdin: Content | None = None
    """Standard input. Defaults to that of the execute step."""
    expected: Content | None = None
    """The expected output. It is compared as the task's ``expected`` specifies, by default line by line."""
    test: Content | None = None
    """Instead of stdin and expected: Python code that calls the program's functions,
    such as ``assert triple(2) == 6``. The test case passes if it raises nothing.
    """
    points: Annotated[float, constraint(minimum=0, maximum=1_000_000)] = 1.0
    """The points for a correct output."""
    limits: Limits | None = None
    """Limits for this test case. Omitted limits are those of the execute step."""
    checker_args: Annotated[tuple[str, ...], constraint(maxItems=100)] = ()
    """Extra arguments for this test case, appended to those of the checker, the interactor or the
    kattis comparison.
    """
    args: Annotated[tuple[str, ...], constraint(maxItems=100)] = ()
    """Extra arguments for the program, appended to its own."""
    files: Annotated[Mapping[str, Content], constraint(maxProperties=256)] = {}
    """Files placed in the working directory for this test case, by relative path."""
    exit_code: Annotated[int, constraint(minimum=0, maximum=255)] = 0
    """The exit code with which the program must end. Its output is checked as usual."""
    unisolated: Annotated[str, constraint(maxLength=MAX_REASON_CHARS)] = ""
    """If set, the test code runs in the program's process, where the program can tamper with it.
    The value is the reason.
    """
    interface: Annotated[tuple[str, ...], constraint(maxItems=MAX_TEST_NAMES)] | None = None
    """The attributes and operators that the isolated test code may use on the program's objects,
    such as push and __add__. * allows all.
    """
    write_back: bool | None = None
    """Whether the isolated test code and the program see each other's later changes to arguments
    and return values.
    """


class CasePackRef(msgspec.Struct, frozen=True, kw_only=True):
    """A case pack (``core.grading.case_pack``), and what scheduling must know about it."""

    content: Content
    """The pack. It is inline for a few small test cases, otherwise a blob."""
    case_count: int
    """The number of test cases."""
    points: float
    """The full score."""
    score_limit: float | None = None
    """The highest possible score, if that is above the full score."""
    limits: Limits | None = None
    """The field-wise maximum of the test cases' own limits."""
    check_seconds: float = 0.0
    """The maximum seconds that the pack's checks may take for one run."""
    interactor_memory: int = 0
    """The memory limit in bytes of the pack's interactor, which runs alongside the program."""
    checker_languages: tuple[str, ...] = ()
    """The languages of the pack's checkers, interactor and aggregator."""
    checker_selectors: Mapping[str, str] = {}
    """The versions of those languages, where they are not the default."""
    source_name: str = ""
    """The file name by which the pack's included code imports a program that is a single file."""


class CaseAccess(msgspec.Struct, frozen=True, kw_only=True):
    """Who may see what of a problem's test cases and their results."""

    owner: UserName
    """The problem's author, who may see everything."""
    reader: UserName = UserName("")
    """The submitter, if they may read the hidden test cases anyway."""
    samples: int = 0
    """The number of leading test cases that are public."""
    sample_points: tuple[tuple[str, float], ...] = ()
    """The names and points of the first samples. They are listed only if the score is a sum that
    includes their points.
    """
    show: str = "tests"
    """How much of a result submitters see: ``differences`` from the expected output, the verdicts
    of the ``tests``, or only the ``score``.
    """
    exam: bool = False
    """True if the hidden test cases must be kept from the runs of other users too."""


class ProblemRef(msgspec.Struct, frozen=True, kw_only=True):
    """The problem whose test cases a task runs. Stores index the task's score by the first four fields."""

    name: str
    version: int = 0
    assignment: str = ""
    """The assignment's key, ``COURSE/NAME/ID``. Empty for a submission directly to the problem."""
    is_test_run: bool = False
    access: CaseAccess
    autograder_metadata: Content | None = None
    """The ``submission_metadata.json`` for an autograder. If it is set, the autograder in the task's
    image decides the score, and the case pack is not read.
    """
    record: Mapping[str, str] = {}
    """What the app that made the task needs to remember. The kernel stores it without reading it."""

    @property
    def course(self) -> str:
        """The name of the assignment's course, or empty if there is no assignment."""
        return self.assignment.partition("/")[0]

    @property
    def submitted_to(self) -> str:
        """The assignment, or the problem if there is no assignment."""
        return self.assignment or self.name


# -- scheduling ------------------------------------------------------------------------------


class Requirements(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The requirements that an executor must meet to run the task."""

    tags: Annotated[tuple[str, ...], constraint(maxItems=32)] = ()
    """Tags that the executor must have."""
    cpus: Annotated[int, constraint(minimum=1, maximum=1024)] = 1
    """The minimum number of CPUs of the machine."""
    memory: Annotated[int, constraint(minimum=0, maximum=1 << 50, is_size=True)] = 0
    """The memory that the executor must offer, in bytes. The steps' memory limits always apply as well."""
    isolation: Annotated[str, constraint(enum=("", *ISOLATION_LEVELS))] = ""
    """The minimum isolation level. The cluster's own minimum applies too."""
    language_version: Annotated[str, constraint(maxLength=100)] = ""
    """The version of the language: a prefix (3.11 matches 3.11.2), or a toolchain's name (pypy) or
    digest. With host, the executor's own compiler is used. With any, its version may also differ
    between the tasks of a problem or batch.
    """
    allow_single_user: bool = False
    """Let an autograder run on an executor without a range of uids. It then cannot keep a submission from
    its files by running that as another user. Other tasks always have a single user.
    """


class ImageCommand(msgspec.Struct, frozen=True, kw_only=True):
    """An image's ``ENTRYPOINT``, ``CMD`` and ``STOPSIGNAL``. Only clients act on them."""

    entrypoint: tuple[str, ...] = ()
    cmd: tuple[str, ...] = ()
    stop_signal: str = ""


class Image(msgspec.Struct, frozen=True, kw_only=True):
    """An OCI image; see ``images.parse_image``."""

    reference: str = ""
    """The registry reference from which the image was pulled. It is only displayed."""
    manifest: Content
    architecture: str
    """The image's CPU architecture as OCI names it, such as amd64."""
    layers: tuple[Content, ...]
    """The image's layers as tar archives, optionally gzip-compressed. The lowest layer comes first."""
    env: Mapping[str, str] = {}
    """The image's environment variables, which always include PATH."""
    commands: tuple[str, ...] = ()
    """The programs on the image's PATH that language presets use."""
    user: str = ""
    """The image's ``USER``, or empty if it has none. Tasks do not use it."""
    working_dir: str = ""
    """The image's ``WORKDIR``, or empty if it has none. Tasks do not use it."""
    command: ImageCommand | None = None
    """None if the image was stored before version 0.6, or its command is too long to store."""
    repository: str = ""
    """REGISTRY/PATH, if the manifest and the first ``pulled_count`` layers are there and not in the store.
    Only workspaces have such images.
    """
    pulled_count: int = 0

    @property
    def pinned_reference(self) -> str:
        """The reference by digest of an image with a ``repository``."""
        return f"{self.repository}@sha256:{self.manifest.digest}"


class Environment(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Files that a user has prepared for tasks: either Python packages or an image."""

    name: str
    archive: Content | None = None
    """The packages, as a gzip-compressed tar archive."""
    image: Image | None = None
    python: str = ""
    """The Python version that the packages are built for, or that the image has, such as 3.11."""
    interpreter: bool = False
    """True if the archive includes a Python interpreter, as ``.python/bin/python3``."""

    @property
    def layers(self) -> tuple[Content, ...]:
        """The archives that an executor unpacks."""
        return self.image.layers if self.image else tuple(filter(None, [self.archive]))

    @property
    def contents(self) -> tuple[Content, ...]:
        """The environment's blobs in the store. The digest of the first identifies a task's environment."""
        if self.image and self.image.repository:
            return self.layers[self.image.pulled_count :]
        return (self.image.manifest, *self.layers) if self.image else self.layers

    @property
    def host_python(self) -> str:
        """The version of Python that an executor must have for the environment; empty if the
        environment includes Python.
        """
        return "" if self.image or self.interpreter else self.python

    def decides_toolchain(self, language: str) -> bool:
        """Return whether this environment determines the language's toolchain: it is an image, or
        has packages for one Python version.
        """
        return self.image is not None or (language == "python" and bool(self.python))

    @property
    def max_fetch_seconds(self) -> float:
        """How long an executor may take to download and unpack the environment."""
        size = sum(layer.size for layer in self.layers)
        return _MIN_FETCH_SECONDS + size / _MIN_FETCH_BYTES_PER_SECOND


class Canary(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A program that is known to be correct. If it fails on an executor, the toolchain is broken there."""

    file: str
    source: str
    stdin: str = ""
    compile: tuple[str, ...] = ()
    run: tuple[str, ...]
    helper_file: str = ""
    """A file in ``sandbox/guest/language_support`` that the compile command needs."""


class Toolchain(ToolchainInfo, frozen=True, kw_only=True, omit_defaults=True):
    """The toolchain that a task must use. A host toolchain has only a name and a version."""

    architecture: str = ""
    """The CPU architecture as OCI names it, such as amd64."""
    layers: tuple[Content, ...] = ()
    """The toolchain's files as tar archives, the lowest first. Only an image has several."""
    env: Mapping[str, str] = {}
    """The toolchain's environment variables, always with PATH."""
    provided_by: str = ""
    """The language that was installed, if this toolchain came with another one. For example, it is
    cpp for the C compiler of a C++ toolchain.
    """
    image_shell: str = ""
    """If the toolchain is a container image, its shell: bash or sh. Otherwise empty, and the
    sandbox sees the toolchain's files in addition to the host's.
    """
    canary: Canary | None = None
    """The sample program of a language that is not built in, because executors lack its definition."""

    @property
    def is_installed(self) -> bool:
        return bool(self.layers)

    @property
    def is_named_variant(self) -> bool:
        """True if the part after the @ is a name instead of a version, as in python@pypy. A task
        gets such a toolchain only if it asks for it.
        """
        return self.variant[:1].isalpha()

    @property
    def info(self) -> ToolchainInfo:
        return ToolchainInfo(name=self.name, version=self.version, digest=self.digest)

    @property
    def environment(self) -> Environment:
        """An installed toolchain's files as an environment, so that executors can fetch, unpack and
        cache them like an image.
        """
        image = Image(
            manifest=self.layers[-1],
            architecture=self.architecture,
            layers=self.layers,
            env=self.env,
            commands=(self.image_shell,),
        )
        return Environment(name=self.name, image=image)


class Environments(msgspec.Struct, frozen=True, kw_only=True):
    """A page of a user's environments, by name."""

    all: tuple[Environment, ...] = ()
    next: str | None = None
    """The cursor of the next page, or None on the last page."""


ReplicaCount = Annotated[int, constraint(minimum=1, maximum=100)]
"""A number of replicas. It is limited because all replicas are stored in the task's document."""


class Redundancy(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """How many replicas run, and how their results are validated. Modeled on BOINC's workunit fields."""

    min_quorum: ReplicaCount = 1
    """The number of results that are compared. More than half must agree."""
    target_replicas: ReplicaCount = 1
    """The number of replicas that start at once. Defaults to the size of the quorum."""
    max_error_replicas: ReplicaCount = 3
    """The task fails once more than this many replicas have failed."""
    max_total_replicas: ReplicaCount = 10
    """The maximum number of replicas. By default it is large enough for the task's other settings."""
    max_success_replicas: ReplicaCount = 6
    """The task fails once it has more than this many results without agreement. Defaults to 6, or to twice
    target_replicas if that is more.
    """
    max_lost_replicas: ReplicaCount = 3
    """The task fails once more than this many replicas have been lost with their executors."""
    delay_bound: Annotated[float | None, constraint(exclusiveMinimum=0, maximum=30 * 86400)] = None
    """Seconds from sending a replica until its result is due. Defaults to the time limits plus a grace
    period, and the time to transfer files.
    """
    distinct: Annotated[str, constraint(enum=("executor", "owner", "none"))] = "executor"
    """Run on different executors, on executors of different owners, or anywhere (none)."""
    comparator: Comparator = DefaultComparator()
    """The rule by which two results agree."""
    homogeneous: Annotated[str, constraint(enum=("none", "os", "os+cpu"))] = "none"
    """What the machines of all replicas must share: the operating system (os), also the CPU type (os+cpu),
    or nothing (none).
    """
    adaptive: bool = False
    """Accept a single result, without a quorum, if its executor has a long record of correct results."""


class Assimilation(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The handler that is notified when the task is done."""

    handler: Annotated[str, constraint(maxLength=200)] = "none"
    """A registered handler."""
    options: Annotated[Mapping[str, str], constraint(maxProperties=32)] = {}
    """Options for the handler."""


class Dependency(msgspec.Struct, frozen=True, kw_only=True):
    """A task or batch that must end before this task begins."""

    id: Annotated[str, constraint(pattern="^[0-9A-HJKMNP-TV-Z]{26}$")]
    """The id of the task or batch."""
    on: Annotated[str, constraint(enum=("success", "end"))] = "success"
    """With success, this task fails unless the dependency succeeds. With end, any outcome will do."""
    directory: Annotated[str, constraint(maxLength=200)] = ""
    """The directory that receives the dependency's output files. Defaults to the working directory."""


class RetryRule(msgspec.Struct, frozen=True, kw_only=True):
    """How one kind of failure is retried."""

    attempts: Annotated[int, constraint(minimum=0, maximum=50)]
    """The maximum number of retries, counted over the whole task."""
    delay: Annotated[float | None, constraint(minimum=0, maximum=86400)] = None
    """Seconds before the first retry, doubled for each further one. Defaults to the cluster's setting."""
    max_delay: Annotated[float | None, constraint(minimum=0, maximum=7 * 86400)] = None
    """The maximum delay in seconds. Defaults to the cluster's setting."""
    executor: Annotated[str, constraint(enum=("other", "same", "any"))] = "other"
    """The preferred executor for a retry. The preference is dropped if that executor is gone or stays
    busy.
    """
    memory_factor: Annotated[float, constraint(minimum=1, maximum=16)] = 1.0
    """The factor by which the memory limit grows with each retry."""
    max_memory: Annotated[int, constraint(minimum=0)] = 0
    """The most bytes that the memory limit may grow to. Defaults to the maximum for a task."""


class Spec(Runnable, frozen=True, kw_only=True, omit_defaults=True, dict=True):
    """The immutable description of a task."""

    data: Content | None = None
    """A zip archive, extracted to data/ before the execute step."""
    read_only_files: Annotated[Mapping[str, Content], constraint(maxProperties=256)] = {}
    """Large inputs of the execute step, by relative path. Each is a link to the executor's cached copy, so
    it takes no time to copy, and does not count against the disk limit.
    """
    checker_files: Annotated[Mapping[str, Content], constraint(maxProperties=256)] = {}
    """The same for the checkers and the interactor. The program gets them only with a function test that is
    not isolated.
    """
    outputs: Annotated[tuple[str, ...], constraint(maxItems=100)] = ()
    """The output files to collect, as globs relative to the working directory."""
    environment: Environment | None = None
    """The name of an environment: an image to run in, or Python packages in /env. Changes to it
    after the submission do not affect the task.
    """
    live_input: bool = False
    """Accept input while the program runs, from the task's page or through the API."""
    warm_worker: Annotated[str, constraint(maxLength=100)] = ""
    """Makes the program a warm worker with this name: it may stay alive to serve your next task that
    differs only in its source files.
    """
    network: bool = False
    """Let the programs use the network. The administrator must allow it."""
    public: bool = False
    """Allow volunteers' machines to run the task. Volunteers can read the whole task. A result is
    accepted once the machines of two owners agree.
    """
    requires: Requirements = Requirements()
    """The requirements that an executor must meet."""
    redundancy: Redundancy = Redundancy()
    """How many replicas run, and how their results are compared."""
    after: Annotated[tuple[Dependency, ...], constraint(maxItems=100)] = ()
    """Tasks and batches that must be done first. The program receives their output files."""
    deadline: Annotated[float | None, constraint(exclusiveMinimum=0, maximum=YEAR_SECONDS)] = None
    """The task fails unless it is done within this many seconds of submission."""
    retry: Annotated[Mapping[str, RetryRule], constraint(maxProperties=32)] = {}
    """Retry rules, keyed by failure class, failure code or exit:N."""
    assimilate: Assimilation = Assimilation()
    """A registered handler that is notified when the task is done."""
    ttl: Ttl = None
    """The task is deleted this many seconds after it is done. By default it stays, unless the server sets
    ``policy.purge_after``. Tasks in a batch are deleted with the batch.
    """
    check: Annotated[tuple[FormatCheck, ...], constraint(maxItems=10)] = ()
    """One or more checks of the output's format."""
    expected: ExpectedOutput | None = None
    """The expected output."""
    interactor: Interactor | None = None
    """A program that interacts with this one and decides the verdict. It gets the input and the expected
    output.
    """
    cases: Annotated[tuple[Case, ...], constraint(maxItems=MAX_CASES)] = ()
    """Test cases. The program is compiled once and run for each. A request may instead give the
    ``sha256`` of a blob that holds this list as JSON.
    """
    case_pack: CasePackRef | None = None
    """Test cases that are stored in a blob. Set by Accord."""
    problem: ProblemRef | None = None
    """The problem that ``case_pack`` belongs to, which makes its test cases hidden. Set by Accord."""
    stop_at_failure: bool = False
    """Skip the remaining test cases after the first failure."""
    total_timeout: Annotated[float | None, constraint(exclusiveMinimum=0, maximum=YEAR_SECONDS)] = (
        None
    )
    """Once the wall times of the test cases add up to more than this many seconds, the next one gets the
    verdict time_limit and the rest are skipped.
    """
    max_timeouts: Annotated[int | None, constraint(minimum=1, maximum=MAX_CASES)] = None
    """Skip the remaining test cases once this many have the verdict time_limit."""
    max_initial_timeouts: Annotated[int | None, constraint(minimum=1, maximum=MAX_CASES)] = None
    """The same, but only as long as no test case has passed."""
    toolchain: Toolchain | None = None
    """The program's toolchain. Set by Accord. If it is None, the executor chooses among its host
    toolchains.
    """
    checker_toolchains: Mapping[str, Toolchain] = {}
    """The installed toolchains of the task's checkers, interactor and comparator, by language. Set
    by Accord.
    """

    @property
    def has_own_toolchain(self) -> bool:
        """True if the task's environment brings the compiler or the interpreter."""
        if self.environment is None:
            return False
        has_python = self.environment.interpreter and self.language == "python"
        return has_python or self.environment.image is not None

    @property
    def installed_toolchains(self) -> list[Toolchain]:
        """The toolchains that an executor must fetch for the task."""
        toolchains = (self.toolchain, *self.checker_toolchains.values())
        return [toolchain for toolchain in toolchains if toolchain and toolchain.is_installed]

    @property
    def image(self) -> Image | None:
        """The image that the program runs in: that of its toolchain, or else that of its
        environment. None if neither is an image.
        """
        if self.toolchain and self.toolchain.image_shell:
            return self.toolchain.environment.image
        return self.environment.image if self.environment else None

    @functools.cached_property
    def contents(self) -> tuple[Content, ...]:
        """Every ``Content`` in the spec."""
        return tuple(self.contents_by_path.values())

    @functools.cached_property
    def contents_by_path(self) -> Mapping[str, Content]:
        """Every ``Content`` in the spec, with its field path, such as ``execute.stdin``."""
        return dict(_walk_contents(self, ""))


Name = Annotated[str, constraint(maxLength=200)]
Ttl = Annotated[float | None, constraint(minimum=0, maximum=YEAR_SECONDS)]
Labels = Annotated[Mapping[str, str], constraint(maxProperties=32)]
Priority = Annotated[int, constraint(minimum=-100, maximum=100)]


class Submission(Spec, frozen=True, kw_only=True):
    """A task as it is submitted."""

    name: Name = ""
    """A human-readable name."""
    labels: Labels = {}
    """Key-value pairs to search by."""
    priority: Priority = 0
    """Tasks of a higher priority go first. Only administrators can ask for more than 0."""


def languages_of(*checks: object) -> tuple[str, ...]:
    """Return the sorted languages of those checks that are programs."""
    programs = [check for check in checks if isinstance(check, Runnable)]
    return tuple(sorted({program.language for program in programs if program.language}))


def env_of(step: Step) -> dict[str, str]:
    """Return the step's environment variables, with secrets in plain text."""
    return {
        name: value.secret if isinstance(value, Secret) else value
        for name, value in step.env.items()
    }


def secrets_of(*steps: Step | None) -> tuple[str, ...]:
    """Return the secret values in these steps' environment variables."""
    return tuple(
        value.secret
        for step in steps
        if step
        for value in step.env.values()
        if isinstance(value, Secret)
    )


def type_tag(check: Comparator | FormatCheck | ExpectedOutput) -> str:
    """Return the ``type`` tag of a comparator or check."""
    return str(check.__struct_config__.tag)


def shorthand_types(union: Any) -> tuple[str, ...]:
    """Return the tags of a union's members that have no required field, so that the tag alone is enough.

    >>> shorthand_types(Comparator)
    ('default', 'exact', 'lines', 'tokens', 'numbers', 'json')
    """
    members = typing.get_args(union)
    return tuple(
        type_tag(member)
        for member in members
        if not any(field.required for field in msgspec.structs.fields(member))
    )


def contents_in(value: Any) -> Iterator[tuple[str, Content]]:
    """Yield (path, content) for every ``Content`` in a spec or part of one. A path looks like
    ``execute.stdin``.
    """
    if isinstance(value, Spec):
        return iter(value.contents_by_path.items())
    return _walk_contents(value, "")


def _walk_contents(value: Any, path: str) -> Iterator[tuple[str, Content]]:
    if isinstance(value, Content):
        yield path, value
    elif isinstance(value, msgspec.Struct):
        for name, default in content_fields(type(value)):
            if (child := getattr(value, name)) and child is not default:
                yield from _walk_contents(child, f"{path}.{name}" if path else name)
    elif isinstance(value, tuple):
        for index, child in enumerate(value):
            yield from _walk_contents(child, f"{path}.{index}")
    elif isinstance(value, dict):
        for key, child in value.items():
            yield from _walk_contents(child, f"{path}.{key}")


@functools.cache
def content_fields(type_: type[msgspec.Struct]) -> tuple[tuple[str, object], ...]:
    """Return (name, default) for each field that can hold a ``Content``. The defaults hold none."""
    fields = msgspec.structs.fields(type_)
    return tuple((field.name, field.default) for field in fields if _can_hold_content(field.type))


def _can_hold_content(hint: Any) -> bool:
    if isinstance(hint, type) and issubclass(hint, msgspec.Struct):
        return hint is Content or bool(content_fields(hint))
    return any(_can_hold_content(part) for part in typing.get_args(hint))


def checks_of(spec: Spec) -> tuple[FormatCheck | ExpectedOutput, ...]:
    """Return all checks of the output: the format checks, then the expected output."""
    return (*spec.check, spec.expected) if spec.expected else spec.check


def auxiliary_programs(spec: Spec) -> dict[str, Runnable]:
    """Return the spec's comparator program, checkers and interactor, by field path."""
    by_field: dict[str, Any] = {"redundancy.comparator": spec.redundancy.comparator}
    for index, check in enumerate(spec.check):
        by_field[f"check.{index}"] = check
    by_field |= {"expected": spec.expected, "interactor": spec.interactor}
    return {field: program for field, program in by_field.items() if isinstance(program, Runnable)}


def find_disk_limit(spec: Spec) -> int:
    """Return the size of a task's working directory in bytes: the highest limit of any step or test case."""
    step_limits = [step.limits for step in (spec.compile, spec.execute) if step]
    case_limits = [case.limits for case in spec.cases]
    pack_limits = spec.case_pack.limits if spec.case_pack else None
    return max(limits.disk for limits in (*step_limits, *case_limits, pack_limits) if limits)

"""Files for a teacher to download: scores as CSV, and submissions as a zip archive."""

from __future__ import annotations

import datetime
import re
import zipfile
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

import msgspec

from accord.apps.problems.model.contest import ContestBoard, ContestCell
from accord.apps.problems.model.deadlines import Adjustment, Adjustments
from accord.apps.problems.model.problem import restore_source_name
from accord.apps.problems.model.roster import Profile, Roster
from accord.apps.problems.model.scoreboard import Scoreboard, Verdicts
from accord.apps.problems.model.scores import Score
from accord.apps.problems.model.submissions import Submission, reveal_status
from accord.core.grading.cases import format_points
from accord.core.lifecycle.status import display_status_of, result_of
from accord.core.model.errors import Corrupt, NotFound
from accord.core.model.ids import TaskId, UserName
from accord.core.model.result import Content, Verdict
from accord.core.model.spec import Source
from accord.core.model.spreadsheets import format_csv
from accord.core.model.task import Task
from accord.system.zip_stream import WriteBuffer

_UNSAFE_NAME_PATTERN = re.compile(r"[\\:]|[. ](?=/|$)")
"""Matches the parts of a file name that are unsafe on Windows. Windows has more separators, and
drops dots and spaces from the end of a name: ".. " is the parent.
"""
_VERSION_COLUMNS = ("max points", "outdated submissions")
_DETAIL_COLUMNS = (
    "submitted",
    "days late",
    "manual points",
    "comment",
    "state",
    *_VERSION_COLUMNS,
    "void submissions",
)
_CONTEST_SUFFIXES = (
    "",
    *(f" {column}" for column in ("attempts", "submitted", *_VERSION_COLUMNS, "state")),
)
_PROFILE_COLUMNS = ("student name", "student section")
_SUBMISSION_COLUMNS = (
    "directory",
    "problem",
    "user",
    "submitted",
    "status",
    "points",
    "days late",
    "counts",
    "task",
    "note",
    "toolchain",
    "version",
    "max points",
    "outdated",
    "void",
)

Row = Sequence[object]

# -- scores ----------------------------------------------------------------------------------


def scores_csv(board: Scoreboard, roster: Roster, adjustments: Mapping[str, Adjustments]) -> str:
    """Return the scores, followed by the details of each problem. A cell is empty if there is no verdict."""
    names = [problem.name for problem in board.problems]
    details = [f"{name} {column}" for name in names for column in _DETAIL_COLUMNS]
    header = [*names, "total", *details, "max total"]
    rows = {
        row.user: [
            *(_format_number(score.score if score else None) for score in row.scores),
            format_points(row.total),
            *(
                cell
                for name, score in zip(names, row.scores, strict=True)
                for cell in _details(score, adjustments[name].items.get(row.user))
            ),
            format_points(row.max_total),
        ]
        for row in board.rows
    }
    return _with_roster(roster, header, rows)


def _details(score: Score | None, adjustment: Adjustment | None) -> Row:
    return (
        _format_time(score.submitted if score else None),
        score.days_late if score and score.task else "",
        _format_number(adjustment.points if adjustment else None),
        adjustment.comment if adjustment else "",
        score.state if score else "",
        *_format_version_columns(score),
        score.void_submissions if score else "",
    )


def _format_version_columns(score: Score | ContestCell | None) -> Row:
    return (format_points(score.max_score), score.outdated_submissions) if score else ("", "")


def verdicts_csv(board: Scoreboard, roster: Roster, verdicts: Verdicts) -> str:
    """Return one problem's per-case verdicts: 1 for a passed test case, otherwise 0."""
    # An outdated submission may have more test cases than the active version.
    case_count = max([board.problems[0].entry.case_count, *map(len, verdicts.items.values())])

    rows = {}
    for row in board.rows:
        (score,) = row.scores
        case_verdicts = verdicts.items.get(score.task, ()) if score and score.task else ()
        rows[row.user] = [
            *(int(verdict is Verdict.OK) for verdict in case_verdicts),
            *[""] * (case_count - len(case_verdicts)),
            _format_number(score.score if score else None),
            _format_time(score.submitted if score else None),
            score.state if score else "",
            *_format_version_columns(score),
            score.void_submissions if score else "",
        ]

    header = [
        *range(1, case_count + 1),
        "score",
        "submitted",
        "state",
        *_VERSION_COLUMNS,
        "void submissions",
    ]
    return _with_roster(roster, header, rows)


def contest_csv(board: ContestBoard, roster: Roster) -> str:
    """Return a contest's ranking."""
    is_icpc = board.contest.ranking == "icpc"
    header = [
        "rank",
        *(("solved", "penalty") if is_icpc else ("total",)),
        *(p.name + suffix for p in board.problems for suffix in _CONTEST_SUFFIXES),
    ]
    rows = {
        row.user: [
            row.rank,
            format_points(row.score),
            *([row.penalty] if is_icpc else []),
            *(value for cell in row.cells for value in _format_contest_cell(cell)),
        ]
        for row in board.rows
    }
    return _with_roster(roster, header, rows)


def _format_contest_cell(cell: ContestCell | None) -> Row:
    if cell is None:
        return [""] * len(_CONTEST_SUFFIXES)
    score = _format_number(cell.score)
    submitted = _format_time(cell.submitted)
    return (score, cell.attempts, submitted, *_format_version_columns(cell), cell.state)


def _with_roster(roster: Roster, header: Row, rows: Mapping[UserName, Row]) -> str:
    """Return CSV in which each row begins with the class list's columns and the user name."""
    kept = [index for index, column in enumerate(roster.columns) if column != "user"]
    blank = ("",) * len(roster.columns)
    has_profiles = any(profile != Profile() for profile in roster.profiles.values())
    lines = (
        (
            *(roster.rows.get(user, blank)[index] for index in kept),
            user,
            *row,
            *(msgspec.structs.astuple(roster.profile_of(user)) if has_profiles else ()),
        )
        for user, row in rows.items()
    )
    header = [*header, *(_PROFILE_COLUMNS if has_profiles else ())]
    return format_csv([(*(roster.columns[index] for index in kept), "user", *header), *lines])


def _format_number(number: float | None) -> str:
    return "" if number is None else format_points(number)


def _format_time(time: float | None) -> str:
    return "" if time is None else f"{_to_utc(time):%Y-%m-%dT%H:%M:%SZ}"


def _to_utc(time: float) -> datetime.datetime:
    return datetime.datetime.fromtimestamp(time, datetime.UTC)


# -- submissions -----------------------------------------------------------------------------


def zip_submissions(
    submissions: Iterable[tuple[str, Submission, bool]],
    get_task: Callable[[TaskId], Task],
    read: Callable[[Content], Iterator[bytes]],
) -> Iterator[bytes]:
    """Yield a zip archive with a directory ``PROBLEM/USER/NUMBER`` per submission, and ``submissions.csv``.

    Each submission comes with whether it counts. ``get_task`` and ``read`` may raise NotFound or Corrupt:
    the table then notes that. A student's own zip archive is included unopened.
    """
    pipe = WriteBuffer()
    numbers = dict[tuple[str, str], int]()
    table: list[Row] = [_SUBMISSION_COLUMNS]
    with zipfile.ZipFile(pipe, "w") as archive:
        for problem, submission, counts in submissions:
            judging = submission.judging
            task = judging.task
            user = submission.user
            submitted = submission.submitted
            number = numbers[problem, user] = numbers.get((problem, user), 0) + 1
            directory = f"{problem}/{user}/{number}"

            status = judging.status
            note = ""
            toolchain = ""
            try:
                stored = get_task(task)
                status = reveal_status(submission, stored).judging.status
                if judged := result_of(stored):
                    status = display_status_of(status, judged.verdict)
                    toolchain = str(judged.toolchain or "")

                for name, content in _source_files(restore_source_name(stored.spec)).items():
                    # Read the file before creating its zip entry, because a streamed entry cannot
                    # be taken back if the file is missing or damaged.
                    chunks = read(content)
                    if len(first := next(chunks, b"")) < content.size:
                        # Reading to the end verifies the digest. The empty chunks hand control
                        # back to the caller in the meantime.
                        for _ in read(content):
                            yield b""

                    entry = _make_entry(f"{directory}/{name}", submitted, content.size)
                    with archive.open(entry, "w") as target:
                        target.write(first)
                        for chunk in chunks:
                            target.write(chunk)
                            yield pipe.drain()
            except NotFound:
                note = "files were deleted"
            except Corrupt:
                note = "files are damaged on the server"

            result = (status, _format_number(judging.points), submission.days_late)
            table.append(
                (
                    directory,
                    problem,
                    user,
                    _format_time(submitted),
                    *result,
                    int(counts),
                    task,
                    note,
                    toolchain,
                    judging.version,
                    format_points(judging.max_points),
                    int(submission.is_outdated),
                    int(submission.is_void),
                )
            )
            yield pipe.drain()

        archive.writestr(_make_entry("submissions.csv", 0, 0), format_csv(table))
    yield pipe.drain()


def _source_files(source: Source | None) -> dict[str, Content]:
    """Return the files under names that stay in their directory when Windows unpacks them."""
    if source is None:
        return {}
    files = {_UNSAFE_NAME_PATTERN.sub("_", name): content for name, content in source.files.items()}
    name = "source.zip"
    while name in files:
        name = f"_{name}"
    return files | ({name: source.zip} if source.zip else {})


def _make_entry(name: str, time: float, size: int) -> zipfile.ZipInfo:
    earliest = (1980, 1, 1, 0, 0, 0)  # the earliest time that a zip file can hold
    entry = zipfile.ZipInfo(name, max(earliest, _to_utc(time).timetuple()[:6]))
    entry.compress_type = zipfile.ZIP_DEFLATED
    entry.external_attr = 0o644 << 16
    entry.file_size = size
    return entry

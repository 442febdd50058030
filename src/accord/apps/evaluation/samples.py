"""Reads the samples of ``accord eval``, and finds the problem of each."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec

from accord.apps.evaluation.spool import Spool
from accord.grader.errors import DataError, MissingField, locate_errors
from accord.grader.formats.documents import GENERATIONS_FIELD, ROWS_ROLE, read_documents
from accord.grader.formats.encodings import convert
from accord.grader.formats.fields import USUAL_NAMES, Document, FieldPaths, Row
from accord.grader.formats.interaction import TRANSCRIPTS_MESSAGE, has_interaction_format
from accord.grader.formats.layouts import MBPP_PREFIX
from accord.grader.formats.multipl_e import is_multipl_e
from accord.grader.formats.problems import read_id, read_problem
from accord.grader.options import ReadOptions
from accord.grader.replies.extraction import Code
from accord.grader.replies.messages import Reply, is_message
from accord.grader.replies.reasoning import (
    closes_unopened_reasoning,
    ends_in_reasoning,
    open_reasoning,
)
from accord.grader.tasks.contents import ContentStore
from accord.grader.tasks.kinds.multipl_e import LANGUAGE_BY_ALIAS
from accord.grader.tasks.problem import Problem

_WHOLE_PROGRAM_FIELDS = ("solution", "code_list", "output", GENERATIONS_FIELD)
"""In these fields, a sample for MultiPL-E includes its prompt."""
_EXTRACTED_CODE_FIELDS = ("solution", "code_list")
"""Bare code in these fields is no longer a model's whole reply."""
_VERDICT_FIELDS = ({"result", "passed"}, {"graded_list"})
"""The fields that an evaluation adds to a sample: Accord and human-eval, and LiveCodeBench."""


class Sample(msgspec.Struct, frozen=True, kw_only=True):
    """One reply of a model."""

    problem: Problem
    number: int
    """The sample's position among the samples of its problem, from 1."""
    language: str
    code: Code
    read_document: Callable[[], Mapping[str, Any]]
    """Returns the sample's record, which its line of the results file repeats."""


class _Record(msgspec.Struct, frozen=True, kw_only=True):
    """A sample whose problem has not been read yet."""

    place: str
    problem_id: str
    """Empty for a generation of bigcode-evaluation-harness, which starts with its problem's prompt."""
    language: str
    reply: Reply
    is_extracted: bool
    """True if a harness has already taken this code out of the model's reply."""
    prompts: tuple[object, ...]
    """Those of the record and of its problem, which may show that the reply starts in its reasoning."""
    is_whole: bool | None
    """For MultiPL-E, whether the reply includes the prompt, if the file says so."""
    read_document: Callable[[], Mapping[str, Any]]
    read_own_problem: Callable[[], tuple[object, object]] | None
    """Returns the prompt and the tests, if the sample is from one of MultiPL-E's files of completions."""


class SampleReader:
    """Reads the files of one evaluation, and uploads the tests to ``store``."""

    def __init__(self, store: ContentStore, paths: FieldPaths, options: ReadOptions) -> None:
        self._store = store
        self._paths = paths
        self._options = options
        self._spool = Spool()
        self._counts: Counter[str] = Counter()
        self.has_unopened_reasoning = False
        """True if a reply has seemed to start inside its reasoning, although nothing says so."""

    def read(self, problems: Path, samples: Path | None) -> tuple[list[Sample], list[str]]:
        """Return the samples in their file's order, and the names of the problems that have none.

        Raises DataError, which names the line, OSError, and the errors of ``store``.
        """
        if samples is None:
            found, unsampled = self._read_rows_with_replies(problems)
        else:
            found, unsampled = self._match(list(self._read_records(samples)), problems)
        if not found:
            raise DataError(f"{samples or problems}: it has no samples.")
        return found, unsampled

    def _read_sample_documents(self, path: Path) -> Iterator[tuple[str, Document]]:
        """Raise DataError for results in a directory, because they repeat the samples beside them."""
        is_directory = path.is_dir()
        for place, document in read_documents(path, self._paths.get(ROWS_ROLE)):
            if is_directory and any(fields <= document.keys() for fields in _VERDICT_FIELDS):
                raise DataError(
                    f"{place}: it is a result of an earlier evaluation, so its sample could count twice. "
                    f"Move the file out of {path}, or name one file instead of the directory."
                )
            yield place, document

    def _read_rows_with_replies(self, path: Path) -> tuple[list[Sample], list[str]]:
        samples = []
        problems: dict[str, Problem] = {}
        for place, document in self._read_sample_documents(path):
            with locate_errors(place):
                reply_name, value = Row(document, self._paths).find_reply(has_problem=True)
                row = Row(document, self._paths, reply_name)
                problem = self._read_problem(row)
                first = problems.setdefault(problem.name, problem)
                if first.tests_digest != problem.tests_digest:
                    message = f"An earlier row has the id {problem.name} too, but other tests."
                    raise row.explain_missing("id", message)
                for record in _split(document, place, problem.name, reply_name, value, self._spool):
                    record = msgspec.structs.replace(record, language=problem.language)
                    samples.append(self._build_sample(record, first))
        return samples, [name for name in problems if not self._counts[name]]

    def _read_records(self, path: Path) -> Iterator[_Record]:
        for place, document in _unpack_all_codes(self._read_sample_documents(path)):
            with locate_errors(place):
                row = Row(document, self._paths)
                problem_id = read_id(row, "sample_id")
                if not problem_id and document.keys() != {GENERATIONS_FIELD}:
                    raise row.explain_missing("sample_id", "It has no task_id to name its problem.")
                reply_name, value = row.find_reply(has_problem=False)
                yield from _split(document, place, problem_id, reply_name, value, self._spool)

    def _match(self, records: Sequence[_Record], path: Path) -> tuple[list[Sample], list[str]]:
        """Stream the problems, and read only those with samples."""
        index = _RecordIndex(records)
        samples: dict[int, Sample] = {}
        unsampled = []
        for position, (place, document) in enumerate(read_documents(path)):
            with locate_errors(place):
                row = Row(document, self._paths)
                problem_id = _identify_problem(row) or str(position)
                if not (numbers := index.find(problem_id, document)):
                    unsampled.append(problem_id)
                    continue
                if any(number in samples for number in numbers):
                    advice = ", or give each sample a language" if is_multipl_e(document) else ""
                    raise DataError(
                        f"An earlier line has the id {problem_id} too. Remove one{advice}."
                    )
                row = Row(document, self._paths)
                problem = self._read_problem(row, problem_id)

            for number in numbers:
                record = records[number]
                prompts = (*record.prompts, document.get("prompt"))
                record = msgspec.structs.replace(record, prompts=prompts)
                if not record.problem_id:
                    line = {"task_id": problem_id, **record.read_document()}
                    record = msgspec.structs.replace(record, read_document=self._spool.store(line))
                with locate_errors(record.place):
                    samples[number] = self._build_sample(record, problem)

        for number, record in enumerate(records):
            if number not in samples:
                raise DataError(f"{record.place}: {_explain_missing_problem(record)}")
        return [samples[number] for number in range(len(records))], unsampled

    def _read_problem(self, row: Row, default_id: str = "") -> Problem:
        problem = read_problem(row, self._store, self._options, default_id=default_id)
        # Other harnesses do run the problems that are only tagged as interactive.
        if problem.interaction and has_interaction_format(row):
            raise DataError(f"{problem.interaction} {TRANSCRIPTS_MESSAGE}")
        return problem

    def _build_sample(self, record: _Record, problem: Problem) -> Sample:
        tests = problem.tests
        language = tests.choose_language(
            self._options.language or record.language or problem.language
        )
        if record.read_own_problem:
            tests.check_copy(*record.read_own_problem())

        reply = record.reply
        tags = self._options.reasoning_tags
        is_opened = any(ends_in_reasoning(prompt, tags) for prompt in record.prompts)
        if not (self._options.starts_in_reasoning or is_opened):
            self.has_unopened_reasoning |= closes_unopened_reasoning(reply, tags)
        elif not record.is_extracted:
            reply = open_reasoning(reply)

        code = tests.extract_code(reply, language, tags, is_whole=record.is_whole)
        self._counts[problem.name] += 1
        return Sample(
            problem=problem,
            number=self._counts[problem.name],
            language=language,
            code=code,
            read_document=record.read_document,
        )


class _RecordIndex:
    """Finds the samples of a problem."""

    def __init__(self, records: Sequence[_Record]) -> None:
        self._records = records
        self._by_id = defaultdict(list)
        self._unnamed_by_place = defaultdict(list)
        for number, record in enumerate(records):
            if record.problem_id:
                self._by_id[record.problem_id.removeprefix(MBPP_PREFIX)].append(number)
            else:
                self._unnamed_by_place[record.place].append(number)

    def find(self, problem_id: str, document: Document) -> list[int]:
        """Return the positions of the records that belong to a problem."""
        numbers = list(self._by_id.get(problem_id.removeprefix(MBPP_PREFIX), ()))
        # Copies of a data set differ in their order, so a list's position does not identify its problem.
        if isinstance(prompt := document.get("prompt"), str) and prompt.strip():
            for unnamed in self._unnamed_by_place.values():
                if str(self._records[unnamed[0]].reply).startswith(prompt.strip()):
                    numbers += unnamed
        if is_multipl_e(document):  # each language has a problem of this name
            language = str(document.get("language"))
            return [number for number in numbers if _may_be_in(self._records[number], language)]
        return numbers


def _unpack_all_codes(documents: Iterator[tuple[str, Document]]) -> Iterator[tuple[str, Document]]:
    """Yield a record for each key of the all_codes.json of APPS, and any other record unchanged."""
    for place, document in documents:
        if not (document and all(map(str.isdecimal, document))):
            yield place, document
            continue
        for key, value in document.items():
            programs = [value] if isinstance(value, str) else value
            yield f"{place}, key {key}", {"problem_id": int(key), "output": programs}


def _split(
    document: Document, place: str, problem_id: str, reply_name: str, value: Any, spool: Spool
) -> Iterator[_Record]:
    """Yield the one or more samples in a record, whose field ``reply_name`` has ``value``."""
    is_whole = True if reply_name in _WHOLE_PROGRAM_FIELDS else None
    if not is_whole and "stop_tokens" in document:
        is_whole = False

    names = (*Row(document, {}).list_names("id")[:1], "language")
    shared = {name: document[name] for name in names if name in document}
    if problem_id and shared.keys() <= {"language"}:
        shared["task_id"] = problem_id

    read_own_problem = None
    if "tests" in document:
        read_own_problem = spool.store((document.get("prompt"), document["tests"]))

    is_empty_chat = value == [] and reply_name not in (*_WHOLE_PROGRAM_FIELDS, "completions")
    for reply in [value] if is_empty_chat else _list_replies(value):
        line = {**shared, "solution" if is_whole else "completion": reply}
        yield _Record(
            place=place,
            problem_id=problem_id,
            language=convert(document.get("language") or "", str, "language"),
            reply=reply,
            is_extracted=reply_name in _EXTRACTED_CODE_FIELDS and "```" not in str(reply),
            prompts=(document.get("prompt"),),
            is_whole=is_whole,
            read_document=spool.store(document if reply is value else line),
            read_own_problem=read_own_problem,
        )


def _list_replies(value: Any) -> Iterator[Reply]:
    """Yield the replies in nested lists. A list of chat messages is one reply."""
    if isinstance(value, list) and not any(map(is_message, value)):
        for item in value:
            yield from _list_replies(item or "")
    else:
        yield value


def _identify_problem(row: Row) -> str:
    """Return a problem's id, which may be beside its tests. Raises MissingField."""
    try:
        row.find_tests()
    except MissingField as error:
        if not row.fields.keys().isdisjoint(USUAL_NAMES["reply"]):
            raise MissingField(f"{error} If it is a sample, give the problems first.") from None
        raise
    return read_id(row)


def _explain_missing_problem(record: _Record) -> str:
    if record.problem_id:
        return (
            f"there is no problem {record.problem_id}. Check the problems file, or name the fields "
            "that match with --field id=PATH and --field sample_id=PATH."
        )
    return (
        "it names no problem, and does not start with the prompt of one. Use the problems that it was "
        "generated from, or give each sample a task_id and a solution."
    )


def _may_be_in(record: _Record, language: str) -> bool:
    names = {LANGUAGE_BY_ALIAS.get(name, name) for name in (record.language or language, language)}
    return len(names) == 1

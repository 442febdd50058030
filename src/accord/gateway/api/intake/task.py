"""Parses a submitted task into a NewTask, expanding the short form into the long form (a ``Spec``).

The short form has ``args``, ``env``, ``stdin`` and ``limits`` at the top level, a string as the source,
and names instead of objects. The forms can be mixed if no field is given twice.
``core.lifecycle.admission`` validates the task before it is sent to a judicator.
"""

from __future__ import annotations

import difflib
import functools
import io
import re
import tempfile
import types
import typing
from collections.abc import Callable, Container, Mapping, Sized
from types import MappingProxyType
from typing import Any

import msgspec

from accord.config import Settings
from accord.core.grading.case_pack import (
    PackReader,
    TestSet,
    encode_pack,
    make_pack_ref,
    pack_inline_cases,
)
from accord.core.grading.function_tests import (
    PYTHON_COMMAND,
    PYTHON_PROTOCOL,
    check_function_tests,
)
from accord.core.lifecycle.admission import (
    active_preset,
    check_case_arguments,
    check_cases,
    check_exit_codes,
    check_preset_file,
    check_task,
    normalize_paths,
)
from accord.core.model.errors import Invalid, NotFound
from accord.core.model.ids import UserName
from accord.core.model.languages import (
    PRESETS,
    CommandLine,
    Preset,
    parse_language,
    strip_top_directory,
)
from accord.core.model.limits import (
    DEFAULT_COMPILE_LIMITS,
    DEFAULT_EXECUTE_LIMITS,
    MIN_LIMITS,
    Limits,
    override_limits,
)
from accord.core.model.result import Content
from accord.core.model.serialization import constraints_of
from accord.core.model.spec import (
    MAX_INLINE_CASES,
    Assimilation,
    Case,
    CasePackRef,
    Environment,
    ExpectedLines,
    ExpectedOutput,
    Redundancy,
    Spec,
    Submission,
    contents_in,
)
from accord.core.model.task import NewTask, Task
from accord.gateway.api.intake.contents import ContentLoader, FilePart, PendingBlobs, is_content
from accord.gateway.api.intake.isolation import isolate_tests
from accord.gateway.api.intake.retries import (
    SHORT_FORM_FIELDS,
    apply_changes,
    find_explicit_fields,
    list_explicit_limits,
    restore_explicit_fields,
    restore_request,
)
from accord.gateway.api.intake.uploaded_cases import (
    PackedCases,
    StoredPack,
    UploadedCases,
    has_uploaded_cases,
    make_cache_key,
    should_pack,
)

_NON_SPEC_FIELDS = frozenset(Submission.__struct_fields__) - frozenset(Spec.__struct_fields__)
_SPOOL_MEMORY_BYTES = 1 << 20
"""A case pack larger than this is built in a temporary file."""
_CHUNKS_PER_YIELD = 100
"""How many chunks of test data are packed before other requests get a turn. They take under a millisecond."""
_INTERACTOR_WAIT_SECONDS = 5.0
"""Extra wall time for an interactive program, because the interactor's turns count as the program's
wall time.
"""
_DEFAULT_REDUNDANCY = Redundancy()
_COUNT_ADVICE_BY_FIELD = {
    "source.files": " Send more files as a zip file: source.zip, or archive= in Python."
}
_MAX_REPLICAS = 100

replace = msgspec.structs.replace
Document = dict[str, Any]


class TaskParser:
    """Parses and validates one user's task documents.

    ``defaults`` supplies fields that a document omits. Large contents are queued in ``blobs``. A positive
    priority requires ``admin``. Without ``uploaded_cases``, test cases must be given as a list.
    """

    def __init__(
        self,
        settings: Settings,
        blobs: PendingBlobs,
        user: UserName,
        defaults: Mapping[str, Any] = MappingProxyType({}),
        *,
        admin: bool,
        uploaded_cases: UploadedCases | None = None,
    ) -> None:
        self._settings = settings
        self._user = user
        self._admin = admin
        self._defaults = defaults
        self.blobs = blobs
        self._uploaded_cases = uploaded_cases
        self._last_pack: dict[bytes | None, PackedCases] = {}
        """The previous task's pack, by cache key. The next task need not look up its blobs again."""

    def parse(self, document: object, key: str | None = None, *, lax: bool = False) -> NewTask:
        """Parse and validate a task. ``lax`` accepts numbers as strings. Raises Invalid or NotFound."""
        return _call_with_submitted_paths(document, lambda: self._parse(document, key, lax=lax))

    def parse_template(self, document: Mapping[str, Any]) -> NewTask:
        """Like ``parse``, but uploaded test cases are copied, because they may have placeholders."""
        if self._uploaded_cases is None or not has_uploaded_cases(document):
            return self.parse(document)
        blob = self.blobs.resolve_digest(document["cases"]["sha256"], "cases")
        with self._uploaded_cases.get_user_lock(self._user):
            listed = self._uploaded_cases.download(blob, self.blobs)
            if listed.pack:
                raise Invalid(
                    "The cases of a template cannot be a pack. Upload them as a JSON list.",
                    field="cases",
                )
            return self.parse({**document, "cases": listed.cases})

    def parse_retry(self, task: Task, changes: object) -> NewTask:
        """Parse the request of ``task`` again, with ``changes``. Raises Invalid, NotFound or Corrupt."""
        return _call_with_submitted_paths(
            changes, lambda: self._parse_retry(task, _require_object(changes))
        )

    def _parse_retry(self, task: Task, changes: Document) -> NewTask:
        pack = None
        ref = task.spec.case_pack
        if ref and ref.content.inline is None and "cases" not in changes:
            reader = PackReader(self.blobs.open_stored(ref.content).read_range)
            pack = StoredPack(ref.content, reader)
        request = restore_request(
            task, pack.reader if pack else None, keeps_cases="cases" not in changes
        )
        if not self._admin:  # retries do not inherit a priority that an administrator granted
            request["priority"] = min(task.priority, 0)
        new_task = self._parse(apply_changes(request, changes), None, lax=False, earlier_pack=pack)
        explicit = restore_explicit_fields(task, new_task.explicit)
        return replace(new_task, retry_of=task.id, explicit=explicit)

    def _parse(
        self, raw: object, key: str | None, *, lax: bool, earlier_pack: StoredPack | None = None
    ) -> NewTask:
        """Parse a request. ``earlier_pack`` has the contents that a retry's test cases name by digest."""
        document = _require_object(raw)
        document = {**self._defaults, **document}
        for name in ("case_pack", "problem"):
            if name in document:
                raise Invalid(
                    f"{name} cannot be sent. Give cases, or submit the program to a problem.",
                    field=name,
                )
        for name in ("toolchain", "checker_toolchains"):
            if name in document:
                raise Invalid(
                    f"{name} cannot be sent. Write the language as NAME@VERSION.", field=name
                )

        if self._uploaded_cases and has_uploaded_cases(document):
            new_task = self._build_with_uploaded_cases(document, key, self._uploaded_cases, lax=lax)
        else:
            new_task = self._build(document, key, lax=lax, earlier_pack=earlier_pack)

        spec = new_task.spec
        if earlier_pack and spec.cases:  # their contents exist only inside that pack
            spec = replace(spec, cases=(), case_pack=self._upload_pack(spec.cases, earlier_pack))
        return replace(new_task, spec=pack_inline_cases(spec))

    def _build_with_uploaded_cases(
        self, document: Document, key: str | None, uploaded: UploadedCases, *, lax: bool
    ) -> NewTask:
        cache_key = make_cache_key(document, self.blobs, lax=lax)
        if cache_key and (packed := self._last_pack.get(cache_key)):
            return self._build_with_pack(document, key, packed, lax=lax)

        blob = self.blobs.resolve_digest(document["cases"]["sha256"], "cases")
        if packed := uploaded.find_pack(cache_key, blob, self.blobs):
            self._last_pack = {cache_key: packed}
            return self._build_with_pack(document, key, packed, lax=lax)

        with uploaded.get_user_lock(self._user), self.blobs.discard_unsent_on_exit():
            # Another request may have packed them while this one waited for the lock.
            packed = uploaded.find_pack(cache_key, blob, self.blobs)
            if packed is None:
                listed = uploaded.download(blob, self.blobs)
                request = {**document, "cases": listed.cases}
                new_task = self._build(request, key, lax=lax, earlier_pack=listed.pack)
                # The digests in a pack grant no access to blobs, so they must never get into a task.
                if listed.pack is None and not should_pack(new_task.spec):
                    self.blobs.send([new_task])
                    return new_task
                packed = self._pack_uploaded_cases(request, new_task.spec, listed.pack)
                uploaded.add_pack(cache_key, packed)

        self._last_pack = {cache_key: packed}
        # Build it again, so that a repeated request gives the same task with or without the cache.
        return self._build_with_pack(document, key, packed, lax=lax)

    def _pack_uploaded_cases(
        self, request: Document, spec: Spec, earlier: StoredPack | None
    ) -> PackedCases:
        """Pack the test cases of ``spec``, which was built from ``request``."""
        defaults: Document = {}
        if spec.expected and "expected" not in request:
            defaults["expected"] = spec.expected
        if _has_function_test(request["cases"]):
            defaults["interactor"] = {"protocol": PYTHON_PROTOCOL}
        return PackedCases(
            pack=spec.case_pack or self._upload_pack(spec.cases, earlier),
            defaults=defaults,
            explicit=find_explicit_fields(request),
        )

    def _build_with_pack(
        self, document: Document, key: str | None, packed: PackedCases, *, lax: bool
    ) -> NewTask:
        request = {**packed.defaults, **document, "case_pack": packed.pack}
        del request["cases"]
        return replace(self._build(request, key, lax=lax), explicit=packed.explicit)

    def _build(
        self,
        request: Document,
        key: str | None,
        *,
        lax: bool,
        earlier_pack: StoredPack | None = None,
    ) -> NewTask:
        """Return the validated task. Its test cases are packed only if they are too many for a spec."""
        document = dict(request)
        language = _resolve_language(document, "", self._list_presets)
        if "environment" in document:
            document = self._with_environment(document)
        submission = self._to_submission(
            expand_short_form(document, self._settings.caps, language), lax=lax
        )

        submission = isolate_tests(
            submission, earlier_pack.reader.chunks if earlier_pack else self.blobs.read
        )

        check_case_arguments(submission)
        check_exit_codes(submission)
        if len(submission.cases) > MAX_INLINE_CASES:
            submission = self._with_case_pack(submission, earlier_pack)

        requested_redundancy = document.get("redundancy")
        redundancy = fill_redundancy_defaults(
            submission, requested_redundancy if isinstance(requested_redundancy, dict) else {}
        )
        return self._validate(
            NewTask(
                user=self._user,
                spec=_to_spec(
                    submission,
                    redundancy=redundancy,
                    expected=_expected_or_default(submission),
                ),
                name=submission.name,
                labels=submission.labels,
                priority=submission.priority,
                key=key,
                explicit=find_explicit_fields(document),
            )
        )

    def _list_presets(self) -> Mapping[str, Preset]:
        return self.blobs.installations.presets

    def _with_environment(self, document: Document) -> Document:
        """Replace the environment's name with its current value, and require its Python version if needed."""
        environment = document["environment"]
        if not isinstance(environment, Environment):  # a retry keeps the files of the original
            environment = self.blobs.environment(environment)
        requires = document.get("requires") or {}
        is_python = document.get("language") == "python"
        if is_python and environment.host_python and isinstance(requires, dict):
            requires = {"language_version": environment.host_python, **requires}
        return {**document, "environment": environment, "requires": requires}

    def _with_case_pack(self, submission: Submission, earlier: StoredPack | None) -> Submission:
        """Validate the test cases, and move them into a blob."""
        self.blobs.sharing.run_in_thread(lambda: check_cases(submission.cases, self._settings.caps))
        check_function_tests(submission)
        return replace(
            submission,
            expected=_expected_or_default(submission),
            cases=(),
            case_pack=self._upload_pack(submission.cases, earlier),
        )

    def _upload_pack(self, cases: tuple[Case, ...], earlier: StoredPack | None) -> CasePackRef:
        """Store test cases as one blob. Identical test cases produce the same blob."""
        test_set = TestSet(cases=cases)
        if earlier and earlier.reader.tests == test_set and self.blobs.is_stored(earlier.blob):
            return make_pack_ref(test_set, earlier.blob)

        contents = (content for _, content in contents_in(test_set))
        read = earlier.reader.chunks if earlier else self.blobs.make_reader(contents)
        with tempfile.SpooledTemporaryFile(_SPOOL_MEMORY_BYTES) as file:
            for index, chunk in enumerate(encode_pack(test_set, read)):
                file.write(chunk)
                if index % _CHUNKS_PER_YIELD == 0:
                    self.blobs.sharing.yield_to_others()
            file.seek(0)
            blob = self.blobs.enqueue(file)
            self.blobs.send_contents([blob])
        return make_pack_ref(test_set, blob)

    def _to_submission(self, document: Document, *, lax: bool) -> Submission:
        loader = ContentLoader(self.blobs, self._settings.sandbox, document)
        submission = convert_document(document, Submission, loader.load, lax=lax)
        presets = PRESETS
        if submission.language and submission.language not in PRESETS:
            presets = self._list_presets()
            check_preset_file(submission, "", presets)
        if (paths := loader.archives.get("source.zip")) is not None:
            _check_main_file_in_zip(submission, paths, presets)
        return submission

    def _validate(self, new_task: NewTask) -> NewTask:
        """Return the task if it is valid. Raises Invalid."""
        check_task(new_task, self._settings.caps, network=self._settings.policy.network_allowed)
        if new_task.priority > 0 and not self._admin:
            raise Invalid(
                "priority cannot be above 0, because your tasks would go before those of others. Only an "
                "administrator can do this. Leave it out, or give your less urgent tasks a negative one.",
                field="priority",
            )
        return new_task


def _check_main_file_in_zip(
    submission: Submission, paths: list[str], presets: Mapping[str, Preset]
) -> None:
    """Raise Invalid if the zip lacks the file that the language's command needs.

    The sandbox makes the same check for archives that were uploaded as blobs.
    """
    language = active_preset(submission, presets)
    loose_files = submission.source.files if submission.source else ()
    layouts = [*paths, *loose_files], [*strip_top_directory(paths), *loose_files]
    missing_file = (
        language.missing_file(layouts[0]) and language.missing_file(layouts[1]) if language else ""
    )
    if missing_file:
        raise Invalid(
            f"The zip file has no {missing_file}, which the language {submission.language} needs. "
            "Rename your file, or use your own commands.",
            field="source.zip",
        )


def _to_spec(submission: Submission, **changes: Any) -> Spec:
    """Return the submission's spec fields, with ``changes`` applied."""
    fields = msgspec.structs.asdict(submission) | changes
    for name in _NON_SPEC_FIELDS:
        del fields[name]
    return Spec(**fields)


# -- the long form ---------------------------------------------------------------------------


def _require_object(document: object) -> Document:
    """Return the document without its null fields. Raises Invalid if it is not a JSON object."""
    if not isinstance(document, dict):
        raise Invalid(
            'A task is a JSON object. Send one, such as {"language": …, "source": …}.', field=""
        )
    return {name: value for name, value in document.items() if value is not None}


def expand_short_form(document: Document, caps: Limits, language: Preset | None = None) -> Document:
    """Expand a document to the shape of a Submission. Wrong types are left for the conversion to reject."""
    if "interactor" not in document and _has_function_test(document.get("cases")):
        document = {**document, "interactor": {"protocol": PYTHON_PROTOCOL}}
    expanded = expand_runnable(document, caps, "", language)

    if "on_finish" in expanded:
        if "assimilate" in expanded:
            raise Invalid("Give either on_finish or assimilate.", field="on_finish")
        expanded["assimilate"] = webhook_assimilation(expanded.pop("on_finish"))
    if isinstance(expanded.get("assimilate"), str):
        expanded["assimilate"] = {"handler": expanded["assimilate"]}

    if "after" in expanded:
        expanded["after"] = _expand_dependencies(expanded["after"])
    if isinstance(redundancy := expanded.get("redundancy"), dict) and "comparator" in redundancy:
        field = "redundancy.comparator"
        comparator = _expand_check(redundancy["comparator"], caps, field)
        expanded["redundancy"] = {**redundancy, "comparator": comparator}

    if isinstance(cases := expanded.get("cases"), list):
        if not cases:
            raise Invalid(
                "There are no test cases. Give at least one, or omit cases.", field="cases"
            )
        explicit = list_explicit_limits(document)
        expanded["cases"] = [
            fill_case_limits(case, expanded["execute"], caps, explicit) for case in cases
        ]

    return _expand_checks_and_retries(expanded, caps)


def _has_function_test(cases: object) -> bool:
    return isinstance(cases, list) and any(_as_dict(case).get("test") is not None for case in cases)


def webhook_assimilation(url: object) -> Assimilation:
    """Return the value of a task's ``assimilate`` field (what to do with its result) that calls the
    webhook ``url``. Raises Invalid if that is not a string.
    """
    if not isinstance(url, str):
        raise Invalid("on_finish must be a URL, such as https://…", field="on_finish")
    return Assimilation(handler="webhook", options={"url": url})


def _expand_dependencies(after: Any) -> list[Any]:
    """Return dependencies as objects. A bare id means that the task or batch must succeed."""
    dependencies = [
        {"id": dependency} if isinstance(dependency, str) else dependency
        for dependency in (after if isinstance(after, list | tuple) else [after])
    ]
    return [
        {**dependency, "id": str(dependency["id"]).upper()}
        if isinstance(dependency, dict) and "id" in dependency
        else dependency
        for dependency in dependencies
    ]


def _expand_checks_and_retries(document: Document, caps: Limits) -> Document:
    """Expand the shorthands in ``check``, ``expected``, ``interactor`` and ``retry``, in place."""
    if "check" in document:
        checks = document["check"] if isinstance(document["check"], list) else [document["check"]]
        document["check"] = [
            _expand_check(check, caps, f"check.{n}") for n, check in enumerate(checks)
        ]
    if "expected" in document:
        expected = document["expected"]
        expected = {"type": "lines", "text": expected} if is_content(expected) else expected
        document["expected"] = _expand_check(expected, caps, "expected")
    if isinstance(document.get("interactor"), dict):
        document["interactor"] = expand_runnable(
            _require_object(document["interactor"]), caps, "interactor."
        )
    if isinstance(rules := document.get("retry"), dict):
        document["retry"] = {name: _expand_retry_rule(rule, caps) for name, rule in rules.items()}
    return document


def _expand_retry_rule(rule: object, caps: Limits) -> object:
    rule = rule if isinstance(rule, dict) else {"attempts": rule}
    return {"max_memory": caps.memory, **rule}


def _expand_check(check: Any, caps: Limits, field: str) -> Any:
    """Expand a comparator or check. A bare name means that type with its defaults."""
    check = {"type": check} if isinstance(check, str) else check
    if not isinstance(check, dict) or check.get("type") != "program":
        return check
    return expand_runnable(_require_object(check), caps, f"{field}.")


def fill_case_limits(case: Any, execute: Any, caps: Limits, explicit: Container[str]) -> Any:
    """If a test case sets some limits, take the others from the execute step.

    ``explicit`` names the limits that the request gave for that step.
    """
    if not isinstance(case, dict) or not isinstance(case_limits := case.get("limits"), dict):
        return case
    step_limits = _as_dict(_as_dict(execute).get("limits"))
    return {**case, "limits": override_limits(step_limits, case_limits, caps, explicit)}


def _as_dict(value: object) -> Document:
    """Return limits or a dict as a dict, and {} for anything else."""
    if isinstance(value, Limits):
        return msgspec.structs.asdict(value)
    return value if isinstance(value, dict) else {}


def expand_runnable(
    document: Document, caps: Limits, field_prefix: str, language: Preset | None = None
) -> Document:
    """Expand a program to complete steps and named files. Raises Invalid for a field under
    ``field_prefix``.
    """
    expanded = dict(document)
    step = expanded.pop("execute", {})
    top_level = {name: expanded.pop(name) for name in SHORT_FORM_FIELDS if name in expanded}
    if not isinstance(step, dict):
        return expanded | {"execute": step}
    for name in top_level:
        if step.get(name) is not None:
            raise Invalid(
                f"{name} is both at the top level and in execute. Give it once.",
                field=f"{field_prefix}{name}",
            )

    language = language or _resolve_language(expanded, field_prefix, lambda: PRESETS)
    run_command = language.run if language else ()
    if language is None and document.get("protocol") == PYTHON_PROTOCOL:
        run_command = PYTHON_COMMAND

    source = expanded.get("source")
    has_own_compile = bool(_as_dict(expanded.get("compile")).get("command"))
    has_own_command = has_own_compile or bool(step.get("command"))
    if isinstance(source, FilePart) and source.name and has_own_command:
        source = {"files": {source.name: source}}
    if isinstance(source, dict) and isinstance(files := source.get("files"), dict):
        files = normalize_paths(files, f"{field_prefix}source.files")
        if language and has_own_command and len(files) == 1 and not source.get("zip"):
            # The file keeps its path, and a step with the default command must still find it.
            ((path, content),) = files.items()
            run_command = language.run_command(path)
            if language.compile and not (has_own_compile or language.compiles_in_place(path)):
                files[language.file] = _copy_content(content)
        source = expanded["source"] = {**source, "files": files}

    expanded["execute"] = _fill_step_defaults(
        {**step, **top_level},
        run_command,
        DEFAULT_EXECUTE_LIMITS,
        caps,
        _wait_allowance(document, field_prefix),
    )

    compile_step = expanded.get("compile", {} if language and language.compile else None)
    if isinstance(compile_step, dict):
        command = _compile_command(language, source) if language else ()
        expanded["compile"] = _fill_step_defaults(
            compile_step, command, DEFAULT_COMPILE_LIMITS, caps
        )

    if is_content(source):
        uploaded_name = source.name if isinstance(source, FilePart) else ""
        name = language.file if language else uploaded_name
        if not name:
            raise Invalid(
                "A source given as a string needs a language. Or name the file in source.files.",
                field=f"{field_prefix}source",
            )
        expanded["source"] = {"files": {name: source}}
    elif source == {}:
        raise Invalid("Give source.files or source.zip.", field=f"{field_prefix}source")
    return expanded


def _copy_content(content: object) -> object:
    """Return a content that can be loaded beside the original. An upload needs a stream of its own."""
    if not isinstance(content, FilePart):
        return content
    copy = FilePart(io.BytesIO(content.stream.read()))
    content.stream.seek(0)
    return copy


def _resolve_language(
    document: Document, field_prefix: str, list_presets: Callable[[], Mapping[str, Preset]]
) -> Preset | None:
    """Return the language's preset, and replace an alias in ``document`` with its canonical name.

    At the top level, ``python@3.12`` also adds a version requirement. Raises Invalid.
    """
    if not isinstance(language := document.get("language"), str):
        return None
    field = f"{field_prefix}language"
    try:
        language_preset, version = parse_language(language, list_presets)
    except Invalid as error:
        limitation = ". Checkers can use only built-in languages." if field_prefix else ""
        raise Invalid(error.message + limitation, field=field) from error
    if version and field_prefix:
        raise Invalid(f"{field} cannot name a version. Use {language_preset.name}.", field=field)
    document["language"] = language_preset.name
    if version and isinstance(requires := document.get("requires", {}), dict):
        if requires.get("language_version") not in (None, "", version):
            raise Invalid(
                "language and requires.language_version differ. Give one version.", field=field
            )
        document["requires"] = {**requires, "language_version": version}
    return language_preset


def _compile_command(language: Preset, source: Any) -> CommandLine:
    """Return the compile command for this source. The files inside a zip are not known here."""
    if is_content(source):
        return language.compile
    fields = _as_dict(source)
    return language.compile_command(None if fields.get("zip") else fields.get("files") or None)


def _wait_allowance(program: Document, field_prefix: str) -> float:
    """Return the seconds that a program with only a CPU limit may spend waiting for others."""
    if field_prefix or program.get("live_input") or program.get("network"):
        return DEFAULT_EXECUTE_LIMITS.wall
    return _INTERACTOR_WAIT_SECONDS if program.get("interactor") else 0.0


def _fill_step_defaults(
    step: Document, command: CommandLine, defaults: Limits, caps: Limits, wait_seconds: float = 0.0
) -> Document:
    """Return a step with the default command and limits filled in.

    If only a CPU limit is given, the wall limit is that plus ``wait_seconds``.
    """
    filled = {name: value for name, value in step.items() if value is not None}
    filled.setdefault("command", command)
    default_limits = _capped_defaults(defaults, caps)
    limits = filled.setdefault("limits", default_limits)
    if isinstance(limits, dict):
        base = msgspec.structs.asdict(default_limits)
        if isinstance(cpu := limits.get("cpu"), int | float) and not isinstance(cpu, bool):
            wall = min(max(cpu, MIN_LIMITS.wall), caps.wall) + wait_seconds
            limits = {"wall": min(caps.wall, wall), **limits}
        filled["limits"] = override_limits(base, limits, caps)
    return filled


@functools.cache
def _capped_defaults(defaults: Limits, caps: Limits) -> Limits:
    """Return the default limits, lowered to the server's caps."""
    fields = Limits.__struct_fields__
    return Limits(**{name: min(getattr(defaults, name), getattr(caps, name)) for name in fields})


# -- defaults --------------------------------------------------------------------------------


def _expected_or_default(submission: Submission) -> ExpectedOutput | None:
    """Default to a line comparison if any test case has an expected output."""
    if submission.expected is None and any(case.expected for case in submission.cases):
        return ExpectedLines()
    return submission.expected


def fill_redundancy_defaults(submission: Submission, requested: Document) -> Redundancy:
    """Return the task's redundancy settings, with defaults for the limits that were not given.

    The limits on replicas are derived from the quorum and the retry rules, so that a request may give a
    quorum of eight and nothing else.
    """
    if not (requested or submission.public or submission.retry):
        return submission.redundancy

    redundancy = submission.redundancy
    retry_attempts = sum(rule.attempts for rule in submission.retry.values())
    explicit = {
        name: getattr(redundancy, name) for name, value in requested.items() if value is not None
    }

    # A public task may run on volunteers' machines, so by default two owners must agree. Unless a
    # quorum is given, one result from a trusted executor is enough ("adaptive").
    if submission.public:
        public_defaults = {
            "min_quorum": 2,
            "distinct": "owner",
            "adaptive": "min_quorum" not in explicit,
        }
        redundancy = replace(redundancy, **(public_defaults | explicit))

    target = explicit.get("target_replicas", redundancy.min_quorum)
    max_successes = explicit.get("max_success_replicas")
    max_total = explicit.get("max_total_replicas")
    if max_successes is None:
        max_successes = max(_DEFAULT_REDUNDANCY.max_success_replicas, 2 * target)
        max_successes = max(target, min(max_successes, max_total or _MAX_REPLICAS))

    if max_total is None:
        headroom = _DEFAULT_REDUNDANCY.max_total_replicas - _DEFAULT_REDUNDANCY.max_success_replicas
        max_total = min(
            _MAX_REPLICAS, max(_DEFAULT_REDUNDANCY.max_total_replicas, max_successes + headroom)
        )
        max_total = max(max_total, min(_MAX_REPLICAS, explicit.get("max_error_replicas", 0)))
        max_total = min(_MAX_REPLICAS, max_total + retry_attempts)

    return replace(
        redundancy,
        target_replicas=target,
        max_success_replicas=max_successes,
        max_total_replicas=max_total,
        max_error_replicas=explicit.get(
            "max_error_replicas",
            min(max(_DEFAULT_REDUNDANCY.max_error_replicas, retry_attempts), max_total),
        ),
    )


# -- errors ----------------------------------------------------------------------------------


def _call_with_submitted_paths(document: object, parse: Callable[[], NewTask]) -> NewTask:
    """Return ``parse()``. Field paths in its errors are rewritten to match the document as submitted."""
    try:
        return parse()
    except (Invalid, NotFound) as error:
        field = str(error.fields.get("field", ""))
        submitted = submitted_path(field, document)
        if submitted != field:
            error.fields["field"] = submitted
            error.message = error.message.replace(field, submitted, 1)
        raise


def submitted_path(field: str, document: Any) -> str:
    """Translate a field's long-form path to its path in ``document``, which may use the short form.

    >>> submitted_path("execute.limits.wall", {"limits": {"wall": -1}})
    'limits.wall'
    >>> submitted_path("source.files", {"source": "print(6 * 7)"})
    'source'
    """
    path_parts: list[str] = []
    parts = field.split(".")
    for part, next_part in zip(parts, [*parts[1:], ""], strict=True):
        if part == "execute" and next_part in SHORT_FORM_FIELDS and next_part in _as_dict(document):
            continue
        is_single_content = is_content(document) or isinstance(
            _as_dict(document).get("zip"), FilePart
        )
        if is_single_content and path_parts[-1:] == ["source"]:
            break
        path_parts.append(part)
        if isinstance(document, list):
            document = (
                document[int(part)] if part.isdecimal() and int(part) < len(document) else None
            )
        elif not part.isdecimal():  # a single check is not in a list
            document = _as_dict(document).get(part)
    return ".".join(path_parts)


# -- from a document to a struct -------------------------------------------------------------
#
# msgspec ignores unknown fields inside unions, and reports no path inside maps. So the document
# and the type are walked together first, to reject unknown fields (with a suggestion) and to
# load contents.

LoadContent = Callable[[object, str], Content]
"""Converts the JSON value at a field path to a Content. Raises Invalid."""

_MAX_SUGGESTION_CHARS = 64
"""Unknown field names longer than this get no "did you mean", because comparing them is slow."""
_TYPE_NAMES = {
    "int": "an integer",
    "float": "a number",
    "str": "a string",
    "bool": "true or false",
    "array": "a list",
    "object": "an object",
}
_WRONG_TYPE_PATTERN = re.compile(r"Expected `([^`]+)`(?:, got `([^`]+)`)?")
_MISSING_FIELD_PATTERN = re.compile(r"Object missing required field `([^`]+)`")


class _ConvertOptions(msgspec.Struct, frozen=True):
    load_content: LoadContent
    strict: bool


def convert_document[T: msgspec.Struct](
    document: object, type_: type[T], load_content: LoadContent, *, lax: bool = False
) -> T:
    """Convert a document to a struct. ``lax`` accepts numbers as strings, as forms send them.

    Raises Invalid with the field path, and whatever ``load_content`` raises.
    """
    options = _ConvertOptions(load_content, strict=not lax)
    parsed: T = _convert(
        _apply_walker(document, _walker_for(type_), "", options), type_, "", options
    )
    return parsed


def _convert(value: object, hint: Any, path: str, options: _ConvertOptions) -> Any:
    try:
        return msgspec.convert(value, hint, strict=options.strict)
    except msgspec.ValidationError as error:
        raise _translate_msgspec_error(str(error), path) from error
    except RecursionError as error:
        raise Invalid("The document is nested too deeply. Nest it less.", field=path) from error


def reject_content(value: object, path: str) -> Content:
    """A ``LoadContent`` for documents that have no contents."""
    raise Invalid(f"{path} cannot be {type(value).__name__}.", field=path)


# -- the walk --------------------------------------------------------------------------------

_Walker = Callable[[Any, str, _ConvertOptions], Any]


def _apply_walker(
    value: object, walker: _Walker | None, path: str, options: _ConvertOptions
) -> object:
    return value if walker is None or value is None else walker(value, path, options)


@functools.cache
def _walker_for(hint: Any) -> _Walker | None:
    """Return the function that walks values of a type, or None if they hold nothing to check."""
    origin = typing.get_origin(hint)
    args = typing.get_args(hint)
    if origin is typing.Annotated:
        return _walker_for(args[0])
    if hint is Content:
        return lambda value, path, options: options.load_content(value, path)
    if isinstance(hint, type) and issubclass(hint, msgspec.Struct):
        return _struct_walker(hint)
    if origin in (typing.Union, types.UnionType):
        return _union_walker(args)
    if origin is tuple:
        return _list_walker(_walker_for(args[0]))
    if isinstance(origin, type) and issubclass(origin, Mapping):
        return _map_walker(args[1])
    return None


def _struct_walker(type_: type[msgspec.Struct]) -> _Walker:
    # Evaluating annotations is slow, and a command that parses one task needs few of the types.
    build = functools.cache(functools.partial(_build_struct_walker, type_))
    return lambda value, path, options: build()(value, path, options)


def _build_struct_walker(type_: type[msgspec.Struct]) -> _Walker:
    hints = typing.get_type_hints(type_, include_extras=True)
    walkers = {name: _walker_for(hints[name]) for name in type_.__struct_fields__}
    if type_.__struct_config__.tag_field:
        walkers[type_.__struct_config__.tag_field] = None
    bounds = constraints_of(type_)

    def walk(value: Any, path: str, options: _ConvertOptions) -> Any:
        if not isinstance(value, dict):
            return value  # already a struct, or a wrong type that the conversion rejects
        fields = {}
        for name, field_value in value.items():
            if name not in walkers:
                raise _unknown_field_error(name, path, walkers)
            if isinstance(field_value, list | dict) and name in bounds:
                _check_item_count(field_value, bounds[name], _join_path(path, name))
            if field_value is not None:  # null means omitted
                fields[name] = _apply_walker(
                    field_value, walkers[name], _join_path(path, name), options
                )
        return fields

    return walk


def _check_item_count(value: Sized, constraints: Mapping[str, Any], path: str) -> None:
    """Reject an oversized collection before spending time on its items."""
    max_items = constraints.get("maxItems", constraints.get("maxProperties"))
    if max_items is not None and len(value) > max_items:
        advice = _COUNT_ADVICE_BY_FIELD.get(path.removeprefix("template."), "")
        raise Invalid(f"{path} takes at most {max_items}.{advice}", field=path)


def _union_walker(members: tuple[Any, ...]) -> _Walker | None:
    """Choose a tagged struct by its ``type`` field. Otherwise use the first member that has a walker."""
    tagged = {
        member.__struct_config__.tag: _walker_for(member)
        for member in members
        if isinstance(member, type)
        and issubclass(member, msgspec.Struct)
        and member.__struct_config__.tag
    }
    if not tagged:
        return next((walker for member in members if (walker := _walker_for(member))), None)

    def walk(value: Any, path: str, options: _ConvertOptions) -> Any:
        if not isinstance(value, dict):
            return value
        tag = value.get("type")
        if not isinstance(tag, str) or tag not in tagged:
            choices = ", ".join(map(str, tagged))
            field = _join_path(path, "type")
            raise Invalid(f"{field} must be one of {choices}.", field=field)
        return _apply_walker(value, tagged[tag], path, options)

    return walk


def _list_walker(item_walker: _Walker | None) -> _Walker | None:
    if item_walker is None:
        return None
    return lambda value, path, options: (
        [
            _apply_walker(item, item_walker, _join_path(path, str(n)), options)
            for n, item in enumerate(value)
        ]
        if isinstance(value, list | tuple)
        else value
    )


def _map_walker(hint: Any) -> _Walker | None:
    """Convert each value separately, because msgspec does not report which key is wrong."""
    value_walker = _walker_for(hint)
    if value_walker is None:
        return None

    def walk(value: Any, path: str, options: _ConvertOptions) -> Any:
        if not isinstance(value, dict):
            return value
        items = {}
        for key, item in value.items():
            item_path = _join_path(path, key[:100])
            items[key] = _convert(
                _apply_walker(item, value_walker, item_path, options), hint, item_path, options
            )
        return items

    return walk


def _join_path(path: str, name: str) -> str:
    return f"{path}.{name}" if path else name


# -- error messages --------------------------------------------------------------------------


def _unknown_field_error(name: str, path: str, valid_names: Mapping[str, object]) -> Invalid:
    field = _join_path(path, name[:100].encode("utf-8", "backslashreplace").decode())
    suggestions = (
        difflib.get_close_matches(name, valid_names, 1)
        if len(name) <= _MAX_SUGGESTION_CHARS
        else []
    )
    hint = (
        f"Did you mean {suggestions[0]}?"
        if suggestions
        else f"There are: {', '.join(valid_names)}."
    )
    return Invalid(f"{field}: there is no such field. {hint}", field=field)


def _translate_msgspec_error(message: str, base_path: str) -> Invalid:
    """Reword a msgspec validation message in JSON terms."""
    problem, _, location = (
        message.rpartition(" - at `$") if " - at `$" in message else (message, "", "")
    )
    inner_path = re.sub(r"\[(\d*)(?:\.\.\.)?\]", r".\1", location.rstrip("`")).strip(".")
    path = _join_path(base_path, inner_path) if inner_path else base_path
    if missing := _MISSING_FIELD_PATTERN.match(problem):
        field = _join_path(path, missing[1])
        return Invalid(f"{field} is needed. Add it.", field=field)
    if expected := _WRONG_TYPE_PATTERN.match(problem):
        type_names = [
            _TYPE_NAMES.get(kind, kind) for kind in expected[1].split(" | ") if kind != "null"
        ]
        actual_type = _TYPE_NAMES.get(expected[2] or "", expected[2] or "that")
        problem = f"must be {' or '.join(type_names)}, not {actual_type}"
    field = path or "The document"
    return Invalid(f"{field} {problem}.", field=path)

"""Parses a submitted task into a NewTask.

``short_form`` expands the document, ``conversion`` turns it into structs, and ``core.lifecycle.admission``
validates the task before it is sent to a judicator.
"""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Mapping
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
)
from accord.core.model.errors import Invalid, NotFound
from accord.core.model.ids import UserName
from accord.core.model.languages import (
    PRESETS,
    Preset,
    strip_top_directory,
)
from accord.core.model.spec import (
    MAX_INLINE_CASES,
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
from accord.gateway.api.intake.conversion import convert_document
from accord.gateway.api.intake.isolation import isolate_tests
from accord.gateway.api.intake.retries import (
    SHORT_FORM_FIELDS,
    apply_changes,
    find_explicit_fields,
    restore_explicit_fields,
    restore_request,
)
from accord.gateway.api.intake.short_form import (
    Document,
    as_dict,
    expand_short_form,
    has_function_test,
    require_object,
    resolve_language,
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
_DEFAULT_REDUNDANCY = Redundancy()
_MAX_REPLICAS = 100


replace = msgspec.structs.replace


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
            changes, lambda: self._parse_retry(task, require_object(changes))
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
        document = require_object(raw)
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
        if has_function_test(request["cases"]):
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
        language = resolve_language(document, "", self._list_presets)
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
        if part == "execute" and next_part in SHORT_FORM_FIELDS and next_part in as_dict(document):
            continue
        is_single_content = is_content(document) or isinstance(
            as_dict(document).get("zip"), FilePart
        )
        if is_single_content and path_parts[-1:] == ["source"]:
            break
        path_parts.append(part)
        if isinstance(document, list):
            document = (
                document[int(part)] if part.isdecimal() and int(part) < len(document) else None
            )
        elif not part.isdecimal():  # a single check is not in a list
            document = as_dict(document).get(part)
    return ".".join(path_parts)

"""From the document of a task to a NewTask: the short form becomes the long one, which is a ``Spec``.

The short form has ``args``, ``env``, ``stdin`` and ``limits`` at the top, a source that is one text, and
names in the place of objects. Both forms mix as long as nothing is said twice. All is checked by
``core.lifecycle.admission`` before the first byte goes to a judicator.
"""

from __future__ import annotations

import difflib
import functools
import re
import tempfile
import types
import typing
from collections.abc import Callable, Mapping, Sized
from types import MappingProxyType
from typing import Any, NamedTuple, TypeVar

import msgspec

from accord.config import Settings
from accord.core.grading.case_pack import TestSet, described, packed
from accord.core.lifecycle.admission import check_cases, check_task, preset_used, tidy_path
from accord.core.model.errors import Invalid, NotFound
from accord.core.model.ids import UserName
from accord.core.model.languages import Preset, Words, below_top, preset
from accord.core.model.limits import COMPILE_DEFAULTS, EXECUTE_DEFAULTS, Limits
from accord.core.model.result import Content
from accord.core.model.serialization import bounds_of
from accord.core.model.spec import (
    CASES_INLINE,
    Answer,
    Assimilation,
    LinesAnswer,
    Redundancy,
    Source,
    Spec,
    Step,
    Submission,
)
from accord.core.model.task import NewTask, Task
from accord.gateway.api.intake.uploads import FilePart, PendingBlobs, SubmissionContents, is_content
from accord.gateway.http.fairness import apart, let_others

SHORT = tuple(name for name in Step.__struct_fields__ if name != "command")
"""Fields of the execute step that may stand beside it."""
EDITABLE = (
    "source",
    *SHORT,
    "network",
    "deadline",
    "priority",
    "retry",
    "check",
    "expected",
    "cases",
    "stop_at_failure",
)
"""Fields that a retry may change."""
HARMLESS = frozenset({"limits", "deadline", "priority", "retry"})
"""Those of them that cannot make a program show its secrets."""

_BESIDE = frozenset(Submission.__struct_fields__) - frozenset(Spec.__struct_fields__)
_IN_MEMORY = 1 << 20
"""Bytes of cases that do not go through a file."""
_AT_ONCE = 100
"""Contents of cases that are packed within a millisecond."""
_USUAL = Redundancy()
_MOST = 100
"""Replicas of a task."""

replace = msgspec.structs.replace
Document = dict[str, Any]


class Intake:
    """Makes tasks of documents, for one user. ``default`` has fields for those that do not have them. What is
    large waits in ``blobs``. Only an administrator (``admin``) can put tasks before those of others.
    """

    def __init__(
        self,
        settings: Settings,
        blobs: PendingBlobs,
        user: UserName,
        default: Mapping[str, Any] = MappingProxyType({}),
        *,
        admin: bool,
    ) -> None:
        self._settings = settings
        self._user = user
        self._admin = admin
        self._default = default
        self.blobs = blobs

    def task(self, given: object, key: str | None = None, *, lax: bool = False) -> NewTask:
        """Return the task that a document asks for, checked. ``lax`` takes texts for numbers. Raises Invalid,
        NotFound.
        """
        return _as_written(given, lambda: self._task(given, key, lax=lax))

    def _task(self, given: object, key: str | None, *, lax: bool) -> NewTask:
        document = _object(given)
        document = {**self._default, **document}
        if "tests" in document:
            raise Invalid(
                "tests cannot be sent. Give cases, or submit the program to a problem.",
                field="tests",
            )
        if "environment" in document:
            document = self._with_environment(document)
        found = self._converted(long_form(document, self._settings.caps), lax=lax)
        if len(found.cases) > CASES_INLINE:
            found = self._with_pack(found)
        asked = document.get("redundancy")
        policy = roomy(found, asked if isinstance(asked, dict) else {})
        return self._checked(
            NewTask(
                user=self._user,
                spec=_spec(
                    found,
                    redundancy=policy,
                    expected=_expected(found),
                ),
                name=found.name,
                labels=found.labels,
                priority=found.priority,
                key=key,
            )
        )

    def _with_environment(self, document: Document) -> Document:
        """Return the document with the environment as it is now, and with its version of Python."""
        found = self.blobs.environment(document["environment"])
        needs = document.get("requires") or {}
        python = document.get("language") in ("python", "python3")
        if python and not found.interpreter and isinstance(needs, dict):
            needs = {"language_version": found.python, **needs}
        return {**document, "environment": found, "requires": needs}

    def _with_pack(self, found: Submission) -> Submission:
        """Return the submission with its cases in a blob, which is sent. Equal cases make one blob."""
        apart(lambda: check_cases(found.cases, self._settings.caps))
        tests = TestSet(cases=found.cases)
        with tempfile.SpooledTemporaryFile(_IN_MEMORY) as file:
            for number, piece in enumerate(packed(tests, self.blobs.read)):
                file.write(piece)
                if number % _AT_ONCE == 0:
                    let_others()
            file.seek(0)
            blob = self.blobs.blob(file)
            self.blobs.send_contents([blob])
        return replace(found, expected=_expected(found), cases=(), tests=described(tests, blob))

    def edited(self, task: Task, changes: object) -> NewTask:
        """Return the content of a task with changes, as one that follows it. Raises Invalid, NotFound."""
        return _as_written(changes, lambda: self._edited(task, _object(changes)))

    def _edited(self, task: Task, changes: Document) -> NewTask:
        for name in changes:
            if name not in EDITABLE:
                raise Invalid(
                    f"{name[:100]} cannot be changed. There are: {', '.join(EDITABLE)}.",
                    field=name[:100],
                )
        spec = task.spec
        if not self._admin:  # what an administrator gave one task is not for all that follow it
            changes = {"priority": min(task.priority, 0), **changes}
        found = self._converted(_changed(task, changes, self._settings.caps), lax=False)
        policy = _wider(spec.redundancy, found) if "retry" in changes else spec.redundancy
        return self._checked(
            NewTask(
                user=task.user,
                spec=_spec(found, redundancy=policy, expected=_expected(found)),
                name=task.name,
                labels=task.labels,
                priority=found.priority,
                retry_of=task.id,
            )
        )

    def _converted(self, document: Document, *, lax: bool) -> Submission:
        uploads = SubmissionContents(self.blobs, self._settings.sandbox)
        found = converted(document, Submission, uploads.put, lax=lax)
        if (paths := uploads.archives.get("source.zip")) is not None:
            _check_archive(found, paths)
        return found

    def _checked(self, new: NewTask) -> NewTask:
        check_task(new, self._settings.caps, network=self._settings.policy.network_allowed)
        if new.priority > 0 and not self._admin:
            raise Invalid(
                "priority cannot be above 0, because your tasks would go before those of others. Only an "
                "administrator can do this. Leave it out, or give your less urgent tasks a negative one.",
                field="priority",
            )
        return new


def _check_archive(found: Submission, paths: list[str]) -> None:
    """Check that a zip has the file that the language's command needs. The box does the same for archives
    that were uploaded before.
    """
    chosen = preset_used(found)
    beside = found.source.files if found.source else ()
    looks = [*paths, *beside], [*below_top(paths), *beside]
    lacking = chosen.lacks(looks[0]) and chosen.lacks(looks[1]) if chosen else ""
    if lacking:
        raise Invalid(
            f"The zip file has no {lacking}, which the language {found.language} needs. Rename your file, "
            "or use your own commands.",
            field="source.zip",
        )


def _spec(found: Submission, **changes: Any) -> Spec:
    """Return the part of a submission that is the spec."""
    fields = msgspec.structs.asdict(found) | changes
    for name in _BESIDE:
        del fields[name]
    return Spec(**fields)


# -- the long form ---------------------------------------------------------------------------


def _object(given: object) -> Document:
    if not isinstance(given, dict):
        raise Invalid(
            'A task is a JSON object. Send one, such as {"language": …, "source": …}.', field=""
        )
    return {name: value for name, value in given.items() if value is not None}


def long_form(given: Document, caps: Limits) -> Document:
    """Return the document as a Submission has it. What is of the wrong type stays for the conversion to
    refuse.
    """
    found = whole_runnable(given, caps, "")
    if "on_finish" in found:
        if "assimilate" in found:
            raise Invalid("Give either on_finish or assimilate.", field="on_finish")
        found["assimilate"] = webhook(found.pop("on_finish"))
    if isinstance(found.get("assimilate"), str):
        found["assimilate"] = {"handler": found["assimilate"]}
    if "after" in found:
        found["after"] = _dependencies(found["after"])
    if isinstance(policy := found.get("redundancy"), dict) and "comparator" in policy:
        field = "redundancy.comparator"
        comparator = _check(policy["comparator"], caps, field)
        found["redundancy"] = {**policy, "comparator": comparator}
    if isinstance(cases := found.get("cases"), list):
        if not cases:
            raise Invalid(
                "There are no cases. Give one at least, or leave cases out.", field="cases"
            )
        found["cases"] = [case_with_limits(case, found["execute"]) for case in cases]
    return _checks(found, caps)


def webhook(url: object) -> Assimilation:
    """Return the handler that calls an address. Raises Invalid."""
    if not isinstance(url, str):
        raise Invalid("on_finish must be an address, such as https://…", field="on_finish")
    return Assimilation(handler="webhook", options={"url": url})


def _dependencies(given: Any) -> list[Any]:
    """Return dependencies as objects: an id alone stands for the success of that task or batch."""
    found = [
        {"id": one} if isinstance(one, str) else one
        for one in (given if isinstance(given, list | tuple) else [given])
    ]
    return [
        {**one, "id": str(one["id"]).upper()} if isinstance(one, dict) and "id" in one else one
        for one in found
    ]


def _checks(found: Document, caps: Limits) -> Document:
    """With what is asked of the output, and what is tried again, as objects."""
    if "check" in found:
        forms = found["check"] if isinstance(found["check"], list) else [found["check"]]
        found["check"] = [_check(form, caps, f"check.{n}") for n, form in enumerate(forms)]
    if "expected" in found:
        wish = found["expected"]
        wish = {"type": "lines", "text": wish} if isinstance(wish, str) else wish
        found["expected"] = _check(wish, caps, "expected")
    if isinstance(found.get("interactor"), dict):
        found["interactor"] = whole_runnable(_object(found["interactor"]), caps, "interactor.")
    if isinstance(rules := found.get("retry"), dict):
        found["retry"] = {name: _again(rule, caps) for name, rule in rules.items()}
    return found


def _again(rule: object, caps: Limits) -> object:
    rule = rule if isinstance(rule, dict) else {"attempts": rule}
    return {"most_memory": caps.memory, **rule}


def _check(given: Any, caps: Limits, field: str) -> Any:
    """Return a comparator or check: a type alone stands for that type with its defaults."""
    given = {"type": given} if isinstance(given, str) else given
    if not isinstance(given, dict) or given.get("type") != "program":
        return given
    return whole_runnable(_object(given), caps, f"{field}.")


def case_with_limits(given: Any, execute: Any) -> Any:
    """Return a case whose limits are whole: what it leaves out is as the step has it."""
    if not isinstance(given, dict) or not isinstance(wish := given.get("limits"), dict):
        return given
    usual = execute.get("limits") if isinstance(execute, dict) else None
    return {**given, "limits": {**_fields(usual), **wish}}


def _fields(given: object) -> Document:
    """Return limits or an object as a document; nothing of anything else."""
    if isinstance(given, Limits):
        return msgspec.structs.asdict(given)
    return given if isinstance(given, dict) else {}


def whole_runnable(given: Document, caps: Limits, place: str) -> Document:
    """Return a program with whole steps and named files. Raises Invalid, naming the field below ``place``."""
    found = dict(given)
    step = found.pop("execute", {})
    short = {name: found.pop(name) for name in SHORT if name in found}
    if not isinstance(step, dict):
        return found | {"execute": step}
    for name in short:
        if step.get(name) is not None:
            raise Invalid(
                f"{name} stands both at the top and in execute. Give it once.",
                field=f"{place}{name}",
            )
    chosen = _language(found, place)
    run = chosen.run if chosen else ()
    source = found.get("source")
    if isinstance(source, dict) and isinstance(files := source.get("files"), dict):
        source = found["source"] = {**source, "files": _tidy(files, f"{place}source.files")}
    found["execute"] = _step({**step, **short}, run, EXECUTE_DEFAULTS, caps)
    compiling = found.get("compile", {} if chosen and chosen.compile else None)
    if isinstance(compiling, dict):
        command = _compiler(chosen, source) if chosen else ()
        found["compile"] = _step(compiling, command, COMPILE_DEFAULTS, caps)
    if is_content(source):
        name = chosen.file if chosen else source.name if isinstance(source, FilePart) else ""
        if not name:
            raise Invalid(
                "A source that is one text needs a language, or a name: source.files.",
                field=f"{place}source",
            )
        found["source"] = {"files": {name: source}}
    elif source == {}:
        raise Invalid("Give source.files or source.zip.", field=f"{place}source")
    return found


def _language(found: Document, place: str) -> Preset | None:
    """Return the preset of a program, and put its name in the place of an alias. ``python@3.12`` asks for a
    version, too. Raises Invalid.
    """
    if not isinstance(language := found.get("language"), str):
        return None
    name, _, version = language.partition("@") if not place else (language, "", "")
    try:
        chosen = preset(name)
    except Invalid as error:
        raise Invalid(error.message, field=f"{place}language") from error
    found["language"] = chosen.name
    if version and isinstance(needs := found.get("requires", {}), dict):
        found["requires"] = {"language_version": version, **needs}
    return chosen


def _compiler(chosen: Preset, source: Any) -> Words:
    """Return the compile command for these files. Nobody knows here what is in a zip."""
    if is_content(source):
        return chosen.compile
    given = _fields(source)
    return chosen.compile_of(None if given.get("zip") else given.get("files") or None)


def _tidy(files: Document, field: str) -> Document:
    tidied = {tidy_path(path): content for path, content in files.items()}
    if len(tidied) < len(files):
        raise Invalid("Two files have the same name. Rename one.", field=field)
    return tidied


def _step(given: Document, command: Words, defaults: Limits, caps: Limits) -> Document:
    found = {name: value for name, value in given.items() if value is not None}
    found.setdefault("command", command)
    usual = _usual(defaults, caps)
    wish = found.get("limits", usual)
    found["limits"] = {**msgspec.structs.asdict(usual), **wish} if isinstance(wish, dict) else wish
    return found


@functools.cache
def _usual(defaults: Limits, caps: Limits) -> Limits:
    """Return the limits of a step that names none."""
    fields = Limits.__struct_fields__
    return Limits(**{name: min(getattr(defaults, name), getattr(caps, name)) for name in fields})


# -- what is left out ------------------------------------------------------------------------


def _expected(found: Submission) -> Answer | None:
    """Cases with an expected output are compared by lines, where nothing else is said."""
    if found.expected is None and any(case.expected for case in found.cases):
        return LinesAnswer()
    return found.expected


def roomy(found: Submission, given: Document) -> Redundancy:
    """Return the policy, with room for what it asks and for what is tried again, where that was left open.
    So a quorum of eight alone is a whole policy.
    """
    if not (given or found.public or found.retry):
        return found.redundancy
    policy, more = found.redundancy, _attempts(found)
    asked = {name: getattr(policy, name) for name, value in given.items() if value is not None}
    if found.public:  # the platform's own machines are trusted, unless a quorum is asked for
        usual = {"min_quorum": 2, "distinct": "owner", "adaptive": "min_quorum" not in asked}
        policy = replace(policy, **(usual | asked))
    target = asked.get("target_replicas", policy.min_quorum)
    successes, total = asked.get("max_success_replicas"), asked.get("max_total_replicas")
    if successes is None:
        successes = max(_USUAL.max_success_replicas, 2 * target)
        successes = max(target, min(successes, total or _MOST))
    if total is None:
        beside = _USUAL.max_total_replicas - _USUAL.max_success_replicas
        total = min(_MOST, max(_USUAL.max_total_replicas, successes + beside))
        total = max(total, min(_MOST, asked.get("max_error_replicas", 0)))
        total = min(_MOST, total + more)
    return replace(
        policy,
        target_replicas=target,
        max_success_replicas=successes,
        max_total_replicas=total,
        max_error_replicas=asked.get(
            "max_error_replicas", min(max(_USUAL.max_error_replicas, more), total)
        ),
    )


def _wider(policy: Redundancy, found: Submission) -> Redundancy:
    """Return the policy of a task that is tried once more, with room for other retries than it had."""
    more = _attempts(found)
    total = max(policy.max_total_replicas, min(_MOST, policy.max_success_replicas + more))
    errors = max(policy.max_error_replicas, min(_MOST, more))
    return replace(policy, max_total_replicas=total, max_error_replicas=errors)


def _attempts(found: Submission) -> int:
    return sum(rule.attempts for rule in found.retry.values())


# -- changes ---------------------------------------------------------------------------------


def _changed(task: Task, changes: Document, caps: Limits) -> Document:
    """Return a task as a document, with what is to be different. What stays is in it as structs."""
    spec = task.spec
    step = {name: getattr(spec.execute, name) for name in Step.__struct_fields__}
    for name in SHORT:
        if name in changes:
            step[name] = _merged(step[name], changes[name])
    rest = {name: value for name, value in changes.items() if name not in SHORT}
    if "source" in rest:
        rest["source"] = _new_source(spec, rest["source"])
    if isinstance(cases := rest.get("cases"), list):
        rest["cases"] = [case_with_limits(case, step) for case in cases]
    fields = {name: getattr(spec, name) for name in Spec.__struct_fields__}
    return {**fields, "priority": task.priority, **_checks(rest, caps), "execute": step}


def _merged(former: object, given: object) -> object:
    """Variables and limits are added to, or put in the place of, those that there are."""
    if not isinstance(given, dict):
        return given
    if isinstance(former, Limits):
        return {**msgspec.structs.asdict(former), **given}
    return {**former, **given} if isinstance(former, dict) else given


def _new_source(spec: Spec, given: Any) -> object:
    """Return the files, with those that are given in their places. A text stands for the program's only file,
    or for that which its language runs.
    """
    source = spec.source or Source()
    if is_content(given):
        main = preset(spec.language).file if spec.language else ""
        names = [main] if main in source.files else list(source.files)
        if len(names) != 1:
            raise Invalid(
                "It has not just one file. Name the one that is to be different: source.files.",
                field="source",
            )
        given = {"files": {names[0]: given}}
    files = given.get("files") if isinstance(given, dict) else None
    if not isinstance(files, dict) or not files:
        raise Invalid("Give the files that are to be different.", field="source.files")
    if source.zip and not files.keys() <= source.files.keys():
        raise Invalid("Its source is a zip. Submit it anew with another one.", field="source")
    packed = {"zip": source.zip} if source.zip else {}
    return {**packed, **given, "files": {**source.files, **files}}


# -- errors ----------------------------------------------------------------------------------


def _as_written(given: object, make: Callable[[], NewTask]) -> NewTask:
    """Call ``make`` and return its value. Its errors name the field where the submitter has it."""
    try:
        return make()
    except (Invalid, NotFound) as error:
        field = str(error.fields.get("field", ""))
        shown = written_path(field, given)
        if shown != field:
            error.fields["field"] = shown
            error.message = error.message.replace(field, shown, 1)
        raise


def written_path(field: str, given: Any) -> str:
    """Return the path of a field as a document in short form has it.

    >>> written_path("execute.limits.wall", {"limits": {"wall": -1}})
    'limits.wall'
    >>> written_path("source.files", {"source": "print(6 * 7)"})
    'source'
    """
    shown: list[str] = []
    parts = field.split(".")
    for part, following in zip(parts, [*parts[1:], ""], strict=True):
        if part == "execute" and following in SHORT and following in _fields(given):
            continue
        whole = is_content(given) or isinstance(_fields(given).get("zip"), FilePart)
        if whole and shown[-1:] == ["source"]:
            break
        shown.append(part)
        if isinstance(given, list):
            given = given[int(part)] if part.isdecimal() and int(part) < len(given) else None
        elif not part.isdecimal():  # a single check is not in a list
            given = _fields(given).get(part)
    return ".".join(shown)


# -- from a document to a struct -------------------------------------------------------------
#
# msgspec converts, but ignores unknown fields within unions and names no path into maps. So the document
# and the type are walked together first: unknown fields are refused with the name that was probably
# meant, and contents are taken in.

T = TypeVar("T", bound=msgspec.Struct)
Put = Callable[[object, str], Content]
"""Makes a content of what stands for one, at that path. Raises Invalid."""

_LONGEST_GUESS = 64
"""Characters of a name for which another one is proposed: to compare long ones takes long."""
_KINDS = {
    "int": "a whole number",
    "float": "a number",
    "str": "a text",
    "bool": "true or false",
    "array": "a list",
    "object": "an object",
}
_EXPECTED = re.compile(r"Expected `([^`]+)`(?:, got `([^`]+)`)?")
_MISSING = re.compile(r"Object missing required field `([^`]+)`")


class _How(NamedTuple):
    put: Put
    strict: bool


def converted(document: object, type_: type[T], put: Put, *, lax: bool = False) -> T:
    """Return the document as a struct. ``lax`` takes texts for numbers, as forms send them. Raises
    Invalid, naming the path, and what ``put`` raises.
    """
    how = _How(put, strict=not lax)
    found: T = _convert(_prepared(document, _shape_of(type_), "", how), type_, "", how)
    return found


def _convert(value: object, hint: Any, path: str, how: _How) -> Any:
    try:
        return msgspec.convert(value, hint, strict=how.strict)
    except msgspec.ValidationError as error:
        raise _in_plain_words(str(error), path) from error
    except RecursionError as error:
        raise Invalid("The document is nested too deeply. Nest it less.", field=path) from error


def no_contents(value: object, path: str) -> Content:
    """Refuse contents, for documents that have none."""
    raise Invalid(f"{path} cannot be {type(value).__name__}.", field=path)


# -- the walk --------------------------------------------------------------------------------

_Walk = Callable[[Any, str, _How], Any]


def _prepared(value: object, walk: _Walk | None, path: str, how: _How) -> object:
    return value if walk is None or value is None else walk(value, path, how)


@functools.cache
def _shape_of(hint: Any) -> _Walk | None:
    """Return the function that walks values of a type, or None if they hold nothing to check."""
    origin, args = typing.get_origin(hint), typing.get_args(hint)
    if origin is typing.Annotated:
        return _shape_of(args[0])
    if hint is Content:
        return lambda value, path, how: how.put(value, path)
    if isinstance(hint, type) and issubclass(hint, msgspec.Struct):
        return _struct(hint)
    if origin in (typing.Union, types.UnionType):
        return _union(args)
    if origin is tuple:
        return _list(_shape_of(args[0]))
    if isinstance(origin, type) and issubclass(origin, Mapping):
        return _map(args[1])
    return None


def _struct(type_: type[msgspec.Struct]) -> _Walk:
    hints = typing.get_type_hints(type_, include_extras=True)
    shapes = {name: _shape_of(hints[name]) for name in type_.__struct_fields__}
    if type_.__struct_config__.tag_field:
        shapes[type_.__struct_config__.tag_field] = None
    bounds = bounds_of(type_)

    def walk(value: Any, path: str, how: _How) -> Any:
        if not isinstance(value, dict):
            return value  # a struct that is ready, or what the conversion refuses
        found = {}
        for name, inner in value.items():
            if name not in shapes:
                raise _unknown(name, path, shapes)
            if isinstance(inner, list | dict) and name in bounds:
                _check_number(inner, bounds[name], _join(path, name))
            if inner is not None:  # as if it had been left out
                found[name] = _prepared(inner, shapes[name], _join(path, name), how)
        return found

    return walk


def _check_number(value: Sized, words: Mapping[str, Any], path: str) -> None:
    """Refuse too many items before each of them takes time."""
    most = words.get("maxItems", words.get("maxProperties"))
    if most is not None and len(value) > most:
        raise Invalid(f"{path} takes at most {most}.", field=path)


def _union(members: tuple[Any, ...]) -> _Walk | None:
    """Of structs the one of that type; else the one member that is to be looked at."""
    tagged = {
        member.__struct_config__.tag: _shape_of(member)
        for member in members
        if isinstance(member, type)
        and issubclass(member, msgspec.Struct)
        and member.__struct_config__.tag
    }
    if not tagged:
        return next((shape for member in members if (shape := _shape_of(member))), None)

    def walk(value: Any, path: str, how: _How) -> Any:
        if not isinstance(value, dict):
            return value
        tag = value.get("type")
        if not isinstance(tag, str) or tag not in tagged:
            known = ", ".join(map(str, tagged))
            field = _join(path, "type")
            raise Invalid(f"{field} must be one of {known}.", field=field)
        return _prepared(value, tagged[tag], path, how)

    return walk


def _list(inner: _Walk | None) -> _Walk | None:
    if inner is None:
        return None
    return lambda value, path, how: (
        [_prepared(one, inner, _join(path, str(n)), how) for n, one in enumerate(value)]
        if isinstance(value, list | tuple)
        else value
    )


def _map(hint: Any) -> _Walk | None:
    """Each value is converted by itself, since msgspec does not say which of them is wrong."""
    inner = _shape_of(hint)
    if inner is None:
        return None

    def walk(value: Any, path: str, how: _How) -> Any:
        if not isinstance(value, dict):
            return value
        found = {}
        for key, one in value.items():
            place = _join(path, key[:100])
            found[key] = _convert(_prepared(one, inner, place, how), hint, place, how)
        return found

    return walk


def _join(path: str, name: str) -> str:
    return f"{path}.{name}" if path else name


# -- what is wrong ---------------------------------------------------------------------------


def _unknown(name: str, path: str, known: Mapping[str, object]) -> Invalid:
    shown = _join(path, name[:100].encode("utf-8", "backslashreplace").decode())
    near = difflib.get_close_matches(name, known, 1) if len(name) <= _LONGEST_GUESS else []
    hint = f"Did you mean {near[0]}?" if near else f"There are: {', '.join(known)}."
    return Invalid(f"{shown}: there is no such field. {hint}", field=shown)


def _in_plain_words(said: str, within: str) -> Invalid:
    """Return the error of msgspec in words for people who write JSON."""
    what, _, place = said.rpartition(" - at `$") if " - at `$" in said else (said, "", "")
    inner = re.sub(r"\[(\d*)(?:\.\.\.)?\]", r".\1", place.rstrip("`")).strip(".")
    path = _join(within, inner) if inner else within
    if missing := _MISSING.match(what):
        field = _join(path, missing[1])
        return Invalid(f"{field} is needed. Add it.", field=field)
    if expected := _EXPECTED.match(what):
        kinds = [_KINDS.get(kind, kind) for kind in expected[1].split(" | ") if kind != "null"]
        got = _KINDS.get(expected[2] or "", expected[2] or "that")
        what = f"must be {' or '.join(kinds)}, not {got}"
    field = path or "The document"
    return Invalid(f"{field} {what}.", field=path)

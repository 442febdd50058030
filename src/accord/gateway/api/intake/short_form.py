"""Expands the short form of a task's document into the long form, that of a ``Spec``.

The short form has ``args``, ``env``, ``stdin`` and ``limits`` at the top level, a string as the source,
and names instead of objects. The forms can be mixed if no field is given twice.
"""

from __future__ import annotations

import functools
import io
from collections.abc import Callable, Container, Mapping
from typing import Any

import msgspec

from accord.core.grading.function_tests import (
    PYTHON_COMMAND,
    PYTHON_PROTOCOL,
)
from accord.core.lifecycle.admission import (
    normalize_paths,
)
from accord.core.model.errors import Invalid
from accord.core.model.languages import (
    PRESETS,
    CommandLine,
    Preset,
    parse_language,
)
from accord.core.model.limits import (
    DEFAULT_COMPILE_LIMITS,
    DEFAULT_EXECUTE_LIMITS,
    MIN_LIMITS,
    Limits,
    override_limits,
)
from accord.core.model.spec import (
    Assimilation,
)
from accord.gateway.api.intake.contents import FilePart, is_content
from accord.gateway.api.intake.retries import (
    SHORT_FORM_FIELDS,
    list_explicit_limits,
)

_INTERACTOR_WAIT_SECONDS = 5.0
"""Extra wall time for an interactive program, because the interactor's turns count as the program's
wall time.
"""
Document = dict[str, Any]


def require_object(document: object) -> Document:
    """Return the document without its null fields. Raises Invalid if it is not a JSON object."""
    if not isinstance(document, dict):
        raise Invalid(
            'A task is a JSON object. Send one, such as {"language": …, "source": …}.', field=""
        )
    return {name: value for name, value in document.items() if value is not None}


def expand_short_form(document: Document, caps: Limits, language: Preset | None = None) -> Document:
    """Expand a document to the shape of a Submission. Wrong types are left for the conversion to reject."""
    if "interactor" not in document and has_function_test(document.get("cases")):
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


def has_function_test(cases: object) -> bool:
    return isinstance(cases, list) and any(as_dict(case).get("test") is not None for case in cases)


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
            require_object(document["interactor"]), caps, "interactor."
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
    return expand_runnable(require_object(check), caps, f"{field}.")


def fill_case_limits(case: Any, execute: Any, caps: Limits, explicit: Container[str]) -> Any:
    """If a test case sets some limits, take the others from the execute step.

    ``explicit`` names the limits that the request gave for that step.
    """
    if not isinstance(case, dict) or not isinstance(case_limits := case.get("limits"), dict):
        return case
    step_limits = as_dict(as_dict(execute).get("limits"))
    return {**case, "limits": override_limits(step_limits, case_limits, caps, explicit)}


def as_dict(value: object) -> Document:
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

    language = language or resolve_language(expanded, field_prefix, lambda: PRESETS)
    run_command = language.run if language else ()
    if language is None and document.get("protocol") == PYTHON_PROTOCOL:
        run_command = PYTHON_COMMAND

    source = expanded.get("source")
    has_own_compile = bool(as_dict(expanded.get("compile")).get("command"))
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


def resolve_language(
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
    fields = as_dict(source)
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

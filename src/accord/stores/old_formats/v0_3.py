"""In version 0.3, a ``case_pack`` also held the problem, and a task did not record its explicit fields."""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

from accord.core.grading.case_pack import unpack_inline_cases
from accord.core.grading.function_tests import DEFAULT_TESTER
from accord.core.lifecycle.admission import active_preset
from accord.core.model.limits import DEFAULT_EXECUTE_LIMITS, Limits
from accord.core.model.result import inline_content
from accord.core.model.spec import ExpectedLines, Redundancy, Spec
from accord.core.model.task import ExplicitFields, to_case_bitmaps
from accord.stores.old_formats.values import Document

_ACCESS_FIELDS = ("owner", "reader", "samples", "sample_points", "show", "exam")
_INDEX_FIELDS = ("version", "assignment", "is_test_run")
_RECORD_FIELDS = ("submitted_by", "zip_fingerprint", "variant")
_AUTOGRADER_PACK = msgspec.to_builtins(inline_content(b"{}"), builtin_types=[bytes])
_TIME_LIMITS = frozenset({"cpu", "wall"})


def _rename_pack(case_pack: Document | None) -> bool:
    # In MongoDB, a later version has kept the old fields beside the new ones.
    if not case_pack or "content" in case_pack:
        return False
    case_pack["content"] = case_pack.pop("pack")
    return True


def split_case_pack(spec: Document) -> bool:
    """Move the fields of a spec's problem out of its ``case_pack``. Return whether the spec was old."""
    if not _rename_pack(spec.get("case_pack")):
        return False

    old = spec["case_pack"]
    if old["problem"]:
        spec["problem"] = {
            "name": old["problem"],
            **_select(old, _INDEX_FIELDS),
            "access": _select(old, _ACCESS_FIELDS),
            "record": _select(old, _RECORD_FIELDS),
        }
    if old.get("is_autograder"):  # its metadata took the place of the pack
        spec["problem"]["autograder_metadata"] = old["content"]
        old["content"] = _AUTOGRADER_PACK
    return True


def _select(fields: Document, names: tuple[str, ...]) -> Document:
    return {name: fields[name] for name in names if fields.get(name) is not None}


def convert_version(version: Document) -> None:
    """Convert the ``case_pack`` of a problem's version."""
    _rename_pack(version["case_pack"])


def guess_explicit_fields(spec: Spec) -> ExplicitFields:
    """Return the fields that differ from their defaults. A retry with changes would reset all others."""
    limits = spec.execute.limits
    paths = [f"limits.{name}" for name in _list_changed_limits(limits, DEFAULT_EXECUTE_LIMITS)]
    paths += [f"redundancy.{name}" for name in _list_changed(spec.redundancy, Redundancy())]
    if active_preset(spec) is None:
        paths.append("compile.command")
    if spec.expected not in (None, ExpectedLines()):
        paths.append("expected")
    if spec.interactor and replace(spec.interactor, isolated=None) != DEFAULT_TESTER:
        paths.append("interactor")

    # Unpacking is slow, and only test cases with limits of their own matter.
    is_packed = spec.case_pack and spec.case_pack.limits
    cases = unpack_inline_cases(spec).cases if is_packed else spec.cases
    case_limits = (_list_changed_limits(case.limits or limits, limits) for case in cases)
    return ExplicitFields(paths=tuple(sorted(paths)), case_limits=to_case_bitmaps(case_limits))


def _list_changed_limits(limits: Limits, defaults: Limits) -> set[str]:
    names = _list_changed(limits, defaults)
    return names | _TIME_LIMITS if names & _TIME_LIMITS else names  # either would move the other


def _list_changed(value: msgspec.Struct, default: msgspec.Struct) -> set[str]:
    if value == default:
        return set()
    names = value.__struct_fields__
    return {name for name in names if getattr(value, name) != getattr(default, name)}

"""Converts the documents of version 0.3 and earlier, where defaults for new fields are not enough.

Version 0.4 did not rewrite them, so its stores and backups still hold such documents.

Their ``case_pack`` also held what is now ``Spec.problem``. Reading it as a ``CasePackRef`` would drop
those fields, and so reveal hidden test cases. That cannot happen, because the required field ``pack`` was
renamed: such a document decodes only after this conversion, and an older version cannot decode a new one.
"""

from __future__ import annotations

import hashlib
from typing import Any

_PACK_FIELDS = (
    "case_count",
    "points",
    "score_limit",
    "limits",
    "check_seconds",
    "interactor_memory",
    "checker_languages",
    "checker_selectors",
    "source_name",
)
_ACCESS_FIELDS = ("owner", "reader", "samples", "sample_points", "show", "exam")
_INDEX_FIELDS = ("version", "assignment", "is_test_run")
_AUTOGRADER_PACK = {"digest": hashlib.sha256(b"{}").hexdigest(), "size": 2, "inline": b"{}"}

_Map = dict[str, Any]


def needs_upgrade(error: Exception) -> bool:
    """Return whether msgspec's validation error is that of an old document.

    Others are not converted, because untyped decoding of untrusted bytes can take much memory.
    """
    return str(error).endswith(".case_pack`")


def upgrade_document(value: Any) -> Any:
    """Return untyped msgpack values in the present format. Those already in it are unchanged."""
    if isinstance(value, list):
        return [upgrade_document(item) for item in value]
    if not isinstance(value, dict):
        return value
    if "case_pack" not in value and "execute" not in value:
        return {key: upgrade_document(item) for key, item in value.items()}
    old = value.get("case_pack")
    if not isinstance(old, dict) or "pack" not in old or "content" in old:
        return value
    if "execute" in value:
        return value | _split_case_pack(dict(old))
    return value | {"case_pack": old | {"content": old["pack"]}}


def _split_case_pack(old: _Map) -> _Map:
    """Return the fields of a spec that replace its old ``case_pack``, which is emptied."""
    content = old.pop("pack")
    case_pack = _take(old, _PACK_FIELDS) | {"content": content}
    if not (name := old.pop("problem", "")):
        return {"case_pack": case_pack}
    problem = {"name": name, **_take(old, _INDEX_FIELDS), "access": _take(old, _ACCESS_FIELDS)}
    if old.pop("is_autograder", False):
        problem["autograder_metadata"] = content
        case_pack["content"] = _AUTOGRADER_PACK
    problem["record"] = {key: item for key, item in old.items() if isinstance(item, str)}
    return {"case_pack": case_pack, "problem": problem}


def _take(fields: _Map, names: tuple[str, ...]) -> _Map:
    return {name: fields.pop(name) for name in names if name in fields}

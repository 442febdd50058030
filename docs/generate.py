"""Writes the tables of the reference that follow from the code, between their markers.

``python docs/generate.py`` rewrites them; ``--check`` only says (exit code 1) which are out of date.
A page holds ``<!-- table: NAME -->`` and ``<!-- end -->``; what lies between is ours. The sample of a
configuration file is ours as a whole.
"""

from __future__ import annotations

import itertools
import re
import sys
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import typer.main

from accord import config
from accord.cli import settings
from accord.core.model import errors, failures, languages, limits
from accord.entrypoints import gateway_apps
from accord.entrypoints.cli import build_app
from accord.gateway.api.intake.schemas import schemas
from accord.metrics import catalog

DOCS = Path(__file__).parent
SAMPLE = DOCS / "reference" / "accord.toml"


def table(head: list[str], rows: list[list[str]]) -> str:
    """A Markdown table."""
    lines = ["| " + " | ".join(row) + " |" for row in [head, ["---"] * len(head), *rows]]
    return "\n".join(lines)


def spelled(value: object) -> str:
    """A default as TOML would have it."""
    if isinstance(value, bool):
        return f"`{str(value).lower()}`"
    if isinstance(value, tuple):
        return "`[]`" if not value else f"`{list(value)}`"
    return f'`"{value}"`' if isinstance(value, str) else f"`{value}`"


def configuration() -> str:
    """Every setting with its default and meaning."""
    parts = []
    for group, found in itertools.groupby(settings.settings(), lambda one: one.group):
        rows = [[f"`{one.name}`", spelled(one.default), one.meaning] for one in found]
        title = f"### `[{group}]`\n\n" if group else ""
        parts.append(title + table(["setting", "default", "meaning"], rows))
    return "\n\n".join(parts)


def error_codes() -> str:
    """Every error with what it means."""
    rows = [
        [f"`{code}`", "yes" if cls.retry else "no", " ".join((cls.__doc__ or "").split())]
        for code, cls in sorted(errors.all_errors().items())
    ]
    return table(["code", "worth repeating unchanged", "meaning"], rows)


def failure_codes() -> str:
    """What fails as what, and by which code."""
    rows = [
        [
            str(known.by),
            _shown(known),
            f"`{known.fails_as}`",
            f"`{known.code}`",
            known.meaning,
        ]
        for known in (*failures.FAILURES, failures.NETWORK_OFF)
    ]
    return table(["told by", "which", "class", "code", "meaning"], rows)


def _shown(known: failures.FailureKind) -> str:
    says = f", saying “{known.says}”" if known.says else ""
    return f"`{known.what}`{says}"


def limit_values() -> str:
    """Defaults, caps and floors."""
    docs = config.field_docs(limits.Limits)
    rows = [
        [
            f"`{f}`",
            *(
                str(getattr(x, f))
                for x in (
                    limits.EXECUTE_DEFAULTS,
                    limits.COMPILE_DEFAULTS,
                    limits.CAPS,
                    limits.FLOORS,
                )
            ),
            docs[f],
        ]
        for f in limits.Limits.__struct_fields__
    ]
    return table(["limit", "execute", "compile", "cap", "floor", "meaning"], rows)


def presets() -> str:
    """The languages."""
    rows = [
        [
            f"`{p.name}`",
            p.title,
            f"`{p.file}`",
            f"`{' '.join(p.compile)}`" if p.compile else "",
            f"`{' '.join(p.run)}`",
        ]
        for p in languages.PRESETS.values()
    ]
    return table(["language", "", "file", "compile", "run"], rows)


def metric_names() -> str:
    """Every metric, by who offers it."""
    parts = []
    for source, found in itertools.groupby(catalog.METRICS, lambda one: one.source):
        rows = [
            [f"`{m.name}`", m.kind.value, " ".join(f"`{label}`" for label in m.labels), m.help]
            for m in found
        ]
        head = ["metric", "type", "labels", "meaning"]
        parts.append(f"## Of {'an' if source[0] == 'e' else 'a'} {source}\n\n{table(head, rows)}")
    return "\n\n".join(parts)


def commands() -> str:
    """The command line, as its own help has it."""
    return "\n\n".join(_of_group(typer.main.get_command(build_app()), "accord"))


def _of_group(group: Any, path: str) -> list[str]:
    parts = []
    for name, command in group.commands.items():
        if hasattr(command, "commands"):
            parts += _of_group(command, f"{path} {name}")
        elif not command.hidden:
            parts.append(_of_command(command, f"{path} {name}"))
    return parts


def _of_command(command: Any, path: str) -> str:
    arguments = [p for p in command.params if p.param_type_name == "argument"]
    usage = " ".join(p.name.upper() + ("…" if p.nargs != 1 else "") for p in arguments)
    rows = [
        [", ".join(f"`{o}`" for o in [*p.opts, *p.secondary_opts]), p.help or ""]
        for p in command.params
        if p.param_type_name == "option" and not p.hidden
    ]
    about, *examples = re.split(r"\n\s*Examples?:", command.help or "")
    shown = "".join(f"\n\n```sh\n{_plain(e)}\n```" for e in examples)
    options = "\n\n" + table(["option", "meaning"], rows) if rows else ""
    return f"## `{f'{path} {usage}'.strip()}`\n\n{about.strip()}{shown}{options}"


def _plain(text: str) -> str:
    return "\n".join(line.strip() for line in text.splitlines() if line.strip())


_BY_WORDS = {"Content", "Secret", "Limits", "BatchIn", "AxisIn", "TasksIn", "Edit"}
"""Schemas that are told by words, or on pages of their own."""
_OF_PROBLEMS = ("Problem", "Group", "Audience", "ProblemSubmission")


def task_fields() -> str:
    """Everything that the document of a task may have."""
    return _fields_of(
        name for name in schemas(gateway_apps.APPS) if name not in {*_BY_WORDS, *_OF_PROBLEMS}
    )


def problem_fields() -> str:
    """Everything that the document of a problem, or of a submission to one, may have."""
    own = "|".join(name.lower() for name in _OF_PROBLEMS)
    return re.sub(rf"\(#(?!(?:{own})\))", "(tasks.md#", _fields_of(_OF_PROBLEMS))


def _fields_of(names: Iterable[str]) -> str:
    """The fields of documents, from the schemas of the API."""
    found, parts = schemas(gateway_apps.APPS), []
    for name in names:
        schema = found[name]
        about = " ".join(schema.get("description", "").split())
        rows = [
            [f"`{field}`", _value(value), value.get("description", "")]
            for field, value in schema["properties"].items()
        ]
        fields = f"\n\n{table(['field', 'value', 'meaning'], rows)}" if rows else ""
        parts.append(f"## {name}\n\n{about}{fields}")
    return "\n\n".join(parts)


_KINDS = {"string": "text", "integer": "whole number", "boolean": "true or false"}


def _value(schema: dict[str, Any]) -> str:
    """What may stand in a field, in a few words."""
    if "$ref" in schema:
        name = schema["$ref"].rpartition("/")[2]
        page = {"Content": "#contents", "Limits": "limits.md", "Secret": "#secrets"}
        return f"[{name}]({page.get(name, f'#{name.lower()}')})"
    if any_ := schema.get("anyOf"):
        told = [_value(each) for each in any_ if each.get("type") != "null"]
        return " or ".join(dict.fromkeys(told))
    if known := schema.get("enum"):
        return " or ".join(f"`{each}`" for each in known if each != "")
    kind = schema.get("type", "anything")
    if kind == "array":
        return f"list of {_value(schema['items'])}" if schema.get("items") else "list"
    if kind == "object":
        inner = schema.get("additionalProperties")
        return f"object of {_value(inner)}" if isinstance(inner, dict) else "object"
    return _KINDS.get(kind, kind)


TABLES: dict[str, Callable[[], str]] = {
    "task": task_fields,
    "problem": problem_fields,
    "commands": commands,
    "configuration": configuration,
    "errors": error_codes,
    "failures": failure_codes,
    "limits": limit_values,
    "languages": presets,
    "metrics": metric_names,
}


def regenerate(text: str) -> str:
    """The page with its tables as the code has them."""

    def fill(match: re.Match[str]) -> str:
        return f"<!-- table: {match[1]} -->\n{TABLES[match[1]]()}\n<!-- end -->"

    return re.sub(r"<!-- table: (\w+) -->.*?<!-- end -->", fill, text, flags=re.DOTALL)


def main(arguments: list[str]) -> int:
    """Rewrite, or check."""
    stale = []
    for page in [*sorted(DOCS.rglob("*.md")), SAMPLE]:
        text = page.read_text(encoding="utf-8") if page.exists() else ""
        fresh = settings.sample() if page == SAMPLE else regenerate(text)
        if fresh != text:
            stale.append(page)
            if "--check" not in arguments:
                page.write_text(fresh, encoding="utf-8")
    for page in stale:
        state = "out of date" if "--check" in arguments else "rewritten"
        sys.stdout.write(f"{page.relative_to(DOCS)}: {state}\n")
    return 1 if stale and "--check" in arguments else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

"""Generates the reference tables from the code.

``python docs/generate.py`` rewrites them; ``--check`` only lists outdated pages and exits with 1.
Everything between ``<!-- table: NAME -->`` and ``<!-- end -->`` is generated, as is the whole sample
configuration file.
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
from accord.entrypoints import settings as app_settings
from accord.entrypoints.cli import build_app
from accord.gateway.api.intake.schemas import request_schemas
from accord.metrics import catalog

DOCS_DIR = Path(__file__).parent
SAMPLE_CONFIG_PATH = DOCS_DIR / "reference" / "accord.toml"


def markdown_table(header: list[str], rows: list[list[str]]) -> str:
    """A Markdown table."""
    lines = ["| " + " | ".join(row) + " |" for row in [header, ["---"] * len(header), *rows]]
    return "\n".join(lines)


def format_default(value: object) -> str:
    """Format a default value as TOML in a Markdown code span."""
    if isinstance(value, bool):
        return f"`{str(value).lower()}`"
    if isinstance(value, tuple):
        return "`[]`" if not value else f"`{list(value)}`"
    return f'`"{value}"`' if isinstance(value, str) else f"`{value}`"


def render_settings() -> str:
    """Every setting with its default and meaning."""
    parts = []
    for group, group_settings in itertools.groupby(
        settings.iter_settings(), lambda setting: setting.group
    ):
        rows = [
            [
                f"`{setting.name}`",
                format_default(setting.with_unit(setting.default)),
                setting.description,
            ]
            for setting in group_settings
        ]
        title = f"## `[{group}]`\n\n" if group else ""
        parts.append(title + markdown_table(["setting", "default", "meaning"], rows))
    return "\n\n".join(parts)


def render_error_codes() -> str:
    """Every error with what it means."""
    rows = [
        [f"`{code}`", "yes" if cls.retryable else "no", " ".join((cls.__doc__ or "").split())]
        for code, cls in sorted(errors.errors_by_code().items())
    ]
    return markdown_table(["code", "retryable", "meaning"], rows)


def render_failure_codes() -> str:
    """The class and code of each recognized failure."""
    rows = [
        [
            str(kind.source),
            _format_failure_trigger(kind),
            f"`{kind.failure_class}`",
            f"`{kind.code}`",
            kind.description,
        ]
        for kind in (*failures.FAILURE_KINDS, failures.NETWORK_OFF)
    ]
    return markdown_table(["detected by", "trigger", "class", "code", "meaning"], rows)


def _format_failure_trigger(kind: failures.FailureKind) -> str:
    suffix = f", with the message “{kind.message_contains}”" if kind.message_contains else ""
    return f"`{kind.key}`{suffix}"


def render_limits() -> str:
    """Defaults, caps and minimums."""
    docs = config.field_docs(limits.Limits)
    rows = [
        [
            f"`{f}`",
            *(
                limits.format_limit(f, getattr(x, f))
                for x in (
                    limits.DEFAULT_EXECUTE_LIMITS,
                    limits.DEFAULT_COMPILE_LIMITS,
                    limits.DEFAULT_MAX_LIMITS,
                    limits.MIN_LIMITS,
                )
            ),
            docs[f],
        ]
        for f in limits.Limits.__struct_fields__
    ]
    return markdown_table(["limit", "execute", "compile", "cap", "minimum", "meaning"], rows)


def render_languages() -> str:
    """The languages."""
    rows = [
        [
            f"`{p.name}`",
            p.title,
            "conda-forge" if p.install.conda else "Debian",
            f"`{p.file}`",
            f"`{' '.join(p.compile)}`" if p.compile else "",
            f"`{' '.join(p.run)}`",
        ]
        for p in languages.PRESETS.values()
    ]
    return markdown_table(["language", "name", "packages", "file", "compile", "run"], rows)


def render_metrics() -> str:
    """Every metric, grouped by the service that exports it."""
    parts = []
    for source, metrics in itertools.groupby(catalog.METRICS, lambda metric: metric.source):
        rows = [
            [f"`{m.name}`", m.kind.value, " ".join(f"`{label}`" for label in m.labels), m.help]
            for m in metrics
        ]
        header = ["metric", "type", "labels", "meaning"]
        parts.append(f"## {source.capitalize()} metrics\n\n{markdown_table(header, rows)}")
    return "\n\n".join(parts)


def render_commands() -> str:
    """Every command with the first paragraph of its help."""
    rows = _list_commands(typer.main.get_command(build_app()), "accord")
    return markdown_table(["command", "purpose"], rows)


def _list_commands(group: Any, path: str) -> list[list[str]]:
    rows = []
    for name, command in group.commands.items():
        if hasattr(command, "commands"):
            rows += _list_commands(command, f"{path} {name}")
        elif not command.hidden:
            summary = command.help.strip().split("\n\n")[0]
            rows.append([f"`{path} {name}`", " ".join(summary.split())])
    return rows


_SCHEMAS_DOCUMENTED_ELSEWHERE = {
    "Content",
    "Secret",
    "Limits",
    "BatchIn",
    "AxisIn",
    "TasksIn",
    "Edit",
}
"""Schemas that are described in prose or on their own pages."""
_VARIANT_TABLES = {
    r".*Comparator": "[Comparator](../howto/research/redundancy.md#comparators)",
    r".*Format|CheckerProgram": "[Check](checks.md#format-checks)",
    r"Expected.*|CustomChecker": "[Expected](checks.md#expected-output)",
}
"""By a pattern of schema names, the link to the table that describes those schemas side by side."""
_PROBLEM_SCHEMAS = ("Problem", "Group", "IncludedCode", "Runnable", "Audience", "ProblemSubmission")


def render_task_fields() -> str:
    """Every field of a task spec."""
    return _render_schemas(
        name
        for name in request_schemas(gateway_apps.APPS)
        if name not in {*_SCHEMAS_DOCUMENTED_ELSEWHERE, *_PROBLEM_SCHEMAS}
        and not _find_variant_table(name)
    )


def _find_variant_table(name: str) -> str | None:
    links = (link for pattern, link in _VARIANT_TABLES.items() if re.fullmatch(pattern, name))
    return next(links, None)


def render_problem_fields() -> str:
    """Every field of a problem and of a submission."""
    local_anchors = "|".join(name.lower() for name in _PROBLEM_SCHEMAS)
    return re.sub(rf"\(#(?!(?:{local_anchors})\))", "(tasks.md#", _render_schemas(_PROBLEM_SCHEMAS))


def _render_schemas(names: Iterable[str]) -> str:
    """The fields of documents, from the schemas of the API."""
    all_schemas, parts = request_schemas(gateway_apps.APPS), []
    for name in names:
        schema = all_schemas[name]
        description = " ".join(schema.get("description", "").split())
        properties = schema["properties"]
        short_form = all_schemas["Step"]["properties"].keys() - {"command"}
        if name != "Step" and short_form <= properties.keys():
            description += " It also accepts the [fields](#step) of `execute`, except `command`."
            properties = {key: value for key, value in properties.items() if key not in short_form}
        rows = [
            [f"`{field}`", _describe_type(value), value.get("description", "")]
            for field, value in properties.items()
        ]
        fields = f"\n\n{markdown_table(['field', 'type', 'meaning'], rows)}" if rows else ""
        parts.append(f"## {name}\n\n{description}{fields}")
    return "\n\n".join(parts)


def _describe_type(schema: dict[str, Any]) -> str:
    """Describe a JSON schema's type in a few words."""
    if "$ref" in schema:
        name = schema["$ref"].rpartition("/")[2]
        page = {"Content": "#contents", "Limits": "limits.md", "Secret": "#secrets"}
        return _find_variant_table(name) or f"[{name}]({page.get(name, f'#{name.lower()}')})"
    if any_of := schema.get("anyOf"):
        alternatives = [_describe_type(option) for option in any_of if option.get("type") != "null"]
        return " or ".join(dict.fromkeys(alternatives))
    if enum_values := schema.get("enum"):
        return " or ".join(f"`{option}`" for option in enum_values if option != "")
    kind = schema.get("type", "any")
    if kind == "array":
        if not schema.get("items"):
            return "list"
        item_type = _describe_type(schema["items"])
        return f"list of ({item_type})" if " or " in item_type else f"list of {item_type}"
    if kind == "object":
        value_schema = schema.get("additionalProperties")
        return (
            f"object of {_describe_type(value_schema)}"
            if isinstance(value_schema, dict)
            else "object"
        )
    return str(kind)


TABLES: dict[str, Callable[[], str]] = {
    "task": render_task_fields,
    "problem": render_problem_fields,
    "commands": render_commands,
    "configuration": render_settings,
    "errors": render_error_codes,
    "failures": render_failure_codes,
    "limits": render_limits,
    "languages": render_languages,
    "metrics": render_metrics,
}


def regenerate(text: str) -> str:
    """Return the page with its generated tables updated."""

    def fill(match: re.Match[str]) -> str:
        return f"<!-- table: {match[1]} -->\n{TABLES[match[1]]()}\n<!-- end -->"

    return re.sub(r"<!-- table: (\w+) -->.*?<!-- end -->", fill, text, flags=re.DOTALL)


def main(arguments: list[str]) -> int:
    """Regenerate the pages, or with ``--check`` list the outdated ones. Return the exit code."""
    stale = []
    app_settings.register()
    for page in [*sorted(DOCS_DIR.rglob("*.md")), SAMPLE_CONFIG_PATH]:
        text = page.read_text(encoding="utf-8") if page.exists() else ""
        fresh = settings.sample_config() if page == SAMPLE_CONFIG_PATH else regenerate(text)
        if fresh != text:
            stale.append(page)
            if "--check" not in arguments:
                page.write_text(fresh, encoding="utf-8")
    for page in stale:
        state = "out of date" if "--check" in arguments else "rewritten"
        sys.stdout.write(f"{page.relative_to(DOCS_DIR)}: {state}\n")
    return 1 if stale and "--check" in arguments else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

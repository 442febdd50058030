"""The form that starts a parameter sweep: a batch that runs one program for each combination of values."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from flask import Blueprint, redirect, render_template, request, url_for
from werkzeug.datastructures import MultiDict
from werkzeug.wrappers import Response

from accord.core.lifecycle.batch import Batch
from accord.core.model.errors import AccordError, Invalid
from accord.core.model.languages import PRESETS
from accord.core.model.limits import DEFAULT_EXECUTE_LIMITS
from accord.core.model.parameter_syntax import format_parameter, parse_parameters
from accord.core.model.parameters import placeholder_names
from accord.core.model.spec import Spec
from accord.core.model.user import Role
from accord.gateway.api.batches import create_sweep, get_batch
from accord.gateway.http.auth import current_caller
from accord.gateway.http.errors import STATUS_BY_CODE
from accord.gateway.web.pages import forms
from accord.gateway.web.widgets.language_menu import list_language_options

_MAX_PARAMETERS_CHARS = 64 * 1024
_OTHER_FIELDS = sorted(
    set(Spec.__struct_fields__)
    - {"language", "source", "compile", "execute", "outputs"}
    - {"requires", "redundancy", "toolchain", "checker_toolchains"}  # the server fills these in
)
"""The fields of a task that the form lacks."""
_EXAMPLE = {
    "language": "python",
    "source": """import random
import sys

samples, seed = int(sys.argv[1]), int(sys.argv[2])
random.seed(seed)
hits = sum(random.random() ** 2 + random.random() ** 2 < 1 for _ in range(samples))
print(4 * hits / samples)
""",
    "parameters": "samples=100,10000,100000\nseed=1..5",
    "args": "{samples}\n{seed}",
}

blueprint = Blueprint("sweep", __name__, url_prefix="/batches/new")


@blueprint.get("")
def form() -> str:
    """Show the form, filled in from the sweep that ``batch`` names, or else with an example."""
    current_caller().require_role(Role.SUBMITTER)
    if not (reference := request.args.get("batch")):
        return _render_form(MultiDict(_EXAMPLE), None)
    values, left_out = _describe_sweep(get_batch(reference).batch)
    return _render_form(MultiDict(values), None, left_out)


def _describe_sweep(batch: Batch) -> tuple[dict[str, str], list[str]]:
    """Return the form's values, and the names of the settings that it cannot hold. Raises Invalid."""
    if (template := batch.template) is None:
        raise Invalid("This batch is a list of tasks, and has no template to edit.")
    spec = template.spec
    definitions = [format_parameter(axis) for axis in batch.axes]
    values = forms.describe_program(template) | {
        "language": spec.language or "",
        "name": batch.name,
        "outputs": "\n".join(spec.outputs),
        "parameters": "\n".join(filter(None, definitions)),
    }

    preset = PRESETS.get(spec.language or "")
    defaults = Spec(execute=spec.execute)
    explicit = template.explicit.paths if template.explicit else ()
    differs = {name: getattr(spec, name) != getattr(defaults, name) for name in _OTHER_FIELDS}
    differs |= {name: name not in values for name in ("source", "stdin", "args")}
    differs |= {path: path.removeprefix("limits.") not in values for path in explicit}
    differs |= {
        "parameters": not all(definitions),
        "command": preset is None or spec.execute.command != preset.run,
        "compile.args": bool(spec.compile and spec.compile.args),
        "language version": bool(spec.requires.language_version),
        "env": bool(spec.execute.env),
        "labels": bool(template.labels or batch.labels),
        "reduce": batch.reduce is not None,
    }
    return values, [name for name, is_lost in differs.items() if is_lost]


@blueprint.post("")
def submit() -> Response | tuple[str, int]:
    """Create the batch and redirect to it, or show the form again with the error."""
    try:
        batch = create_sweep(_parse_form(request.form))
    except AccordError as error:
        return _render_form(request.form, error.message), STATUS_BY_CODE.get(error.code, 500)
    return redirect(url_for("web.batches.show", batch_id=batch.id), 303)


def _render_form(
    values: MultiDict[str, str], error: str | None, left_out: Sequence[str] = ()
) -> str:
    return render_template(
        "sweep.html",
        languages=list_language_options(),
        values=values,
        error=error,
        left_out=left_out,
        limits=forms.format_limits(DEFAULT_EXECUTE_LIMITS),
        had_files=any(file.filename for file in request.files.getlist("files")),
    )


def _parse_form(form: MultiDict[str, str]) -> dict[str, Any]:
    """Convert the form to a batch document. Raises Invalid."""
    template = forms.parse_program(request) | {
        "args": forms.parse_arguments(form),
        "limits": forms.parse_limits(form),
        "outputs": _split_lines(form.get("outputs", "")),
    }
    if form.get("stdin"):
        template["stdin"] = forms.normalize_newlines(form["stdin"])
    return {
        "name": form.get("name", ""),
        "template": template,
        "parameters": _parse_used_parameters(form),
    }


def _parse_used_parameters(form: MultiDict[str, str]) -> dict[str, dict[str, Any]]:
    text = form.get("parameters", "")
    if len(text) > _MAX_PARAMETERS_CHARS:
        raise Invalid("The parameters are too long. Send a table with accord batch submit --csv.")
    if not (parameters := parse_parameters(_split_lines(text))):
        raise Invalid("Give at least one parameter, such as n=1..100.")
    used = set(placeholder_names(f"{form.get('args', '')}\n{form.get('stdin', '')}"))
    if unused := next((name for name in parameters if name not in used), None):
        raise Invalid(
            f"The program never gets the parameter {unused}. Write {{{unused}}} in its arguments or "
            "its input."
        )
    if (
        unknown := set(placeholder_names(form.get("args", "").replace("{{", "")))
        - parameters.keys()
    ):
        name = min(unknown)
        raise Invalid(f"The arguments have {{{name}}}, but there is no parameter {name}. Add it.")
    return parameters


def _split_lines(text: str) -> list[str]:
    return [line.strip() for line in text.splitlines() if line.strip()]

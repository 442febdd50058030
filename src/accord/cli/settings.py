"""Every setting as an option, a variable and a line of TOML, made from the structs of ``config``."""

from __future__ import annotations

import inspect
import json
import textwrap
from collections.abc import Callable, Container, Iterator, Sequence
from typing import Annotated, Any

import msgspec
import typer

from accord import config

ANY_OPTION: dict[str, object] = {"ignore_unknown_options": True, "allow_extra_args": True}
"""Click's context settings for a command that takes every setting as an option."""
ANY_OPTION_OWN_HELP: dict[str, object] = {**ANY_OPTION, "help_option_names": []}
"""The same for a command that handles ``--help`` itself."""
_KINDS = {int: "INTEGER", float: "NUMBER", str: "TEXT"}
_WIDTH = 96


class Setting(msgspec.Struct, frozen=True, kw_only=True):
    """One setting."""

    group: str
    """Empty for those that are in none."""
    name: str
    kind: Any
    default: Any
    meaning: str

    @property
    def option(self) -> str:
        """Its name on the command line."""
        return "--" + "-".join(filter(None, (self.group, self.name))).replace("_", "-")

    @property
    def variable(self) -> str:
        """Its name in the environment."""
        return "_".join(filter(None, ("ACCORD", self.group, self.name))).upper()


def groups() -> dict[str, type[msgspec.Struct]]:
    fields = msgspec.structs.fields(config.Settings)
    return {f.name: f.type for f in fields if isinstance(f.default, msgspec.Struct)}


def settings(chosen: Sequence[str] | None = None) -> Iterator[Setting]:
    """The settings of these groups, else all of them, those in no group first."""
    known, defaults = groups(), config.Settings()
    if chosen is None:
        yield from _of("", defaults, but=known)
    for group in known if chosen is None else chosen:
        yield from _of(group, getattr(defaults, group))


def _of(group: str, defaults: msgspec.Struct, but: Container[str] = ()) -> Iterator[Setting]:
    meanings = config.field_docs(type(defaults))
    for field in msgspec.structs.fields(defaults):
        if field.name not in but:
            yield Setting(
                group=group,
                name=field.name,
                kind=field.type,
                default=getattr(defaults, field.name),
                meaning=meanings[field.name],
            )


def parse(
    arguments: Sequence[str], chosen: Sequence[str], command: Callable[..., Any], prog_name: str
) -> Any:
    """Run ``command`` with its own options of these arguments, and all of these groups' settings as
    its argument ``given`` (``{"gateway": {"port": "7100"}}``). Its help has a section for each group.

    They are made only now, so that no other command waits for them.
    """
    offered = [one for one in settings(chosen) if (one.group, one.name) != ("node", "role")]
    names = {f"{one.group}__{one.name}": one for one in offered}

    def run(**values: Any) -> Any:
        given: dict[str, dict[str, Any]] = {}
        for name, one in names.items():
            value = values.pop(name)
            if value is not None:
                text = value if isinstance(value, bool) else config.from_text(one.kind, value)
                given.setdefault(one.group, {})[one.name] = text
        return command(given=given, **values)

    own = inspect.signature(command, eval_str=True).parameters.values()
    parameters = [p for p in own if p.name != "given"]
    parameters += [_parameter(name, one) for name, one in names.items()]
    run.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]  # as inspect has it
    run.__annotations__ = {}
    run.__doc__ = command.__doc__
    app = typer.Typer(
        add_completion=False,
        pretty_exceptions_enable=False,
        context_settings={"help_option_names": ["-h", "--help"]},
    )
    app.command()(run)
    return app(list(arguments), prog_name=prog_name, standalone_mode=False)


def _parameter(name: str, one: Setting) -> inspect.Parameter:
    switch = one.kind is bool
    default = "" if one.default in ("", (), False) else f" (default: {one.default})"
    flags = (f"{one.option}/--no{one.option[1:]}",) if switch else (one.option,)
    option = typer.Option(
        *flags,
        help=one.meaning.replace("``", "") + default,
        metavar=None if switch else _KINDS.get(one.kind, "LIST"),
        show_default=False,
        rich_help_panel=one.group,
    )
    return inspect.Parameter(
        name,
        inspect.Parameter.KEYWORD_ONLY,
        default=None,
        annotation=Annotated[bool | None if switch else str | None, option],
    )


def sample() -> str:
    """A file with every setting at its default."""
    lines = [
        "# Every setting of Accord at its default. Keep only the settings that you change.",
        "# The environment says the same as ACCORD_GROUP_SETTING, the command line as --group-setting.",
    ]
    group = ""
    for one in settings():
        if one.group != group:
            group = one.group
            about = " ".join((groups()[group].__doc__ or "").split())
            lines += ["", "", *_comment(about), f"[{group}]"]
        lines += ["", *_comment(one.meaning), f"{one.name} = {_toml(one.default)}"]
    return "\n".join(lines) + "\n"


def _comment(text: str) -> list[str]:
    return [f"# {line}" for line in textwrap.wrap(text.replace("``", ""), _WIDTH)]


def _toml(value: Any) -> str:
    return json.dumps(list(value) if isinstance(value, tuple) else value, ensure_ascii=False)

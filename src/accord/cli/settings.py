"""Derives command line options, environment variable names and sample TOML from the ``config`` structs."""

from __future__ import annotations

import inspect
import json
import textwrap
from collections.abc import Callable, Container, Iterator, Sequence
from typing import Annotated, Any, get_args, get_origin

import msgspec
import typer

from accord import config
from accord.cli.flags import PlainFlagsCommand
from accord.cli.short_help import with_short_help
from accord.core.model.units import format_exact_size

_METAVARS = {int: "INTEGER", float: "NUMBER", str: "TEXT"}
_COMMENT_WIDTH_CHARS = 96


class Setting(msgspec.Struct, frozen=True, kw_only=True):
    """Metadata of one configuration setting."""

    group: str
    """The name of the setting's group. Empty for top-level settings."""
    name: str
    value_type: Any
    default: Any
    description: str

    @property
    def option(self) -> str:
        """The name of the command line option."""
        return "--" + "-".join(filter(None, (self.group, self.name))).replace("_", "-")

    def with_unit(self, value: Any) -> Any:
        """Return a value of this setting as a user would write it: a size with its unit."""
        is_in_bytes = config.find_size_unit(self.group, self.name) == ""
        return format_exact_size(value) if is_in_bytes and value else value

    @property
    def env_var(self) -> str:
        """The name of the environment variable."""
        return "_".join(filter(None, ("ACCORD", self.group, self.name))).upper()


def setting_groups() -> dict[str, type[msgspec.Struct]]:
    fields = msgspec.structs.fields(config.settings_schema())
    return {f.name: f.type for f in fields if isinstance(f.default, msgspec.Struct)}


def iter_settings(group_names: Sequence[str] | None = None) -> Iterator[Setting]:
    """Yield the settings of the given groups, or all settings, top-level ones first."""
    all_groups = setting_groups()
    defaults = config.settings_schema()()
    if group_names is None:
        yield from _settings_in_group("", config.Settings(), exclude={*all_groups, "apps"})
    for group in all_groups if group_names is None else group_names:
        internal = config.INTERNAL_FIELDS.get(group, ())
        yield from _settings_in_group(group, getattr(defaults, group), exclude=internal)


def _settings_in_group(
    group: str, defaults: msgspec.Struct, exclude: Container[str]
) -> Iterator[Setting]:
    descriptions = config.field_docs(type(defaults))
    for field in msgspec.structs.fields(defaults):
        if field.name not in exclude:
            yield Setting(
                group=group,
                name=field.name,
                value_type=get_args(field.type)[0]
                if get_origin(field.type) is Annotated
                else field.type,
                default=getattr(defaults, field.name),
                description=descriptions[field.name],
            )


def run_with_setting_options(
    arguments: Sequence[str],
    group_names: Sequence[str],
    command: Callable[..., Any],
    prog_name: str,
    common: Sequence[str] = (),
) -> Any:
    """Parse ``arguments`` and call ``command``, with one extra option per setting of the given groups.

    ``command`` receives those as ``setting_values``, such as ``{"gateway": {"port": "7100"}}``. Its help
    has one section per group. The options are built on demand, so that other commands start faster.
    If ``common`` names options, ``--help`` describes only those.
    """
    # A node role, such as "gateway", has a settings group of the same name. For each role among
    # the groups, also offer the settings of the apps that run in that role.
    app_groups = [
        name for name, table in config.app_tables().items() if set(table.ROLES) & set(group_names)
    ]
    exposed = [
        setting
        for setting in iter_settings([*group_names, *app_groups])
        if (setting.group, setting.name) != ("node", "role")
    ]
    by_parameter = {f"{setting.group}__{setting.name}": setting for setting in exposed}

    def run(**values: Any) -> Any:
        setting_values: dict[str, dict[str, Any]] = {}
        for name, setting in by_parameter.items():
            value = values.pop(name)
            if value is not None:
                parsed = (
                    value
                    if isinstance(value, bool)
                    else config.parse_setting(setting.value_type, value)
                )
                setting_values.setdefault(setting.group, {})[setting.name] = parsed
        return command(setting_values=setting_values, **values)

    command_parameters = inspect.signature(command, eval_str=True).parameters.values()
    parameters = [p for p in command_parameters if p.name != "setting_values"]
    parameters += [_option_parameter(name, setting) for name, setting in by_parameter.items()]
    run.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]  # read by inspect
    run.__annotations__ = {}
    run.__doc__ = command.__doc__
    app = typer.Typer(
        add_completion=False,
        pretty_exceptions_enable=False,
        context_settings={"help_option_names": ["-h", "--help"]},
    )
    command_class = with_short_help(common) if common else PlainFlagsCommand
    app.command(cls=command_class)(run)
    return app(list(arguments), prog_name=prog_name, standalone_mode=False)


def _option_parameter(name: str, setting: Setting) -> inspect.Parameter:
    is_flag = setting.value_type is bool
    shown = setting.with_unit(setting.default)
    default = "" if shown in ("", (), False) else f" (default: {shown})"
    flags = (f"{setting.option}/--no{setting.option[1:]}",) if is_flag else (setting.option,)
    option = typer.Option(
        *flags,
        help=setting.description.replace("``", "") + default,
        metavar=None if is_flag else _metavar_of(setting),
        show_default=False,
        rich_help_panel=setting.group,
    )
    return inspect.Parameter(
        name,
        inspect.Parameter.KEYWORD_ONLY,
        default=None,
        annotation=Annotated[bool | None if is_flag else str | None, option],
    )


def _metavar_of(setting: Setting) -> str:
    if config.find_size_unit(setting.group, setting.name) is not None:
        return "SIZE"
    if config.is_duration(setting.group, setting.name):
        return "TIME"
    return _METAVARS.get(setting.value_type, "LIST")


def sample_config() -> str:
    """Return a TOML file with every setting at its default."""
    lines = [
        "# Every setting of Accord at its default. Keep only the settings that you change.",
        (
            "# Each is also an environment variable, ACCORD_GROUP_SETTING, and an option, "
            "--group-setting."
        ),
        '# Sizes and times may have a unit, as in "256M" or "30d".',
    ]

    group = ""
    for setting in iter_settings():
        if setting.group != group:
            group = setting.group
            group_description = " ".join((setting_groups()[group].__doc__ or "").split())
            lines += ["", "", *_comment_lines(group_description), f"[{group}]"]
        lines += [
            "",
            *_comment_lines(setting.description),
            f"{setting.name} = {format_toml(setting.with_unit(setting.default))}",
        ]
    return "\n".join(lines) + "\n"


def _comment_lines(text: str) -> list[str]:
    return [f"# {line}" for line in textwrap.wrap(text.replace("``", ""), _COMMENT_WIDTH_CHARS)]


def format_toml(value: Any) -> str:
    return json.dumps(list(value) if isinstance(value, tuple) else value, ensure_ascii=False)

"""Help that fits on a screen. ``--help`` shows what most users need, and ``--help-all`` everything."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, ClassVar

from accord.cli.flags import PlainFlagsCommand

_FULL_HELP_OPTION = "--help-all"
_MAX_EXAMPLES = 2


class _ShortHelpCommand(PlainFlagsCommand):
    """A command whose ``--help`` is limited to the most common options."""

    common: ClassVar[Sequence[str]] = ()
    """The options that the short help describes."""

    def get_help_option_names(self, ctx: Any) -> list[str]:
        return [*ctx.help_option_names, _FULL_HELP_OPTION] if ctx.help_option_names else []

    def parse_args(self, ctx: Any, args: list[str]) -> Any:
        ctx.meta[_FULL_HELP_OPTION] = _FULL_HELP_OPTION in args
        return super().parse_args(ctx, args)

    def format_help(self, ctx: Any, formatter: Any) -> None:
        if ctx.meta.get(_FULL_HELP_OPTION):
            super().format_help(ctx, formatter)
        else:
            _write_command_help(ctx, formatter, self.common)


def with_short_help(common: Sequence[str]) -> type[PlainFlagsCommand]:
    """Return a command class whose ``--help`` describes only these options."""
    return type("ShortHelpCommand", (_ShortHelpCommand,), {"common": common})


def _write_command_help(ctx: Any, formatter: Any, common: Sequence[str]) -> None:
    command: PlainFlagsCommand = ctx.command
    arguments: list[Any] = [p for p in command.params if p.param_type_name == "argument"]
    options: dict[str, Any] = {option.opts[0]: option for option in command.params}
    names = [_argument_name(p) if p.required else f"[{_argument_name(p)}]" for p in arguments]
    formatter.write_usage(ctx.command_path, " ".join(["[OPTIONS]", *names]))
    description, *rest = re.split(r"\n\s*Examples?:", command.help or "")
    _write_paragraph(formatter, _first_sentence(description))
    formatter.write_paragraph()
    with formatter.indentation():
        formatter.write_dl(
            [(_argument_name(p), _first_sentence(p.help)) for p in arguments]
            + [(_signature(options[name]), _first_sentence(options[name].help)) for name in common]
        )
    examples = [text.strip() for text in "".join(rest).split("\n\n") if "\\\n" not in text]
    if examples := list(filter(None, examples)):
        with formatter.section("Examples"):
            for example in examples[:_MAX_EXAMPLES]:
                formatter.write_text(example)
    _write_paragraph(formatter, f"All options and details: {ctx.command_path} {_FULL_HELP_OPTION}")


def _write_paragraph(formatter: Any, text: str) -> None:
    formatter.write_paragraph()
    formatter.write_text(text)


def _argument_name(argument: Any) -> str:
    """Return an argument's name, such as ``COURSE/NAME``, without the brackets of an optional one."""
    return re.sub(r"[\[\]]", "", argument.metavar or argument.name.upper())


def _signature(option: Any) -> str:
    """Return an option as it is typed, such as ``-l, --language NAME``."""
    value = "" if option.is_flag else option.metavar or option.name.upper()
    return f"{', '.join(sorted(option.opts, key=len))} {value}".rstrip()


def _first_sentence(text: str) -> str:
    return re.split(r"(?<=\.)\s", text.strip(), maxsplit=1)[0]

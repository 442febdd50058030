"""A single simple command gets its arguments appended. Any other script must mention them."""

import pytest

from accord.core.model.errors import Invalid
from accord.core.model.languages import PRESETS
from accord.core.model.scripts import check_takes_arguments, forward_arguments


@pytest.mark.parametrize(
    "marked",
    [
        "java -cp . Count^",
        "N=1 exec ./p -v^",
        "./p < in > out 2>&1^",
        "2>/dev/null ./p &>> log^",
        "#!/bin/bash\n# runs $1\n./p \\\n  -v^ # with $@\n\n",
        "./p^;\n",
        "./p a#b 'x; y' \"a | b\" c\\;^",
        "awk '{print $1}'^",
        "./p \\$1 \"\\$@\" $'\\'$1' $0 $$1 $#^",
        "./p \"$(ls | awk '{print $1}')\" `a; b` <(c | d) $((1 + (2))) ${N:-a b}^",
        "python3 - <<'END'^\nprint('$1'); a | b\nEND\n",
        "./p <<< 'a b'^",
    ],
)
def test_a_simple_command_gets_the_arguments_appended(marked: str) -> None:
    script = marked.replace("^", "")
    assert forward_arguments(script) == marked.replace("^", ' "$@"')
    check_takes_arguments(script, "execute.command")


@pytest.mark.parametrize(
    "script",
    [
        './p "$@"',
        "./p $*",
        "./p ${10}",
        './p "${1:-3}"',
        "./p \"'$1'\"",
        './p "$(cat "$2")"',
        "./p < $1",
        "cat <<END\n$1\nEND",
        "./p | awk '{print $1}'",
        'cd src && ./p "${@:2}"',
    ],
)
def test_a_script_that_mentions_its_arguments_runs_unchanged(script: str) -> None:
    assert forward_arguments(script) == script
    check_takes_arguments(script, "execute.command")


@pytest.mark.parametrize(
    "script",
    [
        "./p | sort",
        "source env.sh; ./p",
        "cp d/x . && ./p",
        "./p\n./q",
        "./p &",
        "(./p)",
        "{ ./p; }",
        "! ./p",
        "time ./p",
        "for n; do ./p $n; done",
        "./p; echo $0 $#",
        "cat <<END\nx\nEND\n./p",
        # Appended arguments would be run, or become a file's name or a part of the last word.
        "N=1",
        "# nothing",
        "./p >",
        "./p \\",
        "./p 'a",
        './p "a',
    ],
)
def test_any_other_script_is_refused(script: str) -> None:
    with pytest.raises(Invalid, match=r'Write "\$@" where they belong'):
        check_takes_arguments(script, "execute.command")


@pytest.mark.parametrize("language", PRESETS)
def test_every_command_of_a_built_in_language_takes_arguments(language: str) -> None:
    preset = PRESETS[language]
    api_commands = [entry.run for entry in (preset.judge0, preset.piston) if entry and entry.run]

    for command in (preset.run, *api_commands):
        check_takes_arguments(command if isinstance(command, str) else tuple(command), "run")

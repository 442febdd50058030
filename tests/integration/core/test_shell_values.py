"""A real shell prints a sweep's value unchanged."""

import subprocess

import pytest

from accord.core.model.parameters import Substituter

VALUES = [
    "costs $5",
    "a `echo b` $(echo c)",
    'say "hi"',
    "it's",
    "*",
    "a\nb; exit 1 #",
    "\\",
    "",
    "~",
]


@pytest.mark.parametrize(
    "script",
    [
        "printf %s {x}",
        'printf %s "{x}"',
        "printf %s ''{x}\"\"",
        'printf %s "$(printf %s {x})"',
        'printf %s "`printf %s "{x}"`"',
        'printf %s "$(cat <<END\n{x}\nEND\n)"',
        'printf %s "$(cat <<< {x})"',
        "(case a in a) printf %s {x};; esac)",
        """VALUE={x} bash -c 'printf %s "$VALUE"'""",
    ],
)
def test_a_value_stays_text(script):
    for value in VALUES:
        filled, env = Substituter({"x": value}).fill_script(script)
        env["PATH"] = "/usr/bin:/bin"
        done = subprocess.run(["bash", "-c", filled], env=env, capture_output=True, text=True)
        assert (done.stdout, done.stderr) == (value, "")

"""A sweep's value reaches a shell as text, or is refused. ``tests/integration/core`` runs the scripts."""

import pytest
from msgspec.structs import replace

from accord.core.model.errors import Invalid
from accord.core.model.parameters import fill_template, find_plain_parameters
from tests.support.builders import make_spec, make_step
from tests.support.judicator_helpers import make_task_request

VALUE = "a $(b) `c` 'd'"


def fill(command, value=VALUE, **fields):
    spec = make_spec(execute=make_step(command=command, **fields))
    template = replace(make_task_request(), spec=spec)
    return fill_template(template, {"x": value}).spec.execute


@pytest.mark.parametrize(
    ("script", "filled"),
    [
        ("f {x}", 'f "${ACCORD_VALUE_x}"'),
        ('f "a {x}"', 'f "a ${ACCORD_VALUE_x}"'),
        ('f "$(g {x})"', 'f "$(g "${ACCORD_VALUE_x}")"'),
        ("""f "it's" {x} {{x}}""", """f "it's" "${ACCORD_VALUE_x}" {x}"""),
        ("# it's\nf {x}", '# it\'s\nf "${ACCORD_VALUE_x}"'),
        ("cat <<E\n'{x}'\nE\nf {x}", "cat <<E\n'${ACCORD_VALUE_x}'\nE\nf \"${ACCORD_VALUE_x}\""),
        ("V={x} sh -c 'f \"$V\"'", 'V="${ACCORD_VALUE_x}" sh -c \'f "$V"\''),
        ("python3 eval {x}", 'python3 eval "${ACCORD_VALUE_x}"'),
    ],
)
def test_a_value_with_shell_characters_is_passed_in_a_variable(script, filled):
    step = fill(script)
    assert (step.command, step.env) == (filled, {"ACCORD_VALUE_x": VALUE})


@pytest.mark.parametrize(
    "command",
    [
        "f '{x}'",
        "f $'{x}'",
        "f \\{x}",
        "f $(( (1) + {x} ))",
        "(( {x} ))",
        "f ${a:{x}}",
        "[[ -n a && {x} -gt 1 ]]",
        'if eval "f {x}"; then g; fi',
        'timeout 5 /bin/bash -o pipefail -c "f {x}"',
        "cat <<'E'\n{x}\nE",
        "bash <<E\nf {x}\nE",
        ("sh", "-c", "f '{x}'"),
    ],
)
def test_where_no_variable_can_be_used_only_plain_text_is_accepted(command):
    assert find_plain_parameters(make_spec(execute=make_step(command=command)), ["x"]) == {"x"}
    assert "two words" in str(fill(command, "two words").command)
    with pytest.raises(Invalid, match="pass it in a variable"):
        fill(command)


def test_a_plain_value_is_written_into_the_script():
    step = fill("f {x} {1..{x}}", 5)
    assert (step.command, step.env) == ("f 5 {1..5}", {})


def test_a_number_does_not_become_a_file_descriptor():
    assert fill("echo {x}>out", 2).command == 'echo "${ACCORD_VALUE_x}">out'


def test_a_placeholder_that_is_the_whole_command_stays_a_command():
    assert fill("{x}").command == VALUE
    assert fill(("bash", "-c", "{x}")).command == ("bash", "-c", VALUE)


def test_the_script_in_a_list_is_filled_like_any_other_and_its_arguments_are_not():
    step = fill(("bash", "-ec"), args=("f {x}", "{x}"))
    assert (step.command, step.args) == (("bash", "-ec"), ('f "${ACCORD_VALUE_x}"', VALUE))

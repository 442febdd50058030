"""Which Python submissions get a check of their syntax."""

from __future__ import annotations

from typing import Any

import pytest

from accord.core.grading.included_code import IncludedCode, include_code
from accord.core.model.result import inline_content
from tests.support.site import Site
from tests.unit.apps.problems.catalog.test_api import submit
from tests.unit.apps.problems.scoring.test_api import Course


@pytest.mark.parametrize(
    ("rules", "is_checked"),
    [
        ({}, False),
        ({"max_attempts": 1}, True),
        ({"scoring_submission": "last"}, True),
        ({"max_attempts": 1, "count_compile_errors": True}, False),
    ],
)
def test_syntax_is_checked_where_a_compile_error_is_free(
    auth_site: Site, rules: dict[str, Any], is_checked: bool
) -> None:
    course = Course(auth_site)
    course.patch("", **rules)
    submit(auth_site, course.sam)
    spec = auth_site.executor.take().task.spec
    assert (spec.compile is not None) == is_checked

    # With a driver, the check follows the submission to its own name.
    driver = IncludedCode(files={"main.py": inline_content(b"import stack")}, main="main.py")
    step = include_code(spec, driver, "stack.py").compile
    assert (step is not None and step.command[-1] == "stack.py") == is_checked

"""Every language preset runs a real program, end to end."""

from __future__ import annotations

import pytest

from accord.core.model.languages import PRESETS
from accord.gateway.web.pages.forms import sample_programs
from tests.support.requirements import skip_missing_dependency
from tests.support.waiting import poll_until


def test_the_website_has_an_example_for_every_preset():
    assert sample_programs().keys() == PRESETS.keys()


@pytest.mark.parametrize("language", PRESETS)
def test_sample_program_runs(language, server):
    announced = poll_until(
        lambda: server.get("/api/v1/executors")[1]["items"], description="an executor"
    )
    if language not in announced[0]["languages"]:
        if language == "kotlin":
            pytest.skip("Kotlin needs 350 MB, so make deps-system leaves it out.")
        skip_missing_dependency(f"There is no {language} here. make deps-system installs it.")
    submitted = {"language": language, "source": sample_programs()[language], "stdin": "6 7"}
    status, task = server.post("/api/v1/tasks", submitted)
    assert status == 201
    _, task = server.get(f"/api/v1/tasks/{task['id']}?wait=60")
    assert (task["status"], task["stdout"]) == ("success", "6 times 7 is 42\n"), task

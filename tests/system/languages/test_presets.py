"""Every language preset runs a real program, through the whole platform."""

from __future__ import annotations

import pytest

from accord.core.model.languages import PRESETS
from accord.gateway.web.pages.forms import samples
from tests.support.absent import absent
from tests.support.waiting import until


def test_the_website_has_an_example_for_every_preset():
    assert samples().keys() == PRESETS.keys()


@pytest.mark.parametrize("language", PRESETS)
def test_a_program_in(language, platform):
    announced = until(lambda: platform.get("/api/v1/executors")[1]["items"], what="an executor")
    if language not in announced[0]["languages"]:
        if language == "kotlin":
            pytest.skip("Kotlin needs 350 MB, so make deps-system leaves it out.")
        absent(f"There is no {language} here. make deps-system installs it.")
    submitted = {"language": language, "source": samples()[language], "stdin": "6 7"}
    status, task = platform.post("/api/v1/tasks", submitted)
    assert status == 201
    _, task = platform.get(f"/api/v1/tasks/{task['id']}?wait=60")
    assert (task["status"], task["stdout"]) == ("success", "6 times 7 is 42\n"), task

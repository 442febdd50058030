"""Included code in the languages whose commands always start from the same file."""

from __future__ import annotations

import pytest

from accord.apps.problems.authoring.packages.programs import load_included_code
from accord.core.grading.included_code import IncludedCode, include_code
from accord.core.model.languages import PRESETS
from accord.core.model.limits import DEFAULT_EXECUTE_LIMITS
from accord.core.model.result import inline_content
from accord.core.model.spec import Source, Spec, Step

SUBMITTED = inline_content(b"submitted")
INCLUDED = inline_content(b"included")


@pytest.mark.parametrize("is_driver", [False, True])
@pytest.mark.parametrize("language", ["haskell", "nim", "pascal", "rust", "sql", "typescript"])
def test_the_program_starts_with_the_driver_or_else_the_submission(language, is_driver):
    preset = PRESETS[language]
    spec = Spec(
        language=language,
        source=Source(files={preset.file: SUBMITTED}),
        execute=Step(command=preset.run, limits=DEFAULT_EXECUTE_LIMITS),
    )
    name = f"grader{preset.suffixes[0]}"
    included = IncludedCode(files={name: INCLUDED}, main=name if is_driver else "")
    source = include_code(spec, included, f"solution{preset.suffixes[0]}").source
    assert source
    assert source.files[preset.file] == (INCLUDED if is_driver else SUBMITTED)
    assert SUBMITTED in source.files.values()


def test_a_package_can_include_code_in_every_built_in_language(tmp_path):
    for preset in PRESETS.values():
        directory = tmp_path / "include" / preset.name
        directory.mkdir(parents=True)
        (directory / preset.file).touch()
    assert load_included_code(tmp_path, [], [])["include"].keys() == PRESETS.keys()

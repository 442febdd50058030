"""The user and the working directory that a workspace takes from its image."""

import pytest

from accord.apps.workspaces.gateway.services import make_setup
from accord.core.model.result import inline_content
from accord.core.model.spec import Environment, Image


@pytest.mark.parametrize(
    ("user", "is_default", "expected"),
    [("", False, ("root", "/app")), ("node", True, ("node", "/app")), ("", True, ("user", ""))],
)
def test_the_working_directory_of_an_image_applies_only_with_its_user(user, is_default, expected):
    image = Image(
        manifest=inline_content(b"{}"),
        architecture="amd64",
        layers=(),
        user=user,
        working_dir="/app",
    )
    setup = make_setup(Environment(name="base", image=image), is_default=is_default)
    assert (setup.user, setup.cwd) == expected

"""Workspaces on an executor that has no range of uids."""

import pytest

from tests.e2e.apps.workspaces.test_workspaces import check_ordinary_user


@pytest.mark.requires("root")
@pytest.mark.parametrize("mode", ["single user", "neither"])
def test_the_single_user_mode_must_be_chosen_and_refuses_other_users(mode, tmp_path):
    check_ordinary_user(mode, tmp_path)

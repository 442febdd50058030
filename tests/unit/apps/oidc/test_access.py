"""The role that a provider's claims give."""

from __future__ import annotations

from typing import Any

import pytest

from accord.apps.oidc.handler import read_access
from accord.apps.sign_in.identities import STUDENT, TEACHER
from accord.apps.sign_in.settings import OidcSettings
from accord.core.model.errors import Forbidden

FACULTY = OidcSettings(teacher_groups=("faculty",))
OVERAGE: dict[str, Any] = {"_claim_names": {"groups": "src1"}}


@pytest.mark.parametrize("claims", [OVERAGE, {"hasgroups": True}])
def test_withheld_groups_give_no_role(claims):
    with pytest.raises(Forbidden, match="app roles"):
        read_access(claims, FACULTY)


def test_withheld_groups_do_not_matter_if_the_role_is_known_without_them():
    app_roles = OidcSettings(teacher_groups=("faculty",), groups_claim="roles")
    assert read_access(OVERAGE | {"roles": ["faculty"]}, app_roles) == TEACHER
    assert read_access(OVERAGE, app_roles) == STUDENT
    assert read_access(OVERAGE | {"groups": ["faculty"]}, FACULTY) == TEACHER
    assert read_access(OVERAGE, OidcSettings()) == STUDENT

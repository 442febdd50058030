"""The options of ``accord token create``."""

import pytest

from accord.cli.admin.users import create
from accord.cli.errors import CliError


@pytest.mark.parametrize("holder", [{"user": "ann"}, {"node": "executor"}])
def test_a_lifetime_of_zero_is_refused(tmp_path, holder):
    with pytest.raises(CliError, match="--expires"):
        create(expires=0.0, data=tmp_path, **holder)


@pytest.mark.parametrize(
    "options",
    [
        {"node": "executor", "user": "ann"},
        {"node": "executor", "role": "reader"},
        {"public": "grace", "note": "her laptop"},
        {"user": "ann", "reusable": True},
    ],
)
def test_an_option_for_the_other_kind_of_token_is_refused(tmp_path, options):
    with pytest.raises(CliError, match="Leave out"):
        create(data=tmp_path, **options)

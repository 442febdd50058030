"""The option ``--expires`` of ``accord token create``."""

import pytest

from accord.cli.admin.users import create
from accord.cli.errors import CliError


@pytest.mark.parametrize("holder", [{"user": "ann"}, {"node": "executor"}])
def test_a_lifetime_of_zero_is_refused(tmp_path, holder):
    with pytest.raises(CliError, match="--expires"):
        create(expires=0.0, data=tmp_path, **holder)

"""A stream from a pipe cannot be sent again, so its user must learn how to resume."""

import pytest

from accord.cli.errors import CliError
from accord.cli.user.batch import _resume_hint_on_error
from accord.client import Unavailable, Unreachable


@pytest.mark.parametrize("error_type", [Unreachable, Unavailable])
def test_an_outage_names_the_idempotency_key(error_type):
    with pytest.raises(CliError, match="--idempotency-key k"), _resume_hint_on_error("k"):
        raise error_type("There is an outage.")

"""How users divide the room for layers."""

import pytest

from accord.core.model.errors import NoSpace, TooLarge
from accord.executor.cache.shares import Claim, InodeShares


@pytest.fixture
def shares():
    return InodeShares(lambda: 100, max_capacity=200)


def test_a_layer_counts_once_for_all_claims_of_a_user(shares):
    first, second = Claim(shares, "ann"), Claim(shares, "ann")
    first.charge({"layer": 70})
    second.charge({"layer": 70})
    assert shares.list_reserved() == {"ann": 70}

    first.release()
    assert shares.list_reserved() == {"ann": 70}
    second.release()
    assert shares.list_reserved() == {}


def test_any_number_of_users_can_hold_the_same_layer(shares):
    for user in "abcdefgh":
        Claim(shares, user).charge({"toolchain": 60})
    assert Claim(shares, "zoe").count_available() == 30


def test_a_user_gets_only_a_share_of_what_the_others_leave(shares):
    Claim(shares, "ann").charge({"a": 60})
    claim = Claim(shares, "bob")

    with pytest.raises(NoSpace, match="your share"):
        claim.charge({"b": 31})
    assert shares.list_reserved() == {"ann": 60}

    claim.charge({"b": 30})


@pytest.mark.parametrize(("inodes", "error_type"), [(80, NoSpace), (160, TooLarge)])
def test_an_environment_is_too_large_only_if_an_empty_disk_would_not_help(
    shares, inodes, error_type
):
    with pytest.raises(error_type, match=f"at least {inodes} files"):
        Claim(shares, "ann").charge({"layer": inodes})

"""One address that comes from both single sign-on and an LMS with ``trust_email``."""

import pytest

from accord.apps.sign_in.addresses import Addresses
from accord.apps.sign_in.settings import LtiSettings, OidcSettings
from tests.integration.apps.sign_in import test_lti, test_oidc
from tests.integration.apps.sign_in.cluster import Cluster

lms = test_lti.lms
provider = test_oidc.provider
ADDRESS = "tess@uni.example"


@pytest.fixture
def cluster(tmp_path, provider, lms):
    """A server on which the address has signed in through the provider."""
    created = Cluster(
        tmp_path,
        oidc=OidcSettings(issuer=provider.url, client_id="accord"),
        lti=LtiSettings(platforms=(lms.settings(trust_email=True),)),
    )
    assert sign_in(created, provider, "first") == ADDRESS
    return created


def sign_in(cluster, provider, subject):
    return test_oidc.user_of(cluster, provider, sub=subject, email=ADDRESS, email_verified=True)


def launch(cluster, lms):
    """Return the account that a launch opens, or None if it asks for a confirmation."""
    browser = cluster.browser()
    form = lms.app.test_client().get(browser.get(lms.login_url("tess", 1)).location).json
    page = browser.post("/lti/launch", data=form, headers={"Origin": lms.url})
    return None if "already has an account" in page.text else browser.whoami()[0]


@pytest.mark.parametrize("holder", ["first", "second"])
def test_the_lms_opens_only_the_account_of_the_current_holder(cluster, provider, lms, holder):
    assert [launch(cluster, lms), launch(cluster, lms)] == [None, None]
    user = sign_in(cluster, provider, holder)
    assert launch(cluster, lms) == user
    assert (user == ADDRESS) == (holder == "first")


@pytest.mark.parametrize("is_reassigned", [True, False])
def test_an_administrator_can_decide_instead(cluster, lms, is_reassigned):
    assert Addresses(cluster.store).decide(ADDRESS, is_reassigned=is_reassigned)
    assert launch(cluster, lms).startswith("tess-" if is_reassigned else ADDRESS)

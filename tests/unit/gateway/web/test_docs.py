"""The website serves the documentation site to everyone, or says how to build it."""

import pytest

from accord.gateway.web import docs
from tests.support.site import Site


@pytest.fixture
def site_dir(tmp_path, monkeypatch):
    monkeypatch.setattr(docs, "SITE_DIR", tmp_path / "docs")
    return docs.SITE_DIR


@pytest.mark.parametrize("path", ["/docs/", "/docs/howto/research/batches.html"])
def test_a_site_that_is_not_built_says_how_to_build_it(site: Site, site_dir, path):
    response = site.get(path)
    assert response.status_code == 200
    assert "make website" in response.text
    assert 'href="/api/swagger"' in response.text


def test_a_built_site_needs_no_valid_token_and_allows_no_inline_script(site: Site, site_dir):
    site_dir.mkdir()
    (site_dir / "index.html").write_text("The guides")
    with site.get("/docs/", token="expired") as response:
        assert response.get_data() == b"The guides"
        assert "script-src 'self';" in response.headers["Content-Security-Policy"]


@pytest.mark.parametrize("path", ["missing.html", "../secret", "%2e%2e/secret", "a%00b"])
def test_only_files_of_the_site_are_served(site: Site, site_dir, path):
    site_dir.mkdir()
    (site_dir / "index.html").touch()
    (site_dir.parent / "secret").touch()
    assert site.get(f"/docs/{path}").status_code == 404

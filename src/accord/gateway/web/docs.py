"""Serves the documentation site that ``make website`` builds. It is public."""

from __future__ import annotations

from pathlib import Path

from flask import Blueprint, Response, make_response, render_template, send_from_directory

SITE_DIR = Path(__file__).parent / "static" / "docs"
"""The directory of the built site. It is inside the package, so that a wheel contains the
documentation of its own version.
"""

_CONTENT_SECURITY_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self' 'unsafe-inline'; img-src 'self' data:; "
    "connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
)
"""The Content Security Policy of the documentation. It allows inline styles, which the theme and the
diagrams use. Scripts stay restricted, because these pages share their origin with the sign-in cookie.
"""

blueprint = Blueprint("docs", __name__, url_prefix="/docs")


@blueprint.get("/")
@blueprint.get("/<path:path>")
def page(path: str = "index.html") -> Response:
    """Return a file of the site or, if the site was not built, a page that says where to read on."""
    if not (SITE_DIR / "index.html").is_file():
        return make_response(render_template("docs_not_built.html"))
    response = send_from_directory(SITE_DIR, path)
    response.headers["Content-Security-Policy"] = _CONTENT_SECURITY_POLICY
    return response

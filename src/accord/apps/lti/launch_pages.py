"""The pages to which an LMS sends a browser in a launch.

No page needs a third-party cookie. A launch that signs someone in happens in a window of its own,
where Accord's cookies are first-party. Choosing an assignment stays in the LMS's frame, and uses no
cookie.
"""

from __future__ import annotations

from urllib.parse import urlencode, urlsplit

from flask import Blueprint, Response, redirect, render_template, request, url_for
from werkzeug.wrappers import Response as BaseResponse

from accord.apps.lti.client import lti_client
from accord.apps.lti.interface import derive_nonce
from accord.apps.sign_in.settings import LtiSettings, PlatformSettings
from accord.core.model.errors import AccordError, Forbidden, Invalid
from accord.core.model.user import hash_token
from accord.gateway.http.auth import current_services
from accord.gateway.http.errors import STATUS_BY_CODE
from accord.gateway.http.urls import site_path
from accord.gateway.web.site import enter_site

_LAUNCH_TTL_SECONDS = 600
_LOGIN_PARAMETERS = ("iss", "client_id", "login_hint", "lti_message_hint", "target_link_uri")
_FRAMED_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; font-src 'self'; "
    "base-uri 'none'; frame-ancestors *"
)
"""Any site may frame these pages, since an LMS has many host names and no page here acts on a cookie.
Browsers let ``frame-ancestors`` override the X-Frame-Options of every response.
"""

blueprint = Blueprint(
    "lti", __name__, url_prefix="/lti", template_folder="templates", static_folder="static"
)


@blueprint.after_request
def _allow_framing(response: Response) -> Response:
    response.headers["Content-Security-Policy"] = _FRAMED_POLICY
    return response


@blueprint.errorhandler(AccordError)
def _show_error(error: AccordError) -> tuple[str, int]:
    return _render("lti_error.html", message=error.message), STATUS_BY_CODE.get(error.code, 500)


@blueprint.route("/login", methods=["GET", "POST"])
def login() -> str | BaseResponse:
    """Begin a launch by asking the LMS for an ID token.

    The redirect goes to the configured URL, never to one from the request.
    """
    given = {name: request.values[name] for name in _LOGIN_PARAMETERS if name in request.values}
    platform = _find_platform(given.get("iss", ""), given.get("client_id"))
    if not given.get("login_hint"):
        raise Invalid("The LMS sent no login_hint. Open Accord through a link in your course.")

    is_selection = given.get("target_link_uri", "").partition("?")[0] == public_url("choose")
    if request.headers.get("Sec-Fetch-Dest") in ("iframe", "frame") and not is_selection:
        return _render("lti_open.html", url=f"{url_for('.login')}?{urlencode(given)}")

    _, secret = current_services().ids.new_token()
    state = hash_token(secret)
    query = {
        "scope": "openid",
        "response_type": "id_token",
        "response_mode": "form_post",
        "prompt": "none",
        "client_id": platform.client_id,
        "redirect_uri": public_url("launch"),
        "state": state,
        "nonce": derive_nonce(state),
    } | {name: given[name] for name in ("login_hint", "lti_message_hint") if name in given}

    separator = "&" if urlsplit(platform.auth_url).query else "?"
    response = redirect(platform.auth_url + separator + urlencode(query), 303)
    if not is_selection:
        response.set_cookie(
            _cookie_name(state),
            secret,
            max_age=_LAUNCH_TTL_SECONDS,
            httponly=True,
            samesite="None",  # the ID token arrives in a POST from the LMS
            secure=True,
        )
    return response


@blueprint.post("/launch")
def launch() -> str | BaseResponse:
    """Receive the ID token. Sign its user in, or let a teacher choose an assignment."""
    if reason := request.form.get("error"):
        raise Forbidden(f"The LMS refused the launch ({reason[:100]}). Reload its page.")
    state = request.form.get("state", "")
    # Check that this browser began the launch. Otherwise an attacker could sign a victim in to the
    # attacker's account, and read the solutions that the victim submits.
    began_here = hash_token(request.cookies.get(_cookie_name(state), "")) == state != hash_token("")
    _, login_secret = current_services().ids.new_token()
    login_hash = hash_token(login_secret) if began_here else ""
    result = lti_client().accept_launch(request.form.get("id_token", ""), state, login_hash)
    if result.ticket:
        return _render("lti_choose.html", result=result)
    response = enter_site(login_secret, site_path(result.path), result.notice)
    response.delete_cookie(_cookie_name(state), samesite="None", secure=True)
    return response


@blueprint.post("/choose")
def choose() -> str:
    """Send the chosen assignment to the LMS, through the browser."""
    course, _, assignment = request.form.get("assignment", "").partition("/")
    ticket = request.form.get("ticket", "")
    answer = lti_client().choose_assignment(ticket, course, assignment, public_url("launch"))
    return _render("lti_return.html", answer=answer)


@blueprint.get("/keys")
def keys() -> Response:
    """Publish the keys with which an LMS verifies Accord's messages."""
    return Response(lti_client().tool_keys(), content_type="application/json")


def public_url(page: str) -> str:
    """Return the URL under which an LMS knows one of these pages."""
    return f"{current_services().settings.gateway.external_url.rstrip('/')}/lti/{page}"


def _render(template: str, **values: object) -> str:
    """Render a page without the menu, which a framing site could trick someone into clicking."""
    return render_template(template, viewer=None, **values)


def _find_platform(issuer: str, client_id: str | None) -> PlatformSettings:
    matches = [
        platform
        for platform in LtiSettings.of(current_services().settings).platforms
        if platform.issuer == issuer and client_id in (None, platform.client_id)
    ]
    if len(matches) != 1:
        raise Forbidden(
            "This LMS is not registered. Ask an administrator to add its issuer and client id to "
            "lti.platforms."
        )
    return matches[0]


def _cookie_name(state: str) -> str:
    """Return the name of the cookie for this ``state``.

    Each launch has its own cookie. The prefix keeps sibling domains from setting it.
    """
    return f"__Host-accord_lti_{state[:16]}"

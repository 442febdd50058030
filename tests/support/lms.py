"""A learning management system whose LTI messages and checks are those of the library lti1p3platform.

The library leaves pages and storage to its user. Those here follow Moodle: line item URLs have a query, the
class list has pages and short role names, and a score needs a timestamp in a later second than the last.
With ``canvas``, grades follow Canvas instead.
"""

from __future__ import annotations

import functools
import html
import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from typing import Any

import jwt
from flask import Flask, Response, abort, request
from joserfc.jwk import RSAKey
from lti1p3platform.ltiplatform import LTI1P3PlatformConfAbstract
from lti1p3platform.membership import Context
from lti1p3platform.message_launch import LTIAdvantageMessageLaunchAbstract
from lti1p3platform.oidc_login import OIDCLoginAbstract
from lti1p3platform.registration import Registration
from lti1p3platform.request import Request
from lti1p3platform.score import UpdateScoreStatus
from lti1p3platform.service_connector import AssignmentsGradesService, NamesRoleProvisioningService
from werkzeug.serving import WSGIRequestHandler, make_server

from accord.apps.sign_in.settings import PlatformSettings
from tests.support.canvas import LINE_ITEMS_PATH, CanvasGradebook

_MOODLE_SERVICES = "/mod/lti/services.php"
ROLE = "http://purl.imsglobal.org/vocab/lis/v2/membership#"
CLIENT_ID, DEPLOYMENT = "accord-tool", "7"


@functools.cache
def rsa_key(name: str) -> RSAKey:
    return RSAKey.generate_key(2048, {"kid": name})


class _QuietHandler(WSGIRequestHandler):
    def log(self, *_: Any) -> None:
        return


@contextmanager
def serve(app: Flask, host: str = "127.0.0.1") -> Iterator[str]:
    """Serve an application on a free port, and yield its URL."""
    server = make_server(host, 0, app, threaded=True, request_handler=_QuietHandler)
    thread = threading.Thread(target=server.serve_forever, args=(0.01,))
    thread.start()
    try:
        yield f"http://{host}:{server.server_port}"
    finally:
        server.shutdown()
        thread.join()
        server.server_close()


def auto_post(url: str, fields: dict[str, str]) -> str:
    inputs = "".join(f'<input name="{k}" value="{html.escape(v)}">' for k, v in fields.items())
    return f'<form method="post" action="{url}">{inputs}</form><script>document.forms[0].submit()</script>'


class _Request(Request):
    def build_metadata(self, given):
        return {
            "method": given.method,
            "get_data": given.args.to_dict(),
            "form_data": given.form.to_dict(),
            "headers": given.headers,
            "json": given.get_json(silent=True),
        }


class _Login(OIDCLoginAbstract):
    def set_lti_message_hint(self, **hint):
        self._lti_message_hint = json.dumps(hint)

    def get_redirect(self, url):
        return url


class _Launch(LTIAdvantageMessageLaunchAbstract):
    def render_launch_form(self, launch_data):
        return launch_data


class _Grades(AssignmentsGradesService):
    create_lineitem = delete_lineitem = None

    def find_lineitem(self, line_item_id):
        return self.platform_config.links[line_item_id]["lineItem"]

    def update_lineitem(self, item):
        self.platform_config.links[item["id"]]["lineItem"] = item
        for score in self.platform_config.scores.values():
            score.setdefault("scoreGiven", 0)  # as Moodle does when it rescales a column
        return item

    def get_results(self, line_item_id, **_):
        """Scale the scores to the column and cut them off, and prefer overridden grades, as Moodle does."""
        lms = self.platform_config
        maximum = self.find_lineitem(line_item_id)["scoreMaximum"]
        grades = {
            user: min(1, score["scoreGiven"] / score.get("scoreMaximum", 1)) * maximum
            for (link, user), score in lms.scores.items()
            if link == line_item_id and "scoreGiven" in score
        }
        results = [
            {"userId": user, "resultScore": points, "resultMaximum": maximum}
            for user, points in (grades | lms.overridden).items()
        ]
        return {"content": results, "has_next": False}

    def find_lineitems(self, **_):
        lms = self.platform_config
        items = [{**link["lineItem"], "id": lms.line_item_url(n)} for n, link in lms.links.items()]
        return {"content": items, "has_next": False}

    def update_score(self, line_item_id, score):
        lms, key = self.platform_config, (line_item_id, score["userId"])
        if score["userId"] in lms.ungradable:
            return UpdateScoreStatus.NOTAPPLIED
        if key in lms.scores and _whole_seconds(lms.scores[key]) >= _whole_seconds(score):
            return UpdateScoreStatus.OLD_TIMESTAMP
        lms.scores[key] = score
        return UpdateScoreStatus.SUCCESS


def _whole_seconds(score: dict[str, Any]) -> int:
    return int(datetime.fromisoformat(score["timestamp"]).timestamp())


class _Members(NamesRoleProvisioningService):
    def get_context_by_id(self):
        return Context("c1", "ALG", "Algorithms")

    def get_member_data_page(self, page="0"):
        lms, number = self.platform_config, int(page)
        listed = [
            {
                "user_id": f"id-{name}",
                "roles": ["Learner" if name in lms.non_editing_teachers else role],
                "name": name.title(),
                "email": f"{name}@uni.example",
            }
            for name, role in lms.members.items()
        ]
        return {"content": listed[number * 2 : number * 2 + 2], "has_next": False}


class Lms(LTI1P3PlatformConfAbstract):
    """One platform, in which Accord at ``tool_url`` is registered."""

    def init_platform_config(self, tool_url):
        self.tool_url = tool_url
        self.url = ""
        self.key = rsa_key("lms")
        self.tool_keys: dict[str, Any] | None = None
        """For a tool that does not listen at its URL."""
        self.members = {"tess": "Instructor", "sam": "Learner"}
        self.links: dict[int, dict[str, Any]] = {}
        self.scores: dict[tuple[int, str], dict[str, Any]] = {}
        self.ungradable: set[str] = set()
        self.overridden: dict[str, float] = {}
        self.non_editing_teachers: set[str] = set()
        """The instructors whom the class list calls learners."""
        self.has_moodle_urls = False
        self.canvas: CanvasGradebook | None = None
        self.token_audiences: list[Any] = []
        self.is_down = False
        self.shares_members = True
        self.score_requests = 0
        self.app = self._make_app()

    def get_registration_by_params(self):
        registration = Registration().set_iss(self.url).set_client_id(CLIENT_ID)
        registration.set_deployment_id(DEPLOYMENT).set_oidc_login_url(f"{self.tool_url}/lti/login")
        registration.set_launch_url(f"{self.tool_url}/lti/launch")
        registration.set_deeplink_launch_url(f"{self.tool_url}/lti/choose")
        registration.set_tool_key_set_url(f"{self.tool_url}/lti/keys").set_tool_key_set(
            self.tool_keys
        )
        registration.set_platform_private_key(self.key.as_pem(private=True).decode())
        return registration.set_platform_public_key(self.key.as_pem(private=False).decode())

    def settings(self, **changes: Any) -> PlatformSettings:
        urls = {f"{name}_url": f"{self.url}/{name}" for name in ("auth", "token", "keys")}
        fields: dict[str, Any] = {
            "issuer": self.url,
            "client_id": CLIENT_ID,
            "deployments": (DEPLOYMENT,),
            **urls,
        }
        return PlatformSettings(**fields | changes)

    def line_item_url(self, link: int) -> str:
        if self.canvas:
            return f"{self.url}{LINE_ITEMS_PATH}/{link}"
        return f"{self.url}/lineitems/{link}/lineitem?type_id=7"

    def grade(self, name: str, link: int = 1) -> float | None:
        given: float | None = self.scores.get((link, f"id-{name}"), {}).get("scoreGiven")
        return given

    def login_url(self, name: str, link: int | None = None, context: str = "c1") -> str:
        """Return the URL that begins a launch of a link, or without one a deep linking request."""
        self._registration = self.get_registration_by_params()
        login = _Login(None, self)
        login.set_lti_message_hint(link=link, context=context)
        return str((login if link else login.set_deeplinking_launch_url()).initiate_login(name))

    def _authorize(self) -> Any:
        expected = {"scope": "openid", "response_type": "id_token", "response_mode": "form_post"}
        expected |= {"prompt": "none", "redirect_uri": f"{self.tool_url}/lti/launch"}
        assert expected.items() <= request.args.to_dict().items()

        name, hint = request.args["login_hint"], json.loads(request.args["lti_message_hint"])
        launch, link = _Launch(_Request(request), self), hint["link"]
        launch.set_user_data(
            f"id-{name}", [ROLE + self.members[name]], name.title(), f"{name}@uni.example"
        )
        launch.set_launch_context_claim(hint["context"], context_title="Algorithms, autumn term")

        prefix = f"{_MOODLE_SERVICES}/2" if self.has_moodle_urls else ""
        launch.set_ags(f"{self.url}{prefix}/lineitems?type_id=7", link and self.line_item_url(link))
        # Moodle offers no class list to a course without an activity.
        if self.links or not self.has_moodle_urls:
            launch.set_nrps(f"{self.url}/members")

        if link:
            launch.set_resource_link_claim(str(link))
            launch.set_custom_parameters_claim(self.links.get(link, {}).get("custom", {}))
        else:
            launch.set_dl(f"{self.url}/return", extra_data={"opaque": 1})

        fields = launch.lti_launch()
        url = fields.pop("launch_url")
        return (
            auto_post(url, fields) if "text/html" in request.headers.get("Accept", "") else fields
        )

    def _accept_link(self) -> str:
        (item,) = self.validate_deeplinking_resp(request.form)
        claims = jwt.decode(request.form["JWT"], options={"verify_signature": False})
        assert (claims["iss"], claims["aud"]) == (CLIENT_ID, [self.url])
        assert claims["https://purl.imsglobal.org/spec/lti-dl/claim/data"] == {"opaque": 1}
        self.links[len(self.links) + 1] = item
        return f"Added {html.escape(item['title'])}"

    def _issue_token(self) -> Any:
        claims = jwt.decode(request.form["client_assertion"], options={"verify_signature": False})
        self.token_audiences.append(claims["aud"])
        return self.get_access_token(request.form)

    def _serve_canvas(self, link: int, service: str = "") -> Any:
        assert self.canvas
        return self.canvas.serve(service, self.links[link]["lineItem"])

    def _grades(self) -> _Grades:
        return _Grades(_Request(request), self, f"{self.url}/lineitems")

    def _post_score(self, link: int) -> Response:
        assert (request.args["type_id"], request.mimetype) == (
            "7",
            "application/vnd.ims.lis.v1.score+json",
        )
        self.score_requests += 1
        if request.get_json()["userId"].removeprefix("id-") in self.non_editing_teachers:
            abort(400)
        result = self._grades().handle_update_score(link)
        return Response(status=result.code)

    def _serve_line_item(self, link: int) -> Any:
        if request.method == "PUT":
            return self._grades().handle_update_lineitem(link).result
        return self._grades().handle_get_lineitem(link).result

    def _list_members(self) -> Any:
        if not self.shares_members:
            abort(403)
        following = int(request.args.get("page", 0)) + 1
        link = f'<{self.url}/members?page={following}>; rel="next"'
        result = _Members(_Request(request), self, f"{self.url}/members").handle_get_members()
        return result.result, {"Link": link} if following * 2 < len(self.members) else {}

    def _show_frame(self, name: str) -> str:
        url = html.escape(self.login_url(name, request.args.get("link", type=int)))
        return f'<h1>LMS</h1><iframe src="{url}" width="900" height="500"></iframe>'

    def _begin_request(self) -> None:
        if self.is_down:
            abort(503)
        self._registration = self.get_registration_by_params()  # also forgets the tool's keys

    def _make_app(self) -> Flask:
        app = Flask(__name__)
        app.before_request(self._begin_request)

        routes: dict[str, Any] = {
            "/auth": self._authorize,
            "/keys": self.get_jwks,
            "/token": self._issue_token,
            "/return": self._accept_link,
            "/lineitems": lambda: self._grades().handle_get_lineitems().result["content"],
            "/lineitems/<int:link>/lineitem/scores": self._post_score,
            "/lineitems/<int:link>/lineitem": self._serve_line_item,
            "/lineitems/<int:link>/lineitem/results": lambda link: (
                self._grades().handle_get_results(link).result["content"]
            ),
            f"{_MOODLE_SERVICES}/CourseSection/2/bindings/7/memberships": self._list_members,
            f"{LINE_ITEMS_PATH}/<int:link>": self._serve_canvas,
            f"{LINE_ITEMS_PATH}/<int:link>/<service>": self._serve_canvas,
            "/members": self._list_members,
            "/course/<name>": self._show_frame,
        }
        routes[f"{_MOODLE_SERVICES}/2/lineitems"] = routes["/lineitems"]

        for path, view in routes.items():
            app.add_url_rule(path, path, view, methods=["GET", "POST", "PUT"])
        return app


@contextmanager
def open_lms(tool_url: str, host: str = "127.0.0.1") -> Iterator[Lms]:
    lms = Lms(tool_url=tool_url)
    with serve(lms.app, host) as lms.url:
        yield lms

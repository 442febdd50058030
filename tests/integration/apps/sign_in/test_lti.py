"""LTI 1.3 against a platform built on another library. tests/release has the same in a browser."""

from __future__ import annotations

import html
import re
from collections.abc import Iterator
from datetime import datetime
from typing import Any

import jwt
import pytest
from werkzeug.test import TestResponse

from accord.apps.lti.connections import Delivery
from accord.apps.lti.instructors import ROLE_TTL_SECONDS
from accord.apps.lti.passback import plan_deliveries, record_attempts
from accord.apps.lti.readback import READBACK_INTERVAL_SECONDS
from accord.apps.lti.rosters import SYNC_INTERVAL_SECONDS
from accord.apps.problems.public import Grade
from accord.apps.sign_in.addresses import Addresses, Person
from accord.apps.sign_in.settings import LtiSettings
from accord.core.model.user import Role
from tests.integration.apps.sign_in.cluster import BAD_TOKENS, URL, Browser, Cluster, login_of, sign
from tests.integration.apps.sign_in.test_oidc import create_token
from tests.support.lms import ROLE, Lms, open_lms, rsa_key
from tests.unit.apps.problems.catalog.test_api import finish_with_points, new_program

CLAIM = "https://purl.imsglobal.org/spec/lti/claim/"
ASSIGNMENT = "/api/v1/courses/algo/assignments/hw1"
PROBLEM = {"title": "Product", "groups": [{"cases": [{"stdin": "6 7", "expected": "42"}]}]}


class Campus:
    """Accord and an LMS. The teacher tess has the assignment algo/hw1."""

    def __init__(self, tmp_path, lms: Lms, **settings: Any) -> None:
        self.lms = lms
        platform = lms.settings(**{"trust_email": True} | settings)
        self.cluster = Cluster(tmp_path, lti=LtiSettings(platforms=(platform,)))
        lms.tool_keys = self.cluster.browser().get("/lti/keys").json
        self.teacher = self.cluster.browser()
        assert "not connected to Accord yet" in self.launch("tess", self.teacher).text
        assert self.teacher.put("/api/v1/problems/product", json=PROBLEM).status_code < 300
        self.create_course()

    def create_course(self) -> None:
        assert self.teacher.put("/api/v1/courses/algo", json={}).status_code < 300
        assert self.teacher.put(ASSIGNMENT, json={"problem": "product"}).status_code < 300

    def authorize(self, name: str, browser: Browser, link: int | None = 1, **options: Any) -> Any:
        """Return the form that the LMS has the browser post."""
        redirect = browser.get(self.lms.login_url(name, link, **options))
        return self.lms.app.test_client().get(redirect.location).json

    def post_launch(self, browser: Browser, form: dict[str, str]) -> TestResponse:
        return browser.post("/lti/launch", data=form, headers={"Origin": self.lms.url})

    def launch(self, name: str, browser: Browser | None = None, **options: Any) -> TestResponse:
        browser = browser or self.cluster.browser()
        return self.post_launch(browser, self.authorize(name, browser, **options))

    def launch_with(
        self, claims: dict[str, Any], forge: Any = sign
    ) -> tuple[TestResponse, Browser]:
        """Launch as sam, with changed claims."""
        browser = self.cluster.browser()
        form = self.authorize("sam", browser)
        given = jwt.decode(form["id_token"], options={"verify_signature": False})
        kid = jwt.get_unverified_header(form["id_token"])["kid"]
        form["id_token"] = forge(given | claims, self.lms.key, kid)
        return self.post_launch(browser, form), browser

    def choose(self, name: str = "tess", **options: Any) -> TestResponse:
        ticket = read_field(self.launch(name, link=None, **options), "ticket")
        form = {"ticket": ticket, "assignment": "algo/hw1"}
        return self.cluster.browser().post("/lti/choose", data=form)

    def link(self) -> None:
        form = {"JWT": read_field(self.choose(), "JWT")}
        assert self.lms.app.test_client().post("/return", data=form).text == "Added Product"
        self.cluster.run_jobs()

    def give_points(self, name: str, points: float | None) -> None:
        path = f"{ASSIGNMENT}/adjustments/{name}@uni.example"
        response = self.teacher.patch(path, json={"points": points})
        assert response.status_code == 200, response.text

    def students(self) -> set[str]:
        return {*(self.teacher.get("/api/v1/courses/algo").json or {})["students"]}

    def press(self, action: str) -> None:
        (path,) = re.findall(rf"/lms/\w+/{action}", self.teacher.get("/lms").text)
        assert self.teacher.post(path).status_code == 303


def read_field(response: TestResponse, name: str) -> str:
    values = re.findall(rf'name="{name}" value="([^"]+)"', response.text)
    assert values, response.text
    return html.unescape(values[0])


@pytest.fixture
def lms() -> Iterator[Lms]:
    with open_lms(URL) as running:
        running.members |= {"sue": "Learner", "ian": "Instructor", "olga": "Mentor"}
        yield running


@pytest.fixture
def campus(tmp_path, lms) -> Campus:
    linked = Campus(tmp_path, lms)
    linked.link()
    return linked


def test_bad_launches_are_refused(campus):
    changes: list[dict[str, Any]] = [
        {f"{CLAIM}deployment_id": "8"},
        {f"{CLAIM}version": "1.1"},
        {f"{CLAIM}message_type": "LtiStartProctoring"},
        {f"{CLAIM}resource_link": "1"},
        {f"{CLAIM}context": None},
        {"https://purl.imsglobal.org/spec/lti-ags/claim/endpoint": {"lineitem": "https://["}},
        {f"{CLAIM}roles": [f"{ROLE}Mentor"]},
    ]
    cases = [*(({}, forge) for forge in BAD_TOKENS.values()), *((c, sign) for c in changes)]
    for number, (claims, forge) in enumerate(cases):
        response, browser = campus.launch_with(claims, forge)
        assert (response.status_code, login_of(browser)) == (403, ""), number


def test_launch_works_once_and_only_in_the_browser_that_began(campus):
    browser, victim, thief = (campus.cluster.browser() for _ in range(3))
    assert (
        campus.post_launch(victim, campus.authorize("sam", campus.cluster.browser())).status_code
        == 403
    )
    form = campus.authorize("sam", browser)
    (cookie,) = (browser._cookies or {}).values()
    thief.set_cookie(cookie.key, cookie.value, domain=cookie.domain)
    assert 'url=/courses/algo/assignments/hw1"' in campus.post_launch(browser, form).text
    assert browser.get(ASSIGNMENT).status_code == 200
    assert "used before" in campus.post_launch(thief, form).text
    assert login_of(victim) == login_of(thief) == ""


def test_login_leads_only_to_the_registered_platform(campus, lms):
    form = {"iss": lms.url, "login_hint": "sam", "target_link_uri": "https://evil.example"}
    browser = campus.cluster.browser()
    location = browser.post("/lti/login", data=form, headers={"Origin": lms.url}).location
    assert location.startswith(f"{lms.url}/auth?")
    assert "evil" not in location
    assert (
        browser.post("/lti/login", data=form | {"iss": "https://evil.example"}).status_code == 403
    )
    assert browser.post("/lti/login", data=form | {"x": "x" * 100_000}).status_code == 413
    response, _ = campus.launch_with({f"{CLAIM}target_link_uri": "https://evil.example"})
    assert 'url=/courses/algo/assignments/hw1"' in response.text


def test_launch_as_canvas_sends_it_gives_no_role_from_other_courses(campus):
    institution = "http://purl.imsglobal.org/vocab/lis/v2/institution/person#"
    roles = [f"{institution}Administrator", f"{institution}Instructor", f"{ROLE}Learner"]
    context = {"id": "c1", "label": None, "title": None, "validation_context": None}
    _, browser = campus.launch_with(
        {f"{CLAIM}roles": roles, f"{CLAIM}context": context, "name": None}
    )
    assert browser.whoami() == ("sam@uni.example", "submitter")


def test_request_for_an_access_token_names_the_platforms_audience(tmp_path, lms):
    Campus(tmp_path, lms, token_audience="https://audience.example").link()
    assert {*lms.token_audiences} == {"https://audience.example"}


def test_both_sides_can_rotate_their_keys(campus, lms):
    lms.key = rsa_key("next")
    assert campus.launch("sam").status_code == 200
    assert campus.teacher.post("/lms/rotate-key").status_code == 403
    site, old = campus.cluster.sites[0], lms.tool_keys["keys"]
    assert site.post("/lms/rotate-key", token=site.token("root", Role.ADMIN)).status_code == 303
    new, *kept = site.get("/lti/keys").json["keys"]
    assert kept == old
    lms.tool_keys = {"keys": [new]}
    campus.give_points("sam", 1)
    campus.link()
    assert lms.grade("sam") == 1


def test_address_from_the_lms_counts_only_if_the_administrator_trusts_it(tmp_path, lms):
    campus = Campus(tmp_path, lms, trust_email=False)
    campus.link()
    assert sorted(user.partition("-")[0] for user in campus.students()) == ["sam", "sue"]
    browser = campus.cluster.browser()
    campus.launch("sam", browser)
    assert (browser.whoami() or ("",))[0] in campus.students()
    listed = {"students": ["ada@uni.example"]}
    added = campus.teacher.post("/api/v1/courses/algo/students", json=listed).json or {}
    assert added["items"][0]["link"], "no sign-in could claim this entry"


def test_class_list_does_not_enroll_the_former_holder_of_an_address(tmp_path, lms):
    campus = Campus(tmp_path, lms)
    former = Person(issuer="https://sso.example", subject="1", verified_email="sam@uni.example")
    Addresses(campus.cluster.store).claim(former)
    campus.link()
    assert campus.students() == {"sue@uni.example"}


def test_instructors_token_ends_with_the_role(campus, lms):
    secret = create_token(campus.teacher)
    lms.members["tess"] = "Learner"
    campus.launch("tess", context="another-course")
    assert campus.cluster.is_valid(secret)
    campus.launch("tess")
    assert not campus.cluster.is_valid(login_of(campus.teacher))
    lms.members["tess"] = "Instructor"
    campus.launch("tess")
    assert not campus.cluster.is_valid(secret)


def test_instructors_token_lapses_without_a_launch(campus):
    secret = create_token(campus.teacher)
    campus.cluster.clock.ahead += ROLE_TTL_SECONDS - 600
    assert campus.cluster.is_valid(secret)
    campus.cluster.clock.ahead += 601
    assert not campus.cluster.is_valid(secret)


def test_only_a_teacher_of_both_courses_connects_them(campus, lms):
    assert campus.launch("sam", link=None).status_code == 403
    ian = campus.cluster.browser()
    assert "not on the staff" in campus.launch("ian", ian).text
    ian.put("/api/v1/problems/own", json=PROBLEM | {"audience": {"courses": ["ians"]}})
    assert campus.choose("ian", context="ians").status_code == 403
    lms.members["eve"] = "Learner"
    assert campus.launch("eve", context="ians").status_code == 404
    assert "eve@uni.example" not in campus.students()
    assert ian.get(ASSIGNMENT).status_code == 404
    (path,) = re.findall(r"/lms/\w+/disconnect", campus.teacher.get("/lms").text)
    assert ian.post(path).status_code == 404
    campus.press("disconnect")
    assert campus.launch("sam").status_code == 404


def test_class_list_follows_the_lms_but_not_its_outage(campus, lms):
    assert campus.students() == {"sam@uni.example", "sue@uni.example"}
    campus.teacher.post("/api/v1/courses/algo/students", json={"students": ["guest"]})
    del lms.members["sam"]
    lms.members["zed"], lms.is_down = "Learner", True
    campus.cluster.run_jobs(SYNC_INTERVAL_SECONDS)
    assert "sam@uni.example" in campus.students()
    assert "could not be read" in campus.teacher.get("/lms").text
    lms.is_down = False
    campus.cluster.run_jobs(SYNC_INTERVAL_SECONDS)
    assert campus.students() == {"guest", "sue@uni.example", "zed@uni.example"}


def test_new_column_is_found_although_the_class_list_is_refused(campus, lms):
    lms.links[2], lms.shares_members = lms.links[1], False
    campus.give_points("sam", 1)
    campus.cluster.run_jobs(SYNC_INTERVAL_SECONDS)
    assert lms.grade("sam", 2) == 1
    assert "could not be read" in campus.teacher.get("/lms").text


def test_teacher_is_warned_about_a_column_without_an_assignment(campus):
    campus.teacher.delete(ASSIGNMENT)
    assert "links in the LMS: hw1" in campus.teacher.get("/lms").text
    assert "is not up to date" in campus.teacher.get("/courses/algo").text


def test_grades_follow_adjustments_and_are_sent_once(campus, lms):
    for points, expected in [(3, 3), (0, 0), (5, 5), (-2, 0), (None, None)]:
        campus.give_points("sam", points)
        campus.cluster.run_jobs()
        campus.cluster.run_jobs()
        assert lms.grade("sam") == expected
    assert (lms.score_requests, [*lms.scores]) == (5, [(1, "id-sam")])


def test_grades_outlast_an_outage_and_the_teacher_sees_it(campus, lms):
    campus.teacher.put(ASSIGNMENT, json={"max_manual_points": 1})
    lms.is_down = True
    for points in (1, 2):
        campus.give_points("sam", points)
        campus.cluster.run_jobs()
    assert "status 503" in campus.teacher.get("/lms").text
    assert "is not up to date" in campus.teacher.get("/courses/algo").text
    lms.is_down = False
    campus.cluster.run_jobs()
    assert (lms.grade("sam"), lms.score_requests) == (2, 1)
    assert "is not up to date" not in campus.teacher.get("/courses/algo").text


def test_refused_grade_is_shown_and_retried_and_holds_up_no_other(campus, lms):
    lms.ungradable = {"id-sam"}
    campus.give_points("sam", 1)
    campus.give_points("sue", 2)
    campus.cluster.run_jobs()
    assert (lms.grade("sam"), lms.grade("sue")) == (None, 2)
    assert "sam@uni.example: The LMS responded with status 403" in campus.teacher.get("/lms").text
    lms.ungradable = set()
    campus.cluster.run_jobs(60)
    assert lms.grade("sam") == 1


def test_retry_leaves_a_newer_grade_in_the_lms_until_the_teacher_asks(campus, lms):
    lms.is_down = True
    campus.give_points("sam", 1)
    campus.cluster.run_jobs()
    later = datetime.fromtimestamp(campus.cluster.clock.now() + 5).astimezone().isoformat()
    lms.scores[1, "id-sam"], lms.is_down = {"scoreGiven": 9, "timestamp": later}, False
    campus.cluster.run_jobs(20)
    assert lms.grade("sam") == 9
    assert "as new or newer" in campus.teacher.get("/lms").text
    campus.press("resync")
    campus.cluster.run_jobs()
    assert lms.grade("sam") == 1


def test_former_leader_neither_restores_an_old_grade_nor_marks_a_new_one_as_sent():
    old, new = (Grade(points=points, max_points=9) for points in (1, 2))
    stored = {"s": Delivery(grade=new, comment="", timestamp=100)}
    assert plan_deliveries({"s": old}, {}, 90, stored) == stored
    assert record_attempts({"s": Delivery(grade=old, timestamp=90, is_sent=True)}, stored) == stored


def test_later_course_of_the_same_name_leaves_the_lms_alone(campus, lms):
    campus.give_points("sam", 1)
    campus.cluster.run_jobs()
    assert campus.teacher.delete("/api/v1/courses/algo").status_code < 300
    campus.create_course()
    assert campus.launch("sam").status_code == 404
    campus.cluster.run_jobs(SYNC_INTERVAL_SECONDS)
    assert (lms.grade("sam"), campus.students()) == (1, set())


def test_grade_that_was_cut_off_is_shown_until_the_maximum_includes_manual_points(campus, lms):
    campus.give_points("sam", 3)
    campus.cluster.run_jobs()
    assert "3 of 1 here, 1 of 1 in the LMS" in campus.teacher.get("/lms").text
    campus.teacher.put(ASSIGNMENT, json={"max_manual_points": 4})
    campus.cluster.run_jobs()
    assert lms.scores[1, "id-sam"]["scoreMaximum"] == 5
    assert "is not up to date" not in campus.teacher.get("/courses/algo").text


def test_more_tests_change_no_grade_in_the_lms_before_the_rejudge(campus, lms, request):
    sam = campus.cluster.browser()
    campus.launch("sam", sam)
    site = campus.cluster.sites[0]
    site.judicator.start()
    request.addfinalizer(site.judicator.stop)
    for runner in site.judicator.leader.extension_runners:
        runner.stop()
    site.post(f"{ASSIGNMENT}/submissions", json=new_program(), token=login_of(sam))
    finish_with_points(site, 1)
    campus.teacher.put("/api/v1/problems/product", json={"groups": [*PROBLEM["groups"]] * 2})
    campus.cluster.run_jobs()
    sent = lms.scores[1, "id-sam"]
    assert (sent["scoreGiven"], sent["scoreMaximum"]) == (1, 1)
    assert "1 outdated submission" in campus.teacher.get("/lms").text


def test_column_with_another_maximum_is_named_and_compared_by_its_scale(campus, lms):
    lms.links[1]["lineItem"]["scoreMaximum"] = 100
    campus.give_points("sam", 0.5)
    campus.cluster.run_jobs()
    assert "The maximum is 1 here and 100 in the LMS" in campus.teacher.get("/lms").text
    assert "is not up to date" not in campus.teacher.get("/courses/algo").text


def test_grades_that_were_overridden_in_the_lms_are_shown(campus, lms):
    campus.give_points("sam", 1)
    campus.cluster.run_jobs()
    lms.overridden = {"id-sam": 0.5, "id-sue": 0}
    campus.cluster.run_jobs(READBACK_INTERVAL_SECONDS)
    page = campus.teacher.get("/lms").text
    assert "sam@uni.example: 1 of 1 here, 0.5 of 1 in the LMS" in page
    assert "sue@uni.example: no grade here, 0 of 1 in the LMS" in page
    assert "is not up to date" in campus.teacher.get("/courses/algo").text


def test_changed_comment_is_sent_also_without_a_new_score(campus, lms):
    campus.teacher.patch(f"{ASSIGNMENT}/adjustments/sam@uni.example", json={"comment": "See me."})
    campus.cluster.run_jobs()
    assert not lms.scores, "that would clear a grade that was typed in the LMS"
    for change in ({"points": 1, "comment": "Good."}, {"comment": ""}):
        campus.teacher.patch(f"{ASSIGNMENT}/adjustments/sam@uni.example", json=change)
        campus.cluster.run_jobs()
        assert lms.scores[1, "id-sam"].get("comment", "") == change["comment"]


def test_first_link_in_moodle_enrolls_the_students_and_no_non_editing_teacher(tmp_path, lms):
    lms.has_moodle_urls = True
    lms.non_editing_teachers = {"ian"}
    campus = Campus(tmp_path, lms)
    form = {"JWT": read_field(campus.choose(), "JWT")}
    campus.cluster.run_jobs()  # the teacher has not saved the activity yet
    lms.app.test_client().post("/return", data=form)
    campus.cluster.run_jobs(20)
    assert campus.students() == {"sam@uni.example", "sue@uni.example"}
    assert "takes no grades for them: Ian" in campus.teacher.get("/lms").text


def test_listed_learner_who_launches_as_an_instructor_is_no_student(campus, lms):
    lms.non_editing_teachers = {"ian"}
    campus.press("resync")
    campus.cluster.run_jobs()
    assert "ian@uni.example" in campus.students()
    campus.launch("ian")
    campus.cluster.run_jobs()
    assert "ian@uni.example" not in campus.students()


def test_copying_the_maximum_to_moodle_leaves_empty_grades_empty(tmp_path, lms):
    lms.has_moodle_urls = True
    campus = Campus(tmp_path, lms)
    campus.link()
    campus.teacher.put(ASSIGNMENT, json={"max_manual_points": 4})
    campus.give_points("sam", 3)
    campus.cluster.run_jobs()
    campus.press("maximum/hw1")
    campus.cluster.run_jobs()
    campus.cluster.run_jobs()
    assert lms.links[1]["lineItem"]["scoreMaximum"] == 5
    assert (lms.grade("sam"), lms.grade("sue")) == (3, None)

"""The requests that Accord sends to an LMS, and their signing key.

The library PyLTI1p3 implements the protocol.
"""

from __future__ import annotations

import itertools
import json
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from http import HTTPStatus
from typing import Any, cast

import msgspec
from cachetools import LRUCache
from joserfc.jwk import RSAKey
from pylti1p3.assignments_grades import AssignmentsGradesService
from pylti1p3.deep_link import DeepLink
from pylti1p3.deep_link_resource import DeepLinkResource
from pylti1p3.exception import LtiException, LtiServiceException
from pylti1p3.grade import Grade as Score
from pylti1p3.lineitem import LineItem as NewLineItem
from pylti1p3.names_roles import NamesRolesProvisioningService
from pylti1p3.registration import Registration
from pylti1p3.service_connector import ServiceConnector

from accord.apps.lti import canvas
from accord.apps.lti.connections import Connection, Delivery, Readback
from accord.apps.lti.messages import (
    ASSIGNMENT_PARAMETER,
    RESOURCE_ID_PREFIX,
    Launch,
    LineItem,
    LmsMember,
    LmsResult,
)
from accord.apps.problems.public import AssignmentSummary
from accord.apps.sign_in.http import open_session
from accord.apps.sign_in.settings import PlatformSettings
from accord.core.model.errors import Invalid, Unavailable
from accord.core.model.serialization import Decoder, encode
from accord.judicator.records.versioned import update_value
from accord.ports.store import Store

SERVICE_TIMEOUT_SECONDS = 20.0
SCORE_SCOPE = "https://purl.imsglobal.org/spec/lti-ags/scope/score"
RESULT_SCOPE = "https://purl.imsglobal.org/spec/lti-ags/scope/result.readonly"
LINE_ITEM_SCOPE = "https://purl.imsglobal.org/spec/lti-ags/scope/lineitem"
_LINE_ITEM_TYPE = "application/vnd.ims.lis.v2.lineitem+json"
_MAX_RESULTS = 20_000
_KEYS_STORE_KEY = "lti-keys"
_KEY_BITS = 2048
_MAX_PAGES = 1000
_MAX_LINE_ITEMS = 2000
_MAX_ERROR_CHARS = 200
_TOKEN_MARGIN_SECONDS = 60
_OUTAGE_STATUSES = frozenset({401, 408, 429, 502, 503, 504})
"""The HTTP statuses that indicate an outage. They say nothing about the request's content, so other
requests would fail too.
"""


class ToolKey(msgspec.Struct, frozen=True):
    """An RSA key pair in PEM."""

    private: str
    public: str


_read_keys = Decoder(list[ToolKey])


class Platforms:
    """The registered LMSs (platforms), and Accord's keys, which all judicators share through the store."""

    def __init__(self, settings: Sequence[PlatformSettings], store: Store) -> None:
        self._by_client = {(platform.issuer, platform.client_id): platform for platform in settings}
        self._store = store

    def get(self, issuer: str, client_id: str) -> PlatformSettings:
        """Return a platform. Raises Unavailable if it is no longer registered."""
        if (issuer, client_id) not in self._by_client:
            raise Unavailable(f"{issuer} is missing from lti.platforms. Tell an administrator.")
        return self._by_client[issuer, client_id]

    def public_key_set(self) -> str:
        return json.dumps({"keys": [Registration.get_jwk(key.public) for key in self._load_keys()]})

    def rotate_key(self) -> None:
        key = _generate_key()

        def prepend(stored: bytes | None) -> tuple[bytes, None]:
            previous = _read_keys(stored)[:1] if stored else []
            return encode([key, *previous]), None

        update_value(self._store, _KEYS_STORE_KEY, prepend, subject="key")

    def _load_keys(self) -> list[ToolKey]:
        """Return the keys, newest first."""
        stored = self._store.get_value(_KEYS_STORE_KEY) or self._store.put_if_absent(
            _KEYS_STORE_KEY, encode([_generate_key()])
        )
        return _read_keys(stored)

    def _registration(self, platform: PlatformSettings) -> Registration:
        key = self._load_keys()[0]
        registration = Registration().set_issuer(platform.issuer).set_client_id(platform.client_id)
        registration.set_auth_token_url(platform.token_url)
        registration.set_auth_audience(platform.token_audience or platform.token_url)
        return registration.set_tool_private_key(key.private).set_tool_public_key(key.public)

    def sign_deep_link(
        self, platform: PlatformSettings, request: Launch, assignment: AssignmentSummary, url: str
    ) -> str:
        """Return the JWT that answers a deep linking request with a link to an assignment."""
        resource = DeepLinkResource().set_url(url).set_title(assignment.title)
        resource.set_custom_params({ASSIGNMENT_PARAMETER: assignment.name})
        if assignment.max_points > 0:
            column = (
                NewLineItem().set_score_maximum(assignment.max_points).set_label(assignment.title)
            )
            resource.set_lineitem(column.set_resource_id(RESOURCE_ID_PREFIX + assignment.name))
        link = DeepLink(
            self._registration(platform), request.deployment, cast(Any, request.deep_linking)
        )
        claims: dict[str, Any] = link.get_message_jwt([resource])
        (item,) = claims["https://purl.imsglobal.org/spec/lti-dl/claim/content_items"]
        item["window"] = {"targetName": "_blank"}  # the website does not run in a frame
        present = {name: value for name, value in claims.items() if value is not None}
        return str(cast(Any, link).encode_jwt(present))

    @contextmanager
    def connect(self, connection: Connection, tokens: AccessTokens) -> Iterator[CourseServices]:
        """Yield the services of an LMS course. Raises Unavailable."""
        registration = self._registration(self.get(connection.issuer, connection.client_id))
        with open_session(SERVICE_TIMEOUT_SECONDS) as session:
            connector = _Connector(registration, session)
            connector.tokens = tokens
            connector.now = self._store.now()
            yield CourseServices(connection, connector)


def _generate_key() -> ToolKey:
    key = RSAKey.generate_key(_KEY_BITS)
    return ToolKey(key.as_pem(private=True).decode(), key.as_pem(private=False).decode())


class AccessTokens(LRUCache[tuple[str | None, str], tuple[str, float]]):
    """A periodic job's cache of OAuth access tokens and their expiry, by client id, issuer and scopes."""

    def __init__(self) -> None:
        super().__init__(maxsize=100)


class _Connector(ServiceConnector):
    """Caches access tokens, and distinguishes a refused token request from a refused grade."""

    tokens: AccessTokens
    now: float

    def _get_cached_access_token(self, scope_key: str) -> str | None:
        token, expires = self.tokens.get(
            (self._registration.get_client_id(), scope_key), (None, 0.0)
        )
        return token if self.now < expires - _TOKEN_MARGIN_SECONDS else None

    def _cache_access_token(self, scope_key: str, access_token: str, expires_in: float) -> None:
        expires = self.now + float(expires_in)
        self.tokens[self._registration.get_client_id(), scope_key] = access_token, expires

    def get_access_token(self, scopes: Sequence[str]) -> str:
        try:
            return super().get_access_token(scopes)
        except LtiServiceException as error:
            raise Unavailable(f"The LMS gave Accord no access token. {_describe(error)}") from error

    def change_line_item(self, url: str, changes: dict[str, Any]) -> None:
        """Change fields of a line item, which the library has no call for. Raises LtiServiceException."""
        item: Any = self.make_service_request([LINE_ITEM_SCOPE], url, accept=_LINE_ITEM_TYPE)[
            "body"
        ]
        token = self.get_access_token([LINE_ITEM_SCOPE])
        headers = {"Authorization": f"Bearer {token}", "Content-Type": _LINE_ITEM_TYPE}
        response = self._requests_session.put(url, data=json.dumps(item | changes), headers=headers)
        if not response.ok:
            raise LtiServiceException("The line item was not changed.", response)


class CourseServices:
    """Calls the LMS about one of its courses.

    Each method raises Unavailable if the LMS cannot be used now, and Invalid if it refuses this request.
    """

    def __init__(self, connection: Connection, connector: _Connector) -> None:
        self._connection = connection
        self._connector = connector

    def list_members(self, members_url: str) -> list[LmsMember]:
        """Return the whole class list."""
        service = NamesRolesProvisioningService(self._connector, {})
        members: list[LmsMember] = []
        url: str | None = members_url
        with self._translate_errors():
            for _ in range(_MAX_PAGES):
                page = service.get_nrps_data(url)
                # get_members is not used, because it mistakes a response without the list for an empty
                # class.
                members += msgspec.convert(page["body"]["members"], list[LmsMember])
                if not (url := page["next_page_url"]):
                    return members
        raise Invalid(f"The class list has over {_MAX_PAGES} pages.")

    def list_line_items(self) -> list[LineItem] | None:
        """Return Accord's line items, or None if the LMS does not offer that."""
        url = self._connection.line_items_url
        scopes = list(self._connection.scopes)
        service = AssignmentsGradesService(
            self._connector, cast(Any, {"scope": scopes, "lineitems": url})
        )
        if not url or not service.can_read_lineitem():
            return None
        with self._translate_errors():
            items = list(itertools.islice(service.get_lineitems(), _MAX_LINE_ITEMS))
            return msgspec.convert(items, list[LineItem])

    def send_score(self, url: str, subject: str, delivery: Delivery) -> bool:
        """Set or clear a student's score in the line item at ``url``.

        Returns False if the LMS took the score, but refused to record its submission.
        """
        score = Score().set_user_id(subject).set_timestamp(_format_time(delivery.timestamp))
        if (grade := delivery.grade) is None:
            score.set_activity_progress("Initialized").set_grading_progress("NotReady")
        else:
            score.set_activity_progress("Completed").set_grading_progress("FullyGraded")
            score.set_score_given(max(0.0, grade.points)).set_score_maximum(grade.max_points)
            if grade.submitted:  # otherwise Canvas mistakes a rejudging for a late submission
                score.set_submitted_at(_format_time(grade.submitted))

        with self._translate_errors():
            column = self._open_column(url, [SCORE_SCOPE])
            if canvas.is_canvas(url):
                return _put_canvas_score(column, score, delivery)

            if delivery.comment:  # a score without it would delete it
                score.set_comment(delivery.comment)
            column.put_grade(score)
        return True

    def is_graded_in_moodle(self, url: str, subject: str) -> bool:
        """Return whether Moodle takes grades for a member, by sending one that changes nothing.

        Moodle's class list calls everyone who cannot edit the course a learner, also a non-editing teacher.
        Only its gradebook tells them apart. The score is empty, and too old to replace an existing one.
        """
        score = Score().set_user_id(subject).set_timestamp(_format_time(0.0))
        score.set_activity_progress("Initialized").set_grading_progress("NotReady")
        with self._translate_errors():
            try:
                self._open_column(url, [SCORE_SCOPE]).put_grade(score)
            except LtiServiceException as error:
                status: int = error.response.status_code
                if status in _OUTAGE_STATUSES:
                    raise
                return status != HTTPStatus.BAD_REQUEST
        return True

    def list_results(self, url: str) -> tuple[LmsResult, ...]:
        """Return the grades that the LMS has in the line item at ``url``."""
        if RESULT_SCOPE not in self._connection.scopes:
            raise Invalid(
                "The LMS does not let Accord read grades. Ask its administrator to allow that."
            )
        if canvas.is_canvas(url):
            url += f"{'&' if '?' in url else '?'}limit={canvas.MAX_PAGE_SIZE}"
        with self._translate_errors():
            results = itertools.islice(
                self._open_column(url, [RESULT_SCOPE]).get_grades(), _MAX_RESULTS
            )
            return msgspec.convert(list(results), tuple[LmsResult, ...])

    def read_column(self, url: str, now: float) -> Readback:
        """Return the grades of the line item at ``url``, and its settings if Accord may read those."""
        results = self.list_results(url)
        column = self._open_column(url, self._connection.scopes)
        if not column.can_read_lineitem():
            # The due date is unknown, so any submission may be late.
            late_after = 0.0 if canvas.is_canvas(url) else None
            return Readback(time=now, results=results, late_after=late_after)

        with self._translate_errors():
            item = column.get_lineitem()
            due = item.get_end_date_time() if canvas.is_canvas(url) else None
            return Readback(
                time=now,
                results=results,
                max_points=float(item.get_score_maximum()),
                late_after=datetime.fromisoformat(due).timestamp() if due else None,
            )

    def set_maximum(self, url: str, max_points: float) -> None:
        """Change the maximum of the line item at ``url``."""
        if LINE_ITEM_SCOPE not in self._connection.scopes:
            raise Invalid(
                "Ask the LMS's administrator to let Accord manage grade columns. Then open a link once."
            )
        with self._translate_errors():
            self._connector.change_line_item(url, {"scoreMaximum": max_points})

    def _open_column(self, url: str, scopes: Sequence[str]) -> AssignmentsGradesService:
        return AssignmentsGradesService(
            self._connector, cast(Any, {"scope": scopes, "lineitem": url})
        )

    @contextmanager
    def _translate_errors(self) -> Iterator[None]:
        try:
            yield
        except LtiServiceException as error:
            status = error.response.status_code
            if status == HTTPStatus.UNAUTHORIZED:
                self._connector.tokens.clear()
            kind = Unavailable if status in _OUTAGE_STATUSES else Invalid
            raise kind(_describe(error)) from error
        except (LtiException, OSError, ValueError, KeyError, TypeError) as error:
            raise Unavailable("The response of the LMS is not valid LTI.") from error


def _put_canvas_score(column: AssignmentsGradesService, score: Score, delivery: Delivery) -> bool:
    """Send a score with only the comment and the submission that Canvas lacks.

    Returns False if it refuses that submission. Raises LtiServiceException.
    """
    if delivery.comment and delivery.comment != delivery.earlier_comment:
        score.set_comment(delivery.comment)

    def put(*, is_new: bool) -> None:
        score.set_extra_claims({canvas.SUBMISSION_EXTENSION: {"new_submission": is_new}})
        column.put_grade(score)

    submitted = delivery.grade.submitted if delivery.grade else None
    is_new = submitted not in (None, delivery.earlier_submitted)
    try:
        put(is_new=is_new)
    except LtiServiceException as error:
        if not is_new or error.response.status_code != HTTPStatus.UNPROCESSABLE_ENTITY:
            raise
        # Accord's rules decide which submission counts. If the cause was not the lack of an
        # attempt, this request is refused too.
        put(is_new=False)
        return False
    return True


def _describe(error: LtiServiceException) -> str:
    response = error.response
    if response.status_code == HTTPStatus.CONFLICT:
        return "The LMS already has a grade that is as new or newer."
    is_page = "html" in response.headers.get("Content-Type", "")
    detail = " ".join(("" if is_page else response.text)[:_MAX_ERROR_CHARS].split())
    return f"The LMS responded with status {response.status_code}: {detail or response.reason}"


def _format_time(seconds: float) -> str:
    """Format a time as ISO 8601 with fractions of a second, which LTI requires."""
    return datetime.fromtimestamp(seconds, UTC).isoformat(timespec="milliseconds")

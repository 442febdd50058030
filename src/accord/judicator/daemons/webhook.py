"""The assimilator ``webhook``, which notifies an HTTP endpoint when a task or batch is done.

Each delivery is a POST that follows Standard Webhooks (standardwebhooks.com), signed with a shared
secret (``v1``, HMAC-SHA256). Only URLs that the administrator has allowed are called.
"""

from __future__ import annotations

import base64
import hmac
import socket
import threading
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from functools import partial
from typing import Any
from urllib.parse import SplitResult, unquote, urlsplit

import certifi
import msgspec
from urllib3.connection import HTTPConnection, HTTPSConnection
from urllib3.util import parse_url

from accord import __version__
from accord.core.model.errors import Invalid, Unavailable
from accord.core.model.ids import UserName
from accord.judicator.daemons.periodic import FailureBackoff
from accord.ports.assimilator import TaskCompletion
from accord.ports.clock import Clock
from accord.system import logs
from accord.system.clock import format_timestamp

WEBHOOK_ASSIMILATOR = "webhook"
HTTP_TIMEOUT_SECONDS = 5.0
"""The timeout of a webhook request. It applies to connecting, and again to all that follows."""
MAX_DELIVERY_AGE_SECONDS = 3 * 86400.0
"""Delivery is abandoned this long after the task or batch ended."""
_HTTP_GONE = 410

_log = logs.get_logger("judicator")


class WebhookAssimilator:
    """Delivers signed webhooks to URLs under one of ``allowed_prefixes``."""

    def __init__(self, secret: str, clock: Clock, allowed_prefixes: Sequence[str]) -> None:
        self._key = base64.b64decode(secret.removeprefix("whsec_"))
        self._clock = clock
        self._allowed_prefixes = [urlsplit(prefix) for prefix in allowed_prefixes]
        self._backoff: FailureBackoff[tuple[UserName, str]] = FailureBackoff()
        """The backoff for unreachable hosts, so that each delivery to them does not wait for a timeout.

        It is per user, because a host may hang for one user's URL only.
        """

    def check(self, options: Mapping[str, str]) -> None:
        """Raise Invalid for a URL that is not allowed, or an unknown option."""
        if options.keys() != {"url"}:
            raise Invalid("A webhook has one option, url.", field="on_finish")
        if not self._is_allowed(options["url"]):
            raise Invalid(
                "Webhooks to this URL are not allowed. Ask the administrator to add it to "
                "judicator.webhooks.",
                field="on_finish",
            )

    def _is_allowed(self, url: str) -> bool:
        try:
            parts = urlsplit(url)
            return url.isprintable() and any(
                _is_under_prefix(parts, prefix) for prefix in self._allowed_prefixes
            )
        except ValueError:  # malformed URL
            return False

    def assimilate(self, completion: TaskCompletion) -> None:
        """Deliver ``task.done``. Raises Unavailable if the delivery should be retried."""
        task = completion.task
        ended_at = task.done_time or 0.0
        body = encode_event("task.done", ended_at, completion.result)
        self.send("POST", completion.options["url"], body, task.user, completion.token, ended_at)

    def send(
        self, method: str, url: str, body: bytes, user: UserName, token: str, ended_at: float
    ) -> None:
        """Send signed JSON to a user's URL. Raises Unavailable if the delivery should be retried."""
        now = self._clock.now()
        if now > ended_at + MAX_DELIVERY_AGE_SECONDS or not self._is_allowed(url):
            extra = {"action": "webhook_abandoned", "url": url, "token": token}
            _log.warning("A webhook delivery was abandoned", extra=extra)
            return
        post = partial(_request, method, url, body, self._signed_headers(token, int(now), body))
        host = urlsplit(url).netloc
        status = self._backoff.attempt((user, host), now, post, partial(_log_failure, host))
        # An error status does not back off the host: its other URLs may work.
        if not 200 <= status < 300 and status != _HTTP_GONE:
            raise Unavailable(f"{host} did not accept the webhook: {status or 'no response'}.")

    def _signed_headers(self, token: str, now: int, body: bytes) -> dict[str, str]:
        signature = hmac.digest(self._key, f"{token}.{now}.".encode() + body, "sha256")
        return {
            "Content-Type": "application/json",
            "User-Agent": f"accord/{__version__}",
            "webhook-id": token,
            "webhook-timestamp": str(now),
            "webhook-signature": f"v1,{base64.b64encode(signature).decode()}",
        }


def encode_event(event_type: str, ended_at: float, data: Mapping[str, Any]) -> bytes:
    """Return the body of a webhook."""
    event = {"type": event_type, "timestamp": format_timestamp(ended_at), "data": data}
    return msgspec.json.encode(event)


def _request(method: str, url: str, body: bytes, headers: Mapping[str, str]) -> int:
    """Send one request, and return its status. A redirect could bypass the allowlist, so none is followed."""
    target = parse_url(url)
    host = (target.host or "").strip("[]")
    connection = (
        HTTPSConnection(host, target.port, timeout=HTTP_TIMEOUT_SECONDS, ca_certs=certifi.where())
        if target.scheme == "https"
        else HTTPConnection(host, target.port, timeout=HTTP_TIMEOUT_SECONDS)
    )
    with closing(connection):
        connection.connect()
        # A socket's timeout applies to each read, so it does not end a response that trickles in.
        deadline = threading.Timer(HTTP_TIMEOUT_SECONDS, _shut_down, [connection.sock])
        deadline.start()
        try:
            connection.request(method, target.request_uri, body, headers, preload_content=False)
            with closing(connection.getresponse()) as response:  # its body is not downloaded
                return response.status
        finally:
            deadline.cancel()


def _shut_down(link: socket.socket) -> None:
    with suppress(OSError):  # the request has just ended
        link.shutdown(socket.SHUT_RDWR)


def _is_under_prefix(url: SplitResult, prefix: SplitResult) -> bool:
    """Return whether a URL equals the prefix or lies below it.

    >>> hooks = urlsplit("https://example.org/hooks/")
    >>> [_is_under_prefix(urlsplit(f"https://{url}"), hooks) for url in
    ...  ("example.org/hooks/a?b", "example.org/hooks", "example.org/hooks/../a", "example.org:444/hooks/")]
    [True, True, False, False]
    """
    path = unquote(url.path)
    prefix_path = prefix.path.rstrip("/")
    return (
        (url.scheme, url.hostname, _effective_port(url))
        == (prefix.scheme, prefix.hostname, _effective_port(prefix))
        and url.username is None
        and "\\" not in path
        and not {".", ".."}.intersection(path.split("/"))
        and f"{path}/".startswith(f"{prefix_path}/")
    )


def _effective_port(url: SplitResult) -> int | None:
    return url.port or {"https": 443, "http": 80}.get(url.scheme)


def _log_failure(host: str, error: Exception, delay: float) -> None:
    extra = {"action": "webhook_failed", "host": host, "retry_delay": delay, "reason": str(error)}
    _log.warning("A webhook failed and will be retried", extra=extra)

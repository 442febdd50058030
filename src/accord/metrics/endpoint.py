"""The port at which Prometheus reads the metrics of a judicator or an executor: ``GET /metrics``.

One thread answers, and waits for no caller for long. Where the port cannot be had, the service goes on
without it.
"""

from __future__ import annotations

import contextlib
import socket
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from itertools import accumulate
from urllib.parse import urlsplit

from prometheus_client.exposition import choose_encoder
from prometheus_client.metrics_core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)
from prometheus_client.process_collector import ProcessCollector
from prometheus_client.registry import Collector
from prometheus_client.utils import floatToGoString

from accord import logs
from accord.config import is_loopback
from accord.core.model.errors import AccordError
from accord.core.model.user import Token, hash_token
from accord.metrics.catalog import Metric as Described
from accord.metrics.catalog import MetricKind, Sample
from accord.ports.clock import Clock


class Samples(Collector):
    """The samples of ``read``, as Prometheus' library takes them. ``read`` is called at each look."""

    def __init__(self, read: Callable[[], Iterable[Sample]]) -> None:
        self._read = read

    def collect(self) -> Iterator[Metric]:
        """Each metric once, with all of its samples."""
        found: dict[str, list[Sample]] = {}
        for sample in self._read():
            found.setdefault(sample.metric.name, []).append(sample)
        for samples in found.values():
            yield _family(samples[0].metric, samples)


class Together(Collector):
    """Several as one."""

    def __init__(self, *parts: Collector) -> None:
        self._parts = parts

    def collect(self) -> Iterator[Metric]:
        for part in self._parts:
            yield from part.collect()


def page(metrics: Collector, accept: str) -> tuple[bytes, str]:
    """Return the page, and its content type, in the format that the header ``Accept`` asks for."""
    encode, kind = choose_encoder(accept)
    return encode(metrics), kind


def _family(metric: Described, samples: Sequence[Sample]) -> Metric:
    if metric.kind is MetricKind.HISTOGRAM:
        spread = HistogramMetricFamily(metric.name, metric.help, labels=metric.labels)
        names = [*map(floatToGoString, metric.bounds), "+Inf"]
        for sample in samples:
            buckets = list(zip(names, map(float, accumulate(sample.buckets)), strict=True))
            spread.add_metric(sample.labels, buckets, sample.value)
        return spread
    made = CounterMetricFamily if metric.kind is MetricKind.COUNTER else GaugeMetricFamily
    family = made(metric.name, metric.help, labels=metric.labels)
    for sample in samples:
        family.add_metric(sample.labels, float(sample.value))
    return family


PATIENCE = 5.0
"""Seconds that a caller may take for its whole request, and again for the answer."""
AGAIN = 10.0
"""Seconds before the port is tried again."""
BELIEVED = 30.0
"""Seconds for which a token that was found good is not asked about again."""

_log = logs.get_logger("metrics")


class Guard:
    """Lets only callers with a valid token read. While no judicator can be asked, earlier ones may go on."""

    def __init__(self, ask: Callable[[str], Token | None], clock: Clock) -> None:
        self._ask = ask
        self._clock = clock
        self._good: dict[str, float] = {}

    def admits(self, secret: str) -> bool:
        """Return whether whoever knows the secret may read."""
        hash_, now = hash_token(secret), self._clock.monotonic()
        if now - self._good.get(hash_, -BELIEVED) < BELIEVED:
            return True
        try:
            token = self._ask(hash_)
        except AccordError:
            good = hash_ in self._good
        else:
            good = token is not None
        if good:
            self._good[hash_] = now
        else:
            self._good.pop(hash_, None)
        return good


class Endpoint:
    """See the module's docstring. ``start`` and ``stop`` may each be called twice.

    Args:
        read: what there is to tell, asked at each call.
        host: where to listen. Anything but loopback needs tokens.
        port: TCP port; 0 takes a free one.
        ask: the live token with that SHA-256, or None. May raise AccordError.
        clock: for pauses.
    """

    def __init__(
        self,
        read: Callable[[], Iterable[Sample]],
        host: str,
        port: int,
        ask: Callable[[str], Token | None],
        clock: Clock,
    ) -> None:
        self._metrics = Together(Samples(read), ProcessCollector(registry=None))
        self._host = host
        self._port = port
        self._guard = None if is_loopback(host) else Guard(ask, clock)
        self._clock = clock
        self._over = threading.Event()
        self._listener: socket.socket | None = None
        self._thread: threading.Thread | None = None

    @property
    def port(self) -> int:
        return self._port

    def start(self) -> None:
        """Listen, now or as soon as that is possible."""
        if self._thread is None and not self._over.is_set():
            self._listener = self._listen()
            self._thread = threading.Thread(target=self._serve, name="metrics", daemon=True)
            self._thread.start()

    def stop(self) -> None:
        """End; the port is free on return."""
        self._over.set()
        listener, self._listener = self._listener, None
        if listener is not None:
            _hang_up(listener)  # it wakes the thread
            listener.close()
        if self._thread is not None:
            self._thread.join(PATIENCE)

    def _listen(self) -> socket.socket | None:
        family = socket.AF_INET6 if ":" in self._host else socket.AF_INET
        try:
            listener = socket.create_server((self._host.strip("[]"), self._port), family=family)
        except OSError as error:
            extra = {"action": "not_listening", "host": self._host, "port": self._port}
            _log.error(
                "Metrics cannot be read here, since the port cannot be had; it is tried again",
                extra=extra | {"why": error.strerror},
            )
            return None
        self._port = listener.getsockname()[1]
        return listener

    def _serve(self) -> None:
        while not self._over.is_set():
            listener = self._listener
            if listener is None:
                self._clock.wait_event(self._over, AGAIN)
                self._listener = None if self._over.is_set() else self._listen()
                continue
            try:
                caller, peer = listener.accept()
            except OSError:  # it was closed, or there are too many open files
                self._clock.wait_event(self._over, 1.0)
                continue
            with caller, contextlib.suppress(OSError):  # who hangs up or stalls has no answer
                _Call(caller, peer, self)

    def answer(self, path: str, headers: Callable[[str], str]) -> tuple[HTTPStatus, bytes, str]:
        """Return the answer to a GET: its status, body and content type."""
        if urlsplit(path).path != "/metrics":
            return _refusal(HTTPStatus.NOT_FOUND, "There is only /metrics here.")
        if self._guard is None:
            # A web page of others may lead a browser here by a name of its own.
            if not is_loopback(urlsplit(f"//{headers('Host')}").hostname or ""):
                return _refusal(HTTPStatus.FORBIDDEN, "Ask for this by localhost or 127.0.0.1.")
        else:
            scheme, _, secret = headers("Authorization").partition(" ")
            if scheme.lower() != "bearer" or not self._guard.admits(secret.strip()):
                return _refusal(
                    HTTPStatus.UNAUTHORIZED,
                    "This needs a bearer token: accord token create --role reader makes one.",
                )
        body, kind = page(self._metrics, headers("Accept"))
        return HTTPStatus.OK, body, kind


def _refusal(status: HTTPStatus, why: str) -> tuple[HTTPStatus, bytes, str]:
    return status, f"{why}\n".encode(), "text/plain; charset=utf-8"


def _hang_up(line: socket.socket) -> None:
    with contextlib.suppress(OSError):  # the other side may have done so
        line.shutdown(socket.SHUT_RDWR)


class _Call(BaseHTTPRequestHandler):
    """One request."""

    timeout = PATIENCE

    def __init__(self, caller: socket.socket, peer: object, endpoint: Endpoint) -> None:
        self._endpoint = endpoint
        # the timeout of a socket begins anew with each byte
        self._too_late = threading.Timer(PATIENCE, _hang_up, [caller])
        self._too_late.daemon = True
        self._too_late.start()
        super().__init__(caller, peer, None)  # type: ignore[arg-type]  # it makes no use of a server

    def finish(self) -> None:
        """End, whatever came of it."""
        self._too_late.cancel()
        super().finish()

    def do_GET(self) -> None:  # the base class' name
        self._too_late.cancel()
        status, body, kind = self._endpoint.answer(self.path, lambda n: self.headers.get(n, ""))
        self.send_response(status)
        self.send_header("Content-Type", kind)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:  # noqa: A002  # the base class' name
        """Write nothing: it would go to standard error, a line for each scrape."""

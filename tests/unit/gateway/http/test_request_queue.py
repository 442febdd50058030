"""Requests beyond ``gateway.concurrency`` wait or are refused, and one client cannot shut out another."""

import gevent
import pytest
from gevent.event import Event

from accord.gateway.http.fairness import RequestQueue


class Requests:
    """The requests to a process that serves four at once, and holds twelve."""

    def __init__(self):
        self.queue = RequestQueue(4, 12)
        self.outcomes = []
        self.may_end = Event()

    def send(self, client, count, *, is_stream=False):
        def serve():
            free_slot = self.queue.enter(client, lambda: None)
            self.outcomes.append((client, "served" if free_slot else "refused"))
            if free_slot and is_stream:
                free_slot()
            self.may_end.wait()

        for _ in range(count):
            gevent.spawn(serve)
        gevent.idle()

    def end(self):
        self.may_end.set()
        gevent.idle()


@pytest.fixture
def requests():
    opened = Requests()
    yield opened
    opened.end()


def test_further_requests_wait_and_then_are_refused(requests):
    requests.send("ann", 7)
    assert requests.outcomes == [("ann", "served")] * 4 + [("ann", "refused")]

    requests.end()
    assert requests.outcomes[5:] == [("ann", "served")] * 2


def test_another_client_is_served_at_once(requests):
    requests.send("ann", 20)
    requests.send("bob", 1)

    assert requests.outcomes[-1] == ("bob", "served")


def test_streams_do_not_count_toward_the_concurrency(requests):
    requests.send("ann", 8, is_stream=True)

    assert requests.outcomes == [("ann", "served")] * 8

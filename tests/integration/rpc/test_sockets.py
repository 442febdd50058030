"""The judicator's socket on one machine: its owner reaches it wherever it lies, and other accounts do not."""

from __future__ import annotations

import contextlib
import threading
from pathlib import Path

import pytest

from accord.core.model.errors import Unavailable
from tests.support.served import PONG, Scripted, a_report, remote, serving


def test_it_may_lie_as_deep_as_a_file(tmp_path: Path) -> None:
    folder = tmp_path / ("a" * 200) / ("b" * 200)
    folder.mkdir(parents=True)
    with serving(address=str(folder / "socket")) as server, remote(server.address) as client:
        assert client.ping() == PONG


def test_one_that_was_killed_leaves_a_file_that_is_in_nobodys_way(tmp_path: Path) -> None:
    path = str(tmp_path / "socket")
    with serving(address=path):
        pass
    with remote(path) as client:
        with pytest.raises(Unavailable):
            client.ping()
        with serving(address=path):
            assert client.ping() == PONG


def test_a_client_that_hangs_up_is_noticed_while_its_poll_is_held(tmp_path: Path) -> None:
    service = Scripted()
    with contextlib.ExitStack() as stack:
        server = stack.enter_context(serving(service, address=str(tmp_path / "socket")))
        client = stack.enter_context(remote(server.address))

        def poll() -> None:
            with contextlib.suppress(Unavailable):
                client.report(a_report(poll=True, wait=30.0))

        polling = threading.Thread(target=poll)
        polling.start()
        service.wait_for(lambda: bool(service.reports))
        client.reset()
        # The client may have connected again before we look.
        service.wait_for(lambda: "closed" in [kind for kind, *_ in service.connections])
    polling.join()
    client.close()  # the poll may have ended after the first close, and left its connection idle


def test_a_path_that_cannot_be_had_is_said_so(tmp_path: Path) -> None:
    path = str(tmp_path / "missing" / "socket")
    with pytest.raises(Unavailable, match=r"with judicator\.socket"), serving(address=path):
        pass

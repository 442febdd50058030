"""What ``accord docker`` relies on in the workspace API, on a real server and on the one in memory.

A subclass provides the fixture ``backend``, with:

- ``client``, a ``WorkspaceClient``
- ``wait_for_checkpoint(workspace)``
- ``kill_executor(workspace)``, which returns once the server has noticed
"""

import pytest

from accord.client import Conflict, Invalid, NotFound
from accord.client.workspace_model import SandboxEnded, WorkspaceLost


def start(client, workspace, script, **options):
    return client.start(workspace, ["sh", "-c", script], **options)


def finish(client, process):
    """Return a process's output by stream, and its end."""
    texts = {"stdout": b"", "stderr": b""}
    output = process.first_output
    while True:
        for stream, data in output.chunks:
            texts[stream] += data
        if output.end:
            return texts, output.end
        output = client.read(process, output.next_offset)


def run(client, workspace, script):
    return finish(client, start(client, workspace, script))[0]["stdout"]


class WorkspaceSuite:
    @pytest.fixture
    def client(self, backend):
        return backend.client

    @pytest.fixture
    def workspace(self, client):
        created = client.create("base", memory=64 << 20, keeps_complete_checkpoint=True)
        yield created.id
        client.delete(created.id)

    @pytest.mark.parametrize("wait", [0.0, 1.0])
    def test_a_command_has_two_streams_and_an_exit_code(self, client, workspace, wait):
        process = start(client, workspace, "echo a; echo b >&2; exit 3", wait=wait)

        texts, end = finish(client, process)

        assert texts == {"stdout": b"a\n", "stderr": b"b\n"}
        assert (end.exit_code, end.has_other_processes) == (3, False)
        assert finish(client, process)[0] == texts  # a lost response can be asked for again

    def test_output_tells_the_time_that_its_process_has_taken(self, client, workspace):
        process = start(client, workspace, "exit 0")
        finish(client, process)

        first, later = (client.read(process, 0).seconds for _ in range(2))

        assert 0 <= first == later < 60

    def test_a_request_with_a_key_takes_effect_once(self, client, workspace):
        first, second = (
            start(client.copy_with_key("start", 0), workspace, "cat >> /tmp/log", stdin=True)
            for _ in range(2)
        )
        for _ in range(2):
            assert client.copy_with_key("write", 0).write_some(first, b"once") == 4
        client.close_input(first)
        finish(client, second)

        assert (first.id, first.start_number) == (second.id, 1)
        assert run(client, workspace, "cat /tmp/log") == b"once"
        with pytest.raises(Invalid):
            client.write_some(first, b"late")

    def test_an_end_tells_of_other_processes_and_of_a_signal(self, client, workspace):
        other = client.start(workspace, ["sleep", "600"])
        assert finish(client, start(client, workspace, "exit 0"))[1].has_other_processes

        client.send_signal(other, 9, "workspace")

        assert finish(client, other)[1].signal == 9

    def test_a_current_checkpoint_survives_its_executor_and_runs_no_command_twice(
        self, backend, client, workspace
    ):
        idle = client.start(workspace, ["sleep", "600"], idle=True)
        keyed = client.copy_with_key("held", 0)
        finish(client, start(keyed, workspace, "echo held >> /tmp/log"))
        backend.wait_for_checkpoint(workspace)

        backend.kill_executor(workspace)

        with pytest.raises(SandboxEnded) as ended:
            client.read(idle, 0)
        assert not isinstance(ended.value, WorkspaceLost)
        with pytest.raises(Conflict):
            start(keyed, workspace, "echo held >> /tmp/log")
        after = start(client, workspace, "cat /tmp/log")
        assert finish(client, after)[0]["stdout"] == b"held\n"
        assert (after.start_number, after.checkpoint_start_count) == (3, 2)
        assert after.generation > idle.generation

    def test_a_stale_checkpoint_is_a_loss_until_it_is_restored(self, backend, client, workspace):
        with pytest.raises(Invalid):
            client.restore(workspace)
        run(client, workspace, "echo held >> /tmp/log")
        backend.wait_for_checkpoint(workspace)
        lost = start(client, workspace, "echo state >> /dev/shm/a; echo lost >> /tmp/log")
        finish(client, lost)
        assert not client.get(workspace).checkpoint_current

        backend.kill_executor(workspace)

        for request in (lambda: client.read(lost, 0), lambda: run(client, workspace, "exit 0")):
            with pytest.raises(WorkspaceLost) as raised:
                request()
            assert raised.value.caused_by == "infrastructure"
        described = client.get(workspace)
        assert (described.state, described.restart_count) == ("lost", 1)
        assert described.checkpoint_start_count == 1

        client.restore(workspace)

        with pytest.raises(WorkspaceLost):
            start(client.copy_with_key("late", 0, restart_count=0), workspace, "exit 0")
        with pytest.raises(SandboxEnded):
            client.read(lost, 0)
        after = start(client.copy_with_key("aware", 0, restart_count=1), workspace, "cat /tmp/log")
        assert (finish(client, after)[0]["stdout"], after.start_number) == (b"held\n", 2)

    def test_a_deleted_workspace_is_not_found(self, client):
        workspace = client.create("base", memory=64 << 20).id
        process = client.start(workspace, ["sleep", "600"])

        client.delete(workspace)

        with pytest.raises(NotFound):
            client.read(process, 0)

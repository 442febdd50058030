"""A container's states, and how the end of its own command is judged."""

import shlex

import pytest

from accord.apps.docker.lifecycle import Ending, State, Status, find_idle_command
from accord.client.workspace_model import End

KILLED = End(signal=9)
TERMINATED = End(signal=15)


@pytest.mark.parametrize(
    ("ending", "exit_code"),
    [
        (Ending(end=End(exit_code=0)), 0),
        (Ending(end=End(exit_code=3)), 3),
        (Ending(end=End(signal=11)), 139),
        (Ending(end=End(exit_code=4), is_stopping=True), 4),
        (Ending(end=TERMINATED, is_stopping=True), 137),
        (Ending(end=TERMINATED, is_stopping=True, has_init=True), 143),
    ],
)
def test_the_exit_code_is_dockers(ending, exit_code):
    assert ending.choose_exit_code() == exit_code


@pytest.mark.parametrize(
    "ending",
    [
        Ending(end=KILLED),
        Ending(end=TERMINATED, sent_signals={10}),
        Ending(end=TERMINATED, is_idle=True, sent_signals={15}),
        Ending(end=End(signal=9, out_of_memory=True), is_idle=True),
    ],
)
def test_pid_1_survives_what_its_container_sends(ending):
    assert ending.would_survive_in_docker()


@pytest.mark.parametrize(
    "ending",
    [
        Ending(end=End(exit_code=0), is_idle=True),
        Ending(end=End(signal=11)),
        Ending(end=End(signal=9, out_of_memory=True)),
        Ending(end=KILLED, has_init=True),
        Ending(end=KILLED, is_idle=True, sent_signals={9}),
        Ending(end=TERMINATED, sent_signals={15}),
        Ending(end=TERMINATED, is_idle=True, is_stopping=True),
    ],
)
def test_pid_1_ends_by_exiting_crashing_or_being_stopped(ending):
    assert not ending.would_survive_in_docker()


def test_a_container_can_run_again_after_a_stop():
    state = State.STOPPED
    for wanted in (State.STARTING, State.RUNNING, State.STOPPING, State.STOPPED, State.STARTING):
        state = state.advance(wanted)
        assert state is wanted


def test_a_late_thread_revives_no_container():
    assert {State.LOST.advance(wanted) for wanted in State} == {State.LOST, State.REMOVED}
    assert {State.REMOVED.advance(wanted) for wanted in State} == {State.REMOVED}
    assert State.STOPPED.advance(State.STOPPING) is State.STOPPED


@pytest.mark.parametrize(
    ("state", "has_started", "status"),
    [
        (State.STOPPED, False, Status.CREATED),
        (State.STARTING, False, Status.CREATED),
        (State.STOPPING, True, Status.RUNNING),
        (State.STOPPED, True, Status.EXITED),
        (State.LOST, True, Status.DEAD),
    ],
)
def test_a_state_has_dockers_name(state, has_started, status):
    assert state.describe(has_started=has_started) is status


@pytest.mark.parametrize(
    ("command", "replacement"),
    [
        ("sleep 2h", "sleep 2h"),
        ("/usr/bin/tail -f /dev/null", "/usr/bin/tail -f /dev/null"),
        ("bash -lc 'sleep infinity'", "bash -c 'exec sleep infinity'"),
        ("/bin/bash -l", "/bin/bash --noprofile --norc"),
        ("sh", "sh"),
        ("sh -c 'exec /bin/bash -l'", "sh -c 'exec /bin/bash --noprofile --norc'"),
        ("cat", "cat"),
        ("node", "node"),
        ("/usr/bin/python3.11", "/usr/bin/python3.11 -S"),
        ("sh -lc 'while :; do sleep 9; done'", "sh -c 'while :; do sleep 9; done'"),
    ],
)
def test_a_command_that_only_waits_can_be_replaced_without_a_profile(command, replacement):
    idle = find_idle_command((*shlex.split(command),))

    assert idle
    assert shlex.join(idle.restart_argv) == replacement


@pytest.mark.parametrize(
    "command",
    [
        "python app.py",
        "cat fifo",
        "sh -c '$(server)/bash'",
        "sh -c 'while true; do server; sleep 1; done'",
        "tail -f log",
        "bash run.sh",
        "bash 'sleep 5'",
        "bash -c server",
        "sh -c 'sleep 1;server'",
        "sh -c 'sleep $(server)'",
        "sh -c 'server & sleep inf'",
    ],
)
def test_any_other_command_has_state(command):
    assert find_idle_command((*shlex.split(command),)) is None


@pytest.mark.parametrize(
    ("command", "variables", "expected"),
    [
        ("sleep 2h", {"ENV"}, False),
        ("sh -c 'sleep infinity'", set(), False),
        ("sh -c 'while :; do sleep 2147483647; done'", set(), False),
        ("bash -c 'sleep infinity'", {"BASH_ENV"}, True),
        ("sh -lc 'while :; do sleep 9; done'", set(), True),
        ("bash", set(), True),
    ],
)
def test_only_some_shells_can_have_read_a_profile(command, variables, expected):
    idle = find_idle_command((*shlex.split(command),))

    assert idle
    assert idle.may_read_profile(variables) == expected


@pytest.mark.parametrize(
    ("script", "has_init", "exit_code"),
    [
        ("sleep infinity", False, 137),
        ("sleep infinity", True, 143),
        ("trap 'exit 0' TERM; while :; do sleep 3600 & wait $!; done", False, 0),
    ],
)
def test_a_stopped_idle_command_has_dockers_exit_code(script, has_init, exit_code):
    idle = find_idle_command(("sh", "-c", script))

    assert idle
    assert idle.predict_exit_code(15, has_init=has_init) == exit_code

"""Edge cases of the CLI, without a server."""

from __future__ import annotations

import io
import json
import os
import re
import signal
import sys
from pathlib import Path
from typing import Any

import pytest
import typer.main
from examples.run import load_examples

from accord import __version__
from accord.cli import connection, errors
from accord.cli.errors import CliError
from accord.cli.options import (
    parse_days,
    parse_duration,
    parse_size,
    parse_typed_object,
    parse_whole_minutes,
)
from accord.cli.output import print_table
from accord.cli.task_options import (
    TASK_OPTIONS,
    TaskOptions,
    fields_from_options,
    output_check_fields,
)
from accord.cli.user.batch_params import build_template
from accord.cli.user.run import submission_fields
from accord.cli.user.tasks import format_agreement, replica_row, wait_for_task
from accord.client import Client, Executor, Task, Unauthenticated
from accord.entrypoints import cli


@pytest.fixture
def accord(monkeypatch, capsys, tmp_path):
    """Runs a command line here; gives its exit code, stdout and stderr."""
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "share"))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    for name in ("ACCORD_URL", "ACCORD_TOKEN", "ACCORD_DATA"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(signal, "signal", lambda *_: None)

    def call(*argv):
        monkeypatch.setattr(sys, "argv", ["accord", *argv])
        code = errors.run_with_error_handling(cli.run)
        return code, *capsys.readouterr()

    return call


COMMANDS = sorted({entry.words[0] for entry in (*cli.KERNEL_COMMANDS, *cli.APP_COMMANDS)})


@pytest.mark.parametrize(
    ("options", "enabled"),
    [
        ([], ()),
        (["--compat"], ("sandboxfusion", "piston", "judge0", "mcp", "e2b")),
        (["--gateway-compat-apis", "mcp"], ("mcp",)),
    ],
)
def test_up_enables_compatible_apis_on_request(accord, monkeypatch, options, enabled):
    started = []
    monkeypatch.setattr(
        "accord.cli.admin.launcher.run_until_stopped",
        lambda settings, *_: started.append(settings.gateway.compat_apis),
    )
    assert accord("up", *options)[0] == 0
    assert started == [enabled]


@pytest.mark.parametrize("word", ["--version", "version"])
def test_version_is_printed(accord, word):
    assert accord(word) == (0, f"accord {__version__}\n", "")


@pytest.mark.parametrize("words", [(), ("run",), ("batch",), ("node", "run", "executor")])
def test_help_is_also_a_command(accord, words):
    assert accord("help", *words) == accord(*words, "--help")


def test_overview_has_each_command_once_with_its_own_summary():
    commands = all_commands()
    others = [name for names in cli.OTHER_COMMANDS.values() for name in names]
    assert sorted([*cli.COMMON_COMMANDS, *others]) == COMMANDS
    for name, summary in cli.COMMON_COMMANDS.items():
        assert commands[(name,)].help.startswith(summary)


@pytest.mark.parametrize(
    ("guess", "advice"),
    [
        ("assignment set a/b", "accord course assignment set"),
        ("backup file", "accord admin backup"),
        ("batch status 01J", "accord batch show"),
        ("claim-bucket", "accord admin claim-bucket"),
        (
            "course add algo",
            "accord course create, accord course member add, or accord course assignment set",
        ),
        ("course members algo", "accord course member list"),
        ("executors --drain a", "accord executor list"),
        ("install java", "accord language install, or accord admin install"),
        ("join", "accord node join"),
        ("language remove c", "accord language delete"),
        ("login", "accord user login"),
        ("purge 01J", "accord delete"),
        ("storage", "accord user storage"),
        ("batch cancel 01J", "accord cancel"),
        ("create workspace", "accord workspace create"),
        ("hello.py", "accord run hello.py"),
        ("help languages", "accord language list"),
        ("list batches", "accord batch list"),
        ("ps", "accord list"),
        ("sumbit a.py", "accord submit"),
        ("task show 01J", "accord show"),
        ("token delete 1", "accord token revoke"),
        ("workspace rm 1", "accord workspace delete"),
        ("workspace download 1 a", "accord workspace exec ID cat FILE > FILE"),
        ("course member add algo class.csv", "--from class.csv"),
        ("env nonsense", "create, show, list, delete"),
        ("nonsense", "accord --help"),
    ],
)
def test_a_guessed_command_gets_one_line_of_advice(accord, guess, advice):
    code, out, err = accord(*guess.split())
    assert (code, out, err.count("\n")) == (2, "", 1)
    assert err.endswith(f": {advice}\n")


@pytest.mark.parametrize(
    ("guess", "option"),
    [
        ("run a.py --input in.txt", "--stdin"),
        ("run a.py --timeout 5", "--wall"),
        ("eval a.jsonl --timeout 5", "--wall"),
        ("dataset audit a.jsonl --timeout 5", "--wall"),
        ("run a.py --mem 1G", "--memory"),
        ("run a.py --langauge c", "--language"),
        ("problem submit sum a.py --user ada", "--for"),
        ("course assignment set a/b --due tomorrow", "--closes"),
        ("list --input x", None),
    ],
)
def test_a_guessed_option_gets_the_name_of_the_real_one(accord, guess, option):
    code, _, err = accord(*guess.split())
    assert code == 2
    assert re.findall(r"Did you mean (\S+)\?", err) == ([option] if option else [])


def test_a_file_in_place_of_the_problem_gets_the_right_order(accord, tmp_path):
    (file := tmp_path / "a.py").touch()
    code, _, err = accord("problem", "submit", str(file), "sum")
    assert (code, err.endswith(f"accord problem submit sum {file}\n")) == (2, True)


def test_help_lists_every_command_and_hides_internal_ones(accord):
    code, out, _ = accord("--help")
    assert code == 0
    for command in COMMANDS:
        assert re.search(rf"\b{command}\b", out)
    assert "examples" not in out
    assert "│ serve " not in out


@pytest.mark.parametrize("command", COMMANDS)
def test_every_command_explains_itself(accord, command):
    code, out, _ = accord(command, "--help")
    assert code == 0
    assert "Usage: accord" in out


def all_commands(command: Any = None, path: tuple[str, ...] = ()) -> dict[tuple[str, ...], Any]:
    """Return every command and group, keyed by its words."""
    command = command or typer.main.get_command(cli.build_app())
    commands = {path: command}
    for name, child in getattr(command, "commands", {}).items():
        commands |= all_commands(child, (*path, name))
    return commands


def test_commands_that_start_tasks_share_one_option_set():
    commands = all_commands()
    declared = [
        [(p.name, p.opts, p.help) for p in commands[path].params if p.name in TASK_OPTIONS]
        for path in [("run",), ("submit",), ("batch", "submit"), ("map",)]
    ]
    assert tuple(name for name, _, _ in declared[0]) == TASK_OPTIONS
    assert all(options == declared[0] for options in declared)


@pytest.mark.parametrize(
    "command",
    [
        *("", "run", "submit", "map", "list", "retry", "batch submit", "up", "node join", "eval"),
        *("env create", "problem push", "course member add"),
        *("course assignment set", "course assignment adjust"),
        *("batch list", "problem submit", "course scores", "token create", "cluster up"),
        *("node run judicator", "node run executor", "node run gateway", "node logs"),
    ],
)
def test_help_of_a_common_command_fits_on_a_screen(accord, monkeypatch, command):
    monkeypatch.setenv("COLUMNS", "80")
    lines = accord(*command.split(), "--help")[1].splitlines()
    assert len(lines) <= 24
    assert max(map(len, lines)) <= 80
    assert "--help-all" in lines[-1]
    everything = accord(*command.split(), "--help-all")[1]
    for parameter in all_commands()[tuple(command.split())].params:
        name = (parameter.param_type_name == "argument" and parameter.metavar) or parameter.opts[0]
        assert name[:15] in everything  # a narrow column cuts long names


def test_no_help_shows_a_type_after_a_flag(accord):
    for path in all_commands():
        code, out, _ = accord(*path, "--help")
        assert (code, "<bool>" in out) == (0, False), path


@pytest.mark.parametrize(
    ("argv", "named"),
    [
        (("batch", "submit", "tasks.json", "--name", "a", "--wall", "1"), "--wall cannot"),
        (("batch", "submit", "--template", "echo 1", "--execute", "a"), "--execute"),
        (("map", "echo", "1", "--idempotency-key", "k"), "--idempotency-key"),
        (("map", "echo", "-", "--stdin", "-"), "stdin cannot be both"),
        (("up", "--no-sandbox-fork-server"), "No such option"),
        (("node", "join", "--executor-name", "a"), "No such option"),
        (("map", "echo", "1", "--force"), "--output-files"),
        (("run", "main.py", "-o", "results"), "--output-files"),
    ],
)
def test_an_option_that_cannot_be_honored_is_rejected(accord, argv, named):
    code, _, err = accord(*argv)
    assert (code, named in err) == (2, True), err


def test_no_command_at_all_shows_the_help(accord):
    code, out, err = accord()
    assert code == 2
    assert "Usage" in out + err


@pytest.mark.parametrize(
    "argv",
    [("nonsense",), ("run",), ("up", "--port", "eighty"), ("token", "create"), ("list", "-n", "0")],
)
def test_misuse_is_one_line_and_exit_code_2(accord, argv):
    code, out, err = accord(*argv)
    assert code == 2
    assert out == ""
    assert err.startswith("accord: ")
    assert err.count("\n") == 1


def test_an_unexpected_error_is_one_line_that_says_where_the_details_are(
    monkeypatch, accord, tmp_path
):
    def broken():
        raise ZeroDivisionError("by zero")

    monkeypatch.setattr(cli, "build_app", lambda _: lambda **_: broken())
    code, out, err = accord("list")
    assert (code, out, err.count("\n")) == (1, "", 1)
    log = tmp_path / "state" / "accord" / "cli.log"
    assert str(log) in err
    assert "ZeroDivisionError: by zero" in log.read_text()


def test_another_users_data_directory_is_refused_with_what_to_do(monkeypatch, accord):
    def others(**_):
        raise PermissionError(13, "Permission denied", "/data/run")

    monkeypatch.setattr(cli, "build_app", lambda _: others)
    code, out, err = accord("list")
    assert (code, out) == (1, "")
    assert err.startswith("accord: /data/run: Permission denied. Run this as the user who owns it")


def test_ctrl_c_is_no_error_message(monkeypatch, accord):
    def interrupted(**_):
        raise KeyboardInterrupt

    monkeypatch.setattr(cli, "build_app", lambda _: interrupted)
    assert accord("list") == (130, "", "")


def test_tokens_are_created_listed_and_revoked_without_a_server(accord):
    code, secret, _ = accord("token", "create", "--user", "ada", "--role", "admin")
    assert code == 0
    assert len(secret.strip()) >= 27  # 160 bits in base64
    _, listed, _ = accord("token", "list", "--json")
    [token] = json.loads(listed)
    assert (token["user"], token["role"], token["state"]) == ("ada", "admin", "valid")
    assert secret.strip() not in listed
    assert accord("token", "revoke", token["id"])[0] == 0
    assert json.loads(accord("token", "list", "--json")[1])[0]["state"] == "revoked"


def accessible_to_others(data):
    """Return the names in a data directory that other accounts can open."""
    paths = (data, *data.glob("*/"), *data.glob("*/*"))
    return {path.name for path in paths if path.stat().st_mode & 0o077}


@pytest.mark.parametrize(
    ("exists", "first"),
    [
        (True, ("token", "create", "--user", "ada")),
        (True, ("cluster", "init")),
        (False, ("cluster", "init")),
    ],
)
def test_the_first_command_makes_the_data_private(accord, tmp_path, exists, first):
    data = tmp_path / "above" / "data"
    if exists:
        data.mkdir(parents=True)
        assert accessible_to_others(data) == {"data"}
    assert accord(*first, "--data", str(data))[0] == 0
    assert any(data.iterdir())
    assert accessible_to_others(data) == set()


@pytest.mark.parametrize(
    ("command", "code"),
    [
        (("token", "list"), 0),
        (("admin", "backup", "kept.tar.gz"), 0),
        (("up", "--host", "192.0.2.1"), 1),
    ],
)
def test_any_command_makes_data_private_that_others_can_read(
    accord, tmp_path, monkeypatch, command, code
):
    monkeypatch.chdir(tmp_path)
    data = tmp_path / "data"
    data.mkdir()
    assert (
        accord("token", "create", "--user", "ada", "--expires", "1ms", "--data", str(data))[0] == 0
    )
    for path in (data, *data.rglob("*")):
        path.chmod(0o755)
    assert accessible_to_others(data) >= {"data", "store", "run", "logs", "accord.db"}
    assert accord(*command, "--data", str(data))[0] == code
    assert accessible_to_others(data) == set()


def test_shared_directory_stays_open_but_its_contents_are_private(accord, tmp_path):
    shared = tmp_path / "tmp"
    shared.mkdir()
    shared.chmod(0o1777)
    assert accord("token", "create", "--user", "ada", "--data", str(shared))[0] == 0
    assert accessible_to_others(shared) == {"tmp"}


def test_token_secret_is_not_stored(accord, tmp_path):
    secret = accord("token", "create", "--user", "ada")[1].strip().encode()
    stored = b"".join(p.read_bytes() for p in (tmp_path / "share").rglob("*") if p.is_file())
    assert b"ada" in stored
    assert secret not in stored


@pytest.mark.parametrize(
    ("argv", "message"),
    [
        (("token", "create", "--user", "a b"), "user must be"),
        (("admin", "maintain", "judicator"), "--data"),
        (("up", "--host", "192.0.2.1"), "accord token create"),
    ],
)
def test_errors_suggest_a_fix(accord, argv, message):
    code, _, err = accord(*argv)
    assert code == 1
    assert message in err
    assert err.count("\n") == 1


@pytest.mark.parametrize("command", [("run", "-"), ("submit", "-"), ("map", "x", "y")])
@pytest.mark.parametrize(
    ("options", "message"),
    [
        (("--comparator", "lines"), "--quorum"),
        (("--set", "redundancy.adaptive=true"), "--quorum"),
        (("--quorum", "0"), "--quorum"),
        (("--quorum", "two"), "--quorum"),
        (("--quorum", "2", "--comparator", "fuzzy"), "tokens"),
        (("--quorum", "2", "--comparator", "{"), "not valid JSON"),
        (("--quorum", "2", "--comparator", "{'type'}"), "rel"),
        (("--quorum", "2", "--comparator", "no/such.json"), "no/such.json"),
    ],
    ids=str,
)
def test_invalid_quorum_option_is_a_one_line_error(accord, command, options, message):
    code, out, err = accord(*command, "-l", "python", *options)
    assert (code != 0, out, err.count("\n")) == (True, "", 1)
    assert message in err


def test_comparator_file_must_contain_a_json_object(accord, tmp_path):
    file = tmp_path / "judge.json"
    file.write_text('{"type": "json"}')
    assert parse_typed_object("--comparator", str(file), []) == {"type": "json"}
    file.write_text("[]")
    with pytest.raises(CliError, match="JSON object"):
        parse_typed_object("--comparator", str(file), [])


def test_batch_rejects_conflicting_redundancy(accord, tmp_path):
    (tmp_path / "t.json").write_text('{"execute": {"command": "x"}, "redundancy": {}}')
    once = ("batch", "submit", "--param", "n=1..2", "--quorum", "2")
    code, _, err = accord(*once, "--template", str(tmp_path / "t.json"))
    assert code != 0
    assert "has redundancy already" in err
    code, _, err = accord("batch", "submit", str(tmp_path / "t.json"), "--quorum", "2")
    assert (code, "quorum" in err) == (2, True)


TASK_JSON = {
    "id": "01X",
    "quorum": 2,
    "replicas": [
        {"number": 0, "executor": "a", "owner": "ada", "outcome": "success", "validity": "valid",
         "canonical": True, "digest": "0123456789abcdef"},
        {"number": 1, "executor": "b", "outcome": "success", "validity": "invalid"},
        {"number": 2, "executor": "c", "outcome": "validate_error", "validity": "invalid"},
        {"number": 3, "executor": "d", "state": "in_progress", "phase": "running", "validity": "init"},
        {"number": 4, "outcome": "success", "validity": "no_check"},
    ],
}  # fmt: skip


def test_replicas_are_shown_with_their_outcome():
    task = Task.from_json(TASK_JSON)
    assert [tuple(map(str, row))[:6] for row in map(replica_row, task.replicas)] == [
        ("0 *", "a of ada", "success", "", "agrees", "0123456789ab"),
        ("1", "b", "success", "", "differs", ""),
        ("2", "c", "could not be compared", "", "unreadable", ""),
        ("3", "d", "running", "", "", ""),
        ("4", "", "success", "", "not checked", ""),
    ]
    assert format_agreement(task) == "1 of 3 agree"
    assert format_agreement(Task.from_json({"id": "01X", "quorum": 3})) == "2 of 3 must agree"
    assert format_agreement(Task.from_json({"id": "01X"})) == ""


@pytest.mark.parametrize("text", ['title = "x"\nsurprise = 1\n', 'title = "x"\n[batch]\n', "="])
def test_a_bad_example_names_its_file(tmp_path, text):
    (tmp_path / "one").mkdir()
    (tmp_path / "one" / "example.toml").write_text(text)
    with pytest.raises(CliError, match=r"one/example\.toml"):
        load_examples(tmp_path)


@pytest.mark.parametrize(
    ("variable", "code", "message"),
    [("NODE_AUTHORITY", 69, "is not ready yet"), ("NODE_JOIN", 1, "not a judicator")],
)
def test_container_that_cannot_store_a_token_prints_none(
    accord, monkeypatch, variable, code, message
):
    monkeypatch.setattr(connection, "NODE_START_TIMEOUT_SECONDS", 0.0)
    monkeypatch.setenv(f"ACCORD_{variable}", "/srv/given")
    exit_code, out, err = accord("token", "create", "--user", "ada")
    assert (exit_code, out) == (code, "")
    assert message in err


@pytest.mark.parametrize("text", ["", "-1", "1X", "1.5", "1iB", "M", "1 2"])
def test_invalid_size_is_rejected(text):
    with pytest.raises(Exception, match="not a size"):
        parse_size(text)


@pytest.mark.parametrize("text", ["", "-1", "1y", "inf", "nan", "1e9"])
def test_invalid_duration_is_rejected(text):
    with pytest.raises(Exception, match="not a time"):
        parse_duration(text)


def test_options_in_minutes_and_days_take_units_too():
    assert (parse_whole_minutes("1.5h"), parse_whole_minutes("20"), parse_days("36h")) == (
        90,
        20,
        1.5,
    )
    with pytest.raises(Exception, match="whole number of minutes"):
        parse_whole_minutes("90s")


def test_table_escapes_control_codes_and_ignores_markup(capsys):
    print_table(["name"], [["\x1b[31m[bold]red[/bold]\r\n"]])
    out = capsys.readouterr().out
    assert "\x1b" not in out
    assert "\\x1b[31m[bold]red[/bold]\\r\\n" in out


def test_user_weights_are_set_without_a_server(accord):
    assert accord("token", "create", "--user", "ada")[0] == 0
    assert accord("user", "set", "ada", "--weight", "2.5")[0] == 0
    assert accord("user", "set", "local", "--weight", "0.5")[0] == 0
    assert json.loads(accord("user", "list", "--json")[1]) == [
        {"user": "ada", "weight": 2.5, "storage": None},
        {"user": "local", "weight": 0.5, "storage": None},
    ]
    assert (
        accord("user", "set", "ada", "--storage", "50G")[1]
        == "ada has weight 2.5, and can store 50 GiB\n"
    )
    assert json.loads(accord("user", "list", "--json")[1])[0]["storage"] == 50 << 30
    assert (
        accord("user", "set", "ada", "--storage", "default")[1]
        == "ada has weight 2.5, and can store as much as others\n"
    )
    code, _, err = accord("user", "set", "ada", "--weight", "0")
    assert (code != 0, "between 0.001 and 1000" in err) == (True, True)


@pytest.mark.parametrize("command", [("--weight", "2"), ("--storage", "1G")])
def test_a_misspelled_user_is_not_created(accord, command):
    accord("token", "create", "--user", "ada")
    code, _, err = accord("user", "set", "adda", *command)
    assert (code, "There is no user adda. Did you mean ada?" in err) == (1, True)
    assert [user["user"] for user in json.loads(accord("user", "list", "--json")[1])] == ["ada"]


def test_a_token_is_never_silently_put_into_a_new_store(accord, tmp_path):
    create = ("token", "create", "--user", "ada")
    code, out, err = accord(*create, "--data", str(tmp_path / "typo"))
    assert (code, out, "There is no directory" in err) == (1, "", True)
    assert not (tmp_path / "typo").exists()
    assert f"no Accord server in {tmp_path}/share/accord yet" in accord(*create)[2]
    assert accord(*create)[2] == ""


def test_revoking_an_unknown_token_suggests_token_list(accord):
    assert accord("token", "create", "--user", "ada")[0] == 0
    code, _, err = accord("token", "revoke", "nope")
    assert code == 1
    assert "accord token list" in err


@pytest.mark.parametrize("verb", [("list",), ("revoke", "t1")])
def test_token_commands_do_not_create_a_missing_data_directory(accord, tmp_path, verb):
    code, out, err = accord("token", *verb, "--data", str(tmp_path / "typo"))
    assert (code, out) == (1, "")
    assert "There is no Accord server in" in err
    assert not (tmp_path / "typo").exists()


def test_executor_list_shows_credit_stalls_and_quarantine(accord, monkeypatch):
    payload = {
        "name": "lab-3",
        "state": "online",
        "public": True,
        "credit": 12.34,
        "reliability": [{"note": ""}, {"note": "quarantined for \x1b[31mseti"}],
    }
    monkeypatch.setattr(Client, "health", lambda _: {"status": "ok"})
    monkeypatch.setattr(Client, "executors", lambda _: [Executor.from_json(payload)])
    code, out, _ = accord("executor", "list", "--url", "http://127.0.0.1:9")
    assert code == 0
    assert "12.3" in out
    assert "lab-3: quarantined for \\x1b[31mseti.\n" in out
    assert accord("executor", "list", "--json", "--url", "http://127.0.0.1:9")[1].count("note") == 2
    monkeypatch.setattr(Client, "health", lambda _: {"problems": [{"message": "It is full."}]})
    code, _, err = accord("executor", "list", "--json", "--url", "http://127.0.0.1:9")
    assert (code, "It is full." in err) == (1, True)


def test_storage_shows_usage_and_the_warning(accord, monkeypatch):
    sizes = {"used": 900 << 20, "limit": 1 << 30, "tasks": 1 << 20, "files": 899 << 20}
    steps = [{"purpose": "To list them", "command": "accord workspace list"}]
    parts = [{"kind": "workspaces", "size": 899 << 20, "steps": steps}]
    payload = {
        "user": "ada",
        "warning": "You have stored too much.",
        "items": [{"user": "ada", "uploads": 0, "parts": parts, **sizes}],
        "disk_free": 3 << 30,
        "disk_size": 4 << 30,
        "disk_reserve": 200 << 20,
    }
    monkeypatch.setattr(Client, "health", lambda _: {"status": "ok"})
    monkeypatch.setattr(Client, "storage", lambda _: payload)
    code, out, _ = accord("user", "storage", "--url", "http://127.0.0.1:9")
    assert code == 0
    assert "900 MiB  1 GiB" in out
    assert "3 GiB of 4 GiB are free on the disk. New tasks need more than 200 MiB." in out
    assert "nearly used up.\nYou have 899 MiB in workspaces." in out
    assert out.endswith("accord workspace list --url http://127.0.0.1:9\n")


@pytest.mark.parametrize("arguments", [(), ("01J", "--done"), ("01J", "--older-than", "1d")])
def test_purge_takes_either_ids_or_done(accord, arguments):
    code, _, err = accord("delete", *arguments)
    assert (code, "--done" in err) == (2, True)


def test_authentication_error_names_both_ways_to_pass_a_token(capsys):
    assert errors.report_error(Unauthenticated("A valid token is needed.")) == 1
    err = capsys.readouterr().err
    assert "A valid token is needed." in err
    assert "ACCORD_TOKEN" in err
    assert "--token" in err


class Terminal(io.StringIO):
    """A terminal of so many columns as ``COLUMNS`` says."""

    def isatty(self):
        return True


def test_narrow_terminal_shrinks_one_column_and_never_truncates_ids(monkeypatch):
    monkeypatch.setenv("COLUMNS", "60")
    terminal = Terminal()
    monkeypatch.setattr(sys, "stdout", terminal)
    print_table(
        ["id", "name", "verdict"], [["0" * 26, "n" * 80, "compile_error"]], shrink_column="name"
    )
    output = terminal.getvalue()
    assert "0" * 26 in output
    assert "compile_error" in output
    assert max(map(len, re.sub(r"\x1b\[[0-9;]*m", "", output).splitlines())) == 60


def test_piped_table_is_not_truncated(capsys):
    print_table(["id", "name"], [["0" * 26, "n" * 900]])
    assert f"{'0' * 26}  {'n' * 900}" in capsys.readouterr().out


def test_interrupted_wait_prints_the_task_id(capsys):
    class Interrupted(Client):
        def wait(self, task_id, timeout=None):
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        wait_for_task(Interrupted("http://127.0.0.1"), "01X")
    assert "accord cancel 01X" in capsys.readouterr().err


# -- checks ----------------------------------------------------------------------------------


def test_cases_are_loaded_from_a_directory_by_name(tmp_path):
    for name, text in {"10.in": "c", "2.in": "b", "2.out": "B", "x.in": "d", "x.ans": "D"}.items():
        (tmp_path / name).write_text(text)
    (tmp_path / "10.ans").write_text("C")
    assert output_check_fields(cases=tmp_path)["cases"] == [
        {"name": "2", "stdin": b"b", "expected": b"B"},
        {"name": "10", "stdin": b"c", "expected": b"C"},
        {"name": "x", "stdin": b"d", "expected": b"D"},
    ]


def test_set_adds_fields_to_those_of_the_other_options(tmp_path):
    (expected := tmp_path / "1.out").write_text("3\n")
    options = {"wall": 2.0, "expected": expected, "compare": '{"type": "numbers", "abs": 1}'}
    assignments = ["limits.disk=8M", "expected.rel=0.5", 'check=[{"type": "url"}]', "umask=77"]
    assert fields_from_options({**options, "set": assignments}) == {
        "limits": {"wall": 2.0, "disk": 8 << 20},
        "expected": {"type": "numbers", "abs": 1, "rel": 0.5, "text": b"3\n"},
        "check": [{"type": "url"}],
        "umask": "77",
    }


def test_set_keeps_the_version_of_the_language(tmp_path):
    (program := tmp_path / "main.py").write_text("")
    options = TaskOptions(language="python@3.11", fields={"requires": {"tags": ["gpu"]}})
    for task in (
        submission_fields(str(program), options, None),
        build_template(str(program), options),
    ):
        assert task["requires"] == {"language_version": "3.11", "tags": ["gpu"]}


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (("--compare", "tokens"), "--expected"),
        (("--cases", "."), "1.in"),
        (("--set", "check={"), "is not valid JSON"),
        (("--memory", "256"), "256 needs a unit, as in 256M"),
        (("--set", "limits.disk"), "FIELD=VALUE"),
        (("--set", "limits=5"), "limits.NAME=VALUE"),
        (("--set", "limits.disk=2h"), "K, M"),
        (("--set", "source=1"), "Its fields are"),
        (("--set", "limits.wall=1", "--wall", "2"), "limits.wall is set twice"),
    ],
)
def test_checks_that_make_no_sense_are_explained(accord, tmp_path, monkeypatch, options, message):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "main.py").write_text("")
    code, _, err = accord("submit", "main.py", "--url", "http://127.0.0.1:1", *options)
    assert code == 2
    assert message in err


def test_a_checker_gets_an_expected_output_that_comes_through_a_pipe(tmp_path):
    checker = tmp_path / "checker.py"
    checker.write_text("pass")
    read_fd, write_fd = os.pipe()
    os.write(write_fd, b"42\n")
    os.close(write_fd)

    with os.fdopen(read_fd):
        fields = output_check_fields(expected=Path(f"/dev/fd/{read_fd}"), checker=checker)

    assert fields["expected"]["text"] == b"42\n"

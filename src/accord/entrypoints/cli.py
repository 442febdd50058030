"""The table of CLI commands.

Commands are referenced as ``module:attribute``, and only the one that runs is imported. Importing all of
them and building their options takes longer than most commands do.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING

from accord import __version__
from accord.cli.commands import CliCommand, format_overview, select_commands
from accord.cli.errors import EXIT_USAGE

if TYPE_CHECKING:
    import typer

_ALL_SETTINGS: dict[str, object] = {"ignore_unknown_options": True, "allow_extra_args": True}
"""Click's context settings for a command that accepts every setting as an option."""
_ALL_SETTINGS_OWN_HELP: dict[str, object] = {**_ALL_SETTINGS, "help_option_names": []}

APP_DOCTOR_CHECKS = ("accord.apps.compat.doctor:check_benchmark_libraries",)
"""The checks that the apps add to ``accord doctor``."""
APP_REFERENCE_READERS = [
    "accord.apps.problems.catalog.handler:REFERENCE_READERS",
    "accord.apps.workspaces.judicator.handler:REFERENCE_READERS",
]
"""The functions that list the blobs that the apps need, for ``accord admin backup`` and
``accord admin verify-store``.
"""

KERNEL_COMMANDS = (
    CliCommand("run", "accord.cli.user.run:run"),
    CliCommand("map", "accord.cli.user.map:map_"),
    CliCommand("submit", "accord.cli.user.tasks:submit"),
    CliCommand("list", "accord.cli.user.tasks:list_tasks"),
    CliCommand("show", "accord.cli.user.tasks:show"),
    CliCommand("logs", "accord.cli.user.tasks:logs"),
    CliCommand("get", "accord.cli.user.download:get"),
    CliCommand("cancel", "accord.cli.user.control:cancel"),
    CliCommand("retry", "accord.cli.user.control:retry"),
    CliCommand("delete", "accord.cli.user.storage:delete"),
    CliCommand("up", "accord.cli.admin.up:up", _ALL_SETTINGS),
    CliCommand("status", "accord.cli.admin.status:status"),
    CliCommand("doctor", "accord.cli.admin.doctor:doctor", {"obj": APP_DOCTOR_CHECKS}),
    CliCommand("batch", "accord.cli.user.batch:app"),
    CliCommand("env", "accord.cli.user.environments:app"),
    CliCommand("language", "accord.cli.user.languages:app"),
    CliCommand("config", "accord.cli.user.config:app"),
    CliCommand("user storage", "accord.cli.user.storage:storage"),
    CliCommand("user list", "accord.cli.admin.users:list_users"),
    CliCommand("user set", "accord.cli.admin.users:set_user"),
    CliCommand("token", "accord.cli.admin.users:tokens_app"),
    CliCommand("executor list", "accord.cli.admin.executors:list_executors"),
    CliCommand("executor drain", "accord.cli.admin.executors:drain"),
    CliCommand("executor quarantine", "accord.cli.admin.executors:quarantine"),
    CliCommand("executor release", "accord.cli.admin.executors:release"),
    CliCommand("executor delete", "accord.cli.admin.executors:delete"),
    CliCommand("executor pool assign", "accord.cli.admin.pools:assign"),
    CliCommand("executor pool unassign", "accord.cli.admin.pools:unassign"),
    CliCommand("executor pool open", "accord.cli.admin.pools:open_pool"),
    CliCommand("executor pool assignments", "accord.cli.admin.pools:list_assignments"),
    CliCommand("node join", "accord.cli.admin.node:join", _ALL_SETTINGS_OWN_HELP),
    CliCommand("node leave", "accord.cli.admin.node:leave"),
    CliCommand("node status", "accord.cli.admin.health:status"),
    CliCommand("node logs", "accord.cli.admin.node:logs"),
    CliCommand("node list", "accord.cli.admin.node:list_nodes"),
    CliCommand("node revoke", "accord.cli.admin.node:revoke"),
    CliCommand("node run judicator", "accord.cli.admin.node:judicator", _ALL_SETTINGS_OWN_HELP),
    CliCommand("node run executor", "accord.cli.admin.node:executor", _ALL_SETTINGS_OWN_HELP),
    CliCommand("node run gateway", "accord.cli.admin.node:gateway", _ALL_SETTINGS_OWN_HELP),
    CliCommand("cluster", "accord.cli.admin.cluster:app"),
    CliCommand("admin install", "accord.cli.admin.install:install"),
    CliCommand("admin backup", "accord.cli.admin.backup:backup", {"obj": APP_REFERENCE_READERS}),
    CliCommand("admin restore", "accord.cli.admin.backup:restore"),
    CliCommand(
        "admin verify-store", "accord.cli.admin.backup:verify_store", {"obj": APP_REFERENCE_READERS}
    ),
    CliCommand("admin move-blobs", "accord.cli.admin.backup:move_blobs"),
    CliCommand("admin claim-bucket", "accord.cli.admin.backup:claim_bucket"),
    CliCommand("admin maintain", "accord.cli.admin.up:maintain"),
    CliCommand("admin recover", "accord.cli.admin.node:recover"),
    CliCommand("admin finish-mongodb-upgrade", "accord.cli.admin.node:finish_mongodb_upgrade"),
)
APP_COMMANDS: tuple[CliCommand, ...] = (
    CliCommand("eval", "accord.apps.evaluation.cli:eval_"),
    CliCommand("evaluation", "accord.apps.evaluation.commands:app"),
    CliCommand("dataset audit", "accord.apps.evaluation.audit_cli:audit"),
    CliCommand("mcp", "accord.apps.compat.cli:mcp"),
    CliCommand("workspace", "accord.apps.workspaces.cli:app"),
    CliCommand("docker", "accord.apps.docker.cli:docker", {"allow_interspersed_args": False}),
    CliCommand("problem", "accord.apps.problems.commands:problem_app"),
    CliCommand("course", "accord.apps.problems.commands:course_app"),
    CliCommand("user login", "accord.apps.oidc.cli:login"),
    CliCommand("user logout", "accord.apps.oidc.cli:logout"),
    CliCommand("executor pool list", "accord.apps.autoscale.cli:list_pools"),
    CliCommand("executor pool show", "accord.apps.autoscale.cli:show"),
    CliCommand("executor pool pin", "accord.apps.autoscale.cli:pin"),
    CliCommand("admin confirm-address", "accord.apps.sign_in.cli:confirm_address"),
    CliCommand("admin helm", "accord.apps.helm.cli:app"),
)
_NOUNS = {
    "dataset": "Check a data set before you train a model on it.",
    "user": "Sign in, see your storage, or manage users and their quotas.",
    "executor": "List and control the machines that run tasks.",
    "executor pool": "Assign users and courses to pools of executors, and control their autoscaling.",
    "node": "Run this machine as a part of another server or of a cluster, or inspect it.",
    "node run": "Run a node of a cluster until Ctrl-C.",
    "admin": "Back up, restore and repair the server on this machine.",
}
"""The help of the nouns whose verbs are listed one by one."""

COMMON_COMMANDS = {
    "run": "Run a program, print its output, and exit with its exit code.",
    "submit": "Submit a task and print its id.",
    "list": "List tasks, newest first.",
    "show": "Show a task's status, result and output.",
    "eval": "Judge a code model's samples, and report pass@k.",
    "up": "Run a complete server on this machine until Ctrl-C.",
    "status": "Show which server is used, and whether it works.",
    "doctor": "Check what works on this machine, and how to fix the rest.",
}
"""The commands that ``accord --help`` describes, with the first sentence of their help."""
OTHER_COMMANDS = {
    "Verbs": ["map", "logs", "get", "cancel", "retry", "delete", "mcp", "docker"],
    "Nouns": [
        "batch",
        "evaluation",
        "dataset",
        "problem",
        "course",
        "workspace",
        "env",
        "language",
        "user",
        "config",
    ],
    "Servers": ["token", "executor", "node", "cluster", "admin"],
}

_SHORT_HELP = {
    "run": "--language --stdin --file --output-files --wall --memory --expected --cases",
    "submit": "--language --stdin --file --output-files --wall --memory --name --set --wait",
    "map": "--jobs --output-files --wall --memory --tag --halt",
    "batch submit": "--template --param --csv --output-files --reduce --wait",
    "up": "--host --port --tls --slots --join --compat --data --config",
    "eval": "--k --subset --name --field --wall --environment --output",
    "dataset audit": "--output --keep --drop --field --environment --json",
    "problem push": "--name --course --everyone --force",
    "list": "--status --label --batch --user --since --search --limit --json",
    "retry": "--source --file --arg --stdin --wall --memory --wait",
    "env create": "--requirements --python --image",
    "course member add": "--from --assistants --reissue --output",
    "batch list": "--live --label --user --since --search --limit --json",
    "problem submit": "--language --for --json",
    "course scores": "--problem --section --csv --json",
    "token create": "--user --role --expires --node --pool --public --data",
    "cluster up": "--judicators --executors --gateways --dir --port --config",
    "node logs": "--service --level --lines --follow --data",
    "course assignment adjust": "--extension --extra-attempts --points --excused --void",
    "course assignment set": "--problem --opens --closes --late-days --max-attempts",
}
"""The options that ``--help`` describes, for the commands whose full help would not fit on a screen."""


def build_app(argv: Sequence[str] = ()) -> typer.Typer:
    """Build the Typer app with the commands that these arguments need, by default with all."""
    from accord.cli.parser import build_parser
    from accord.entrypoints import settings as app_settings

    app_settings.register()
    commands = select_commands((*KERNEL_COMMANDS, *APP_COMMANDS), argv)
    return build_parser(commands, _NOUNS, _SHORT_HELP)


def run() -> int:
    """Run the command in ``sys.argv`` and return its exit code."""
    argv = sys.argv[1:]
    match argv:
        case ["version" | "--version" | "-V"]:
            print(f"accord {__version__}")
            return 0
        case [] | ["help" | "--help" | "-h"] | ["help", "help" | "version" | "--help" | "-h"]:
            print(format_overview(COMMON_COMMANDS, OTHER_COMMANDS))
            return 0 if argv else EXIT_USAGE
        case ["--help-all"]:
            argv = ["--help"]
        case ["help", *words]:
            argv = [*words, "--help"]
    from accord.cli.parser import run_parser
    from accord.system import logs

    logs.silence()
    return run_parser(build_app, argv)

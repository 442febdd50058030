"""What replaces the commands and options of version 0.1 that no longer exist."""

from __future__ import annotations

import re

from accord.config import removal_advice

_TASK_OPTIONS = {
    "--adaptive": "--set redundancy.adaptive=true",
    "--allow-missing-expected": "--cases with a JSON file",
    "--check": "--set check.type=TYPE, or --set check=JSON",
    "--disk": "--set limits.disk=SIZE",
    "--distinct": "--set redundancy.distinct=VALUE",
    "--homogeneous": "--set redundancy.homogeneous=VALUE",
    "--max-output": "--set limits.output=SIZE",
    "--network": "--set network=true",
    "--priority": "--set priority=N",
    "--processes": "--set limits.processes=N",
    "--protocol": "--set expected.protocol=NAME, or --set interactor.protocol=NAME",
    "--retry": "--set retry.NAME=N",
    "--stop-at-failure": "--set stop_at_failure=true",
    "--target": "--set redundancy.target_replicas=N",
    "--umask": "--set umask=VALUE",
}
REPLACEMENTS = {
    **{
        f"accord {command} {option}": replacement
        for command in ("run", "submit", "map", "retry", "batch submit")
        for option, replacement in _TASK_OPTIONS.items()
    },
    "accord batch add --close": "accord batch close",
    "accord batch wait": "accord batch status --wait",
    "accord cluster stop": "accord cluster down NODE",
    "accord course member": "accord course members",
    "accord list --dead-letter-group": "accord dead-letters GROUP",
    "accord problem deadline": "accord assignment set",
    "accord problem extend": "accord assignment adjust",
    "accord problem grade": "accord assignment adjust",
    "accord scaling list": "accord scaling show",
    "accord scaling unpin": "accord scaling pin POOL auto",
    "accord user storage": "accord user set --storage",
    "accord user weight": "accord user set --weight",
    "accord version": "accord --version",
}


def explain_removal(command_path: str, usage_error: str) -> str | None:
    """Return a better message if a usage error is about a command or option that was removed.

    >>> explain_removal("accord run", "No such option: --disk")
    '--disk was removed. Use --set limits.disk=SIZE.'
    >>> explain_removal("accord run", "No such option: --disc")
    """
    unknown = re.match(r"No such (?:option: |command ')([\w-]+)", usage_error)
    if unknown is None:
        return None
    replacement = REPLACEMENTS.get(f"{command_path} {unknown[1]}")
    advice = f"Use {replacement}." if replacement else removal_advice(unknown[1])
    return advice and f"{unknown[1]} was removed. {advice}"

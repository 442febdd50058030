"""``accord cluster up`` writes all settings into each node's file, also those that were removed later."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgspec

from accord.system.disk import replace_file

_REMOVED_DEFAULTS: dict[str, dict[str, object]] = {
    "node": {"leave_on_stop": False, "certificate_days": 90.0},
    "mongodb": {"bootstrap_timeout": 20.0, "replace_after": 60.0, "hang_timeout": 30.0},
    "judicator": {"blob_grace": 86400.0, "disk_reserve": 0},
    "executor": {"benchmark": 0.0},
    "sandbox": {
        "scratch": "",
        "fork_server": True,
        "max_archive_entries": 20_000,
        "max_output_files": 1000,
    },
    "caps": {"file": 1 << 30, "open_files": 4096},
    "policy": {"initial_retry_delay": 1.0, "anti_starvation_after": 600.0},
    "trust": {
        "daily_quota": 500,
        "quarantine_after": 5,
        "probation": 50,
        "min_spot_check_rate": 0.08,
        "suspension": 600.0,
    },
}
"""The settings that 0.1 had last, with their defaults."""
_DERIVED = (("executor", "name"), ("executor", "lease"), ("judicator", "name"))


def migrate_node_settings(path: Path) -> None:
    """Rewrite a node's file, if it is old. A removed setting that was changed stays, and is refused."""
    text = path.read_bytes()
    try:
        values = msgspec.json.decode(text, type=dict[str, Any])
    except msgspec.MsgspecError:
        return  # loading the settings reports it

    convert_node_settings(values)
    if values != msgspec.json.decode(text):
        replace_file(path, msgspec.json.format(msgspec.json.encode(values), indent=2))


def convert_node_settings(values: dict[str, Any]) -> None:
    """Bring the values of a generated file up to date."""
    judicator = values.get("judicator", {})
    if "max_users_per_teacher" in judicator:  # 0.2
        values["courses"] = {"max_users_per_teacher": judicator.pop("max_users_per_teacher")}

    # Up to 0.7. Tasks now isolate their tests by default.
    values.get("gateway", {}).pop("isolate_tests", None)

    if "certificate_days" not in values.get("node", {}):
        return
    for group, name in _DERIVED:
        values[group].pop(name, None)
    for group, defaults in _REMOVED_DEFAULTS.items():
        settings = values[group]
        for name, default in defaults.items():
            if name in settings and settings[name] == default:
                del settings[name]

"""Merges the settings of a file, the environment and the command line, and writes them out again."""

from __future__ import annotations

import copy
import functools
import tomllib
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from types import MappingProxyType
from typing import Any, get_args, get_origin

import msgspec

from accord.client.files.nesting import TooDeep, parse_nested
from accord.client.files.text import BadText, read_text
from accord.config.checks import check_settings, config_error
from accord.config.settings import DEFAULT_POLICY, Settings, app_tables, settings_schema
from accord.core.model import units
from accord.core.model.limits import DEFAULT_MAX_LIMITS
from accord.core.scheduling.reputation import TrustPolicy

INTERNAL_FIELDS = {
    "judicator": ("name", "reconnect", "blob_grace", "disk_reserve"),
    "executor": ("name", "poll", "lease", "benchmark"),
    "sandbox": ("scratch", "fork_server", "max_archive_entries", "max_output_files"),
    "caps": ("file", "open_files"),
    "trust": TrustPolicy.__struct_fields__,
    "policy": (
        "initial_retry_delay",
        "anti_starvation_after",
        "retry_jitter",
        "grace",
        "priority_on_over",
        "priority_on_over_except_error",
        "comparison_timeout",
        "comparison_attempts",
    ),
}
"""Struct fields that are not settings, by group. A server uses their defaults, or what ``_derive``
computes. Only code that builds the structs itself, such as a test, can vary them.
"""


_SETTINGS_IN_BYTES = {
    "policy": ("min_transfer_rate",),
    "judicator": ("upload_space", "user_storage"),
    "executor": ("cache_bytes", "environment_bytes"),
    "sandbox": ("max_archive_bytes", "max_output_bytes"),
    "gateway": ("max_body_bytes",),
    "caps": ("memory", "output", "disk"),
}
_SETTINGS_IN_SECONDS = {
    "judicator": ("lease",),
    "executor": ("drain",),
    "gateway": ("shutdown_delay", "drain"),
    "caps": ("wall", "cpu"),
    "policy": ("unsendable_after", "delete_delay", "purge_after", "max_transfer_delay"),
}
_SIZE_UNITS = {
    **{(group, name): "" for group, names in _SETTINGS_IN_BYTES.items() for name in names},
    ("mongodb", "cache"): "G",
}
"""The settings that are sizes, by table and name, with their unit for ``units.parse_size``."""


def find_size_unit(group: str, name: str) -> str | None:
    """Return a setting's unit for ``units.parse_size``, or None if the setting is not a size."""
    if table := app_tables().get(group):
        return "" if name in table.IN_BYTES else None
    return _SIZE_UNITS.get((group, name))


def is_duration(group: str, name: str) -> bool:
    """Return whether a setting is a number of seconds."""
    table = app_tables().get(group)
    return name in (table.IN_SECONDS if table else _SETTINGS_IN_SECONDS.get(group, ()))


def _lift_app_tables(layer: Mapping[str, Any]) -> dict[str, Any]:
    """Return a layer in which each registered app's settings are in its own top-level table.

    ``dump`` writes them under ``apps``, so that a helper process that knows no apps can pass them on.
    """
    lifted = copy.deepcopy(dict(layer))
    moved: dict[str, Any] = {}
    for name in app_tables():
        dumped = lifted.get("apps")
        if isinstance(dumped, dict) and name in dumped:
            moved[name] = dumped.pop(name)
    _merge(moved, lifted)
    return moved


def load(
    path: Path | None,
    env: Mapping[str, str],
    overrides: Mapping[str, Any],
    defaults: Mapping[str, Any] = MappingProxyType({}),
    *,
    convert: Callable[[dict[str, Any]], None] = lambda _values: None,
) -> Settings:
    """Merge and validate the file, the environment and the overrides. Raises Invalid, naming the setting.

    ``defaults`` replace the built-in values of settings that none of these gives. ``convert`` may change the
    file's values first.
    """
    layers = [("the environment", _from_env(env)), ("the command line", overrides)]
    if path is not None:
        from_file = _read_file(path)
        convert(from_file)
        layers.insert(0, (str(path), from_file))

    values: dict[str, Any] = {}
    for source, given in layers:
        layer = _parse_quantities(source, _lift_app_tables(given))
        _check_layer(source, layer)
        _merge(values, layer)

    for name, table in app_tables().items():
        app_values = values.pop(name, {})
        if msgspec.convert(app_values, table, strict=False) != table():
            values.setdefault("apps", {})[name] = app_values
    if "caps" in values:  # unset caps must default to DEFAULT_MAX_LIMITS, not to those of Limits
        values["caps"] = msgspec.structs.asdict(DEFAULT_MAX_LIMITS) | values["caps"]
    if "policy" in values:  # an unset jitter must default to DEFAULT_POLICY's
        values["policy"] = {"retry_jitter": DEFAULT_POLICY.retry_jitter} | values["policy"]

    with_defaults = copy.deepcopy(dict(defaults))
    _merge(with_defaults, values)
    settings = _derive(msgspec.convert(with_defaults, Settings, strict=False), values)

    check_settings(settings)
    return settings


def find_sources(path: Path | None, env: Mapping[str, str]) -> dict[str, str]:
    """Return the file or variable that gives each setting, by dotted name. Raises Invalid."""
    sources = dict.fromkeys(_list_names(_read_file(path)), str(path)) if path else {}
    for name in _list_names(_from_env(env)):
        sources[name] = f"ACCORD_{name.replace('.', '_').upper()}"
    return sources


def _list_names(layer: Mapping[str, Any]) -> Iterator[str]:
    for key, value in _lift_app_tables(layer).items():
        yield from (f"{key}.{name}" for name in value) if isinstance(value, Mapping) else [key]


def _derive(settings: Settings, given: Mapping[str, Any]) -> Settings:
    """Fill in the fields that follow from other settings."""
    replace = msgspec.structs.replace
    node = settings.node
    judicator = settings.judicator
    policy = settings.policy

    if node.role and node.name:
        judicator = replace(judicator, name=node.name)
    if "network_allowed" not in given.get("policy", {}):
        policy = replace(policy, network_allowed=settings.sandbox.has_network)

    if settings.allows_no_sandbox:
        if "tokens" in given.get("gateway", {}) and not settings.gateway.tokens:
            raise config_error(
                "Without a sandbox, gateway.tokens cannot be off: every user and web page on this machine "
                "could run commands as you."
            )
        settings = replace(settings, gateway=replace(settings.gateway, tokens=True))
        if not node.role and "min_isolation" not in given.get("judicator", {}):
            judicator = replace(judicator, min_isolation="none")

    executor = replace(settings.executor, name=node.name, lease=judicator.lease)
    caps = replace(settings.caps, file=settings.caps.disk)
    return replace(settings, judicator=judicator, executor=executor, caps=caps, policy=policy)


def dump(settings: Settings, *, has_secrets: bool = True) -> str:
    """Return the settings as JSON that ``load`` accepts. Secrets are the settings named ``*_secret``."""
    values = msgspec.to_builtins(settings)
    if not has_secrets:
        # Webhooks are left out too, because they need their signing secret.
        values["judicator"]["webhooks"] = []
        for fields in (*values.values(), *values["apps"].values()):
            if isinstance(fields, dict):
                fields.update({name: "" for name in fields if name.endswith("_secret")})
    for group, names in INTERNAL_FIELDS.items():
        for name in names:
            del values[group][name]
    return msgspec.json.format(msgspec.json.encode(values), indent=2).decode()


def _read_file(path: Path) -> dict[str, Any]:
    try:
        text = read_text(path)
        parsed = parse_nested(
            msgspec.json.decode if path.suffix == ".json" else tomllib.loads, text
        )
    except OSError as error:
        raise config_error(f"Cannot read {path}: {error.strerror}.") from error
    except BadText as error:
        raise config_error(str(error)) from error
    except (tomllib.TOMLDecodeError, msgspec.DecodeError, TooDeep) as error:
        raise config_error(f"{path} cannot be parsed: {error}.") from error
    if not isinstance(parsed, dict):
        raise config_error(f"{path} must hold a table.")
    return parsed


def _parse_quantities(source: str, value: Any, path: tuple[str, ...] = ()) -> Any:
    """Return a layer with its sizes and durations, such as ``256M``, as numbers. Raises Invalid."""
    if isinstance(value, Mapping):
        return {key: _parse_quantities(source, item, (*path, key)) for key, item in value.items()}
    if isinstance(value, list):
        return [_parse_quantities(source, item, path) for item in value]
    if not isinstance(value, str) or len(path) < 2:
        return value
    group = path[0]
    name = ".".join(path[1:])
    try:
        if (unit := find_size_unit(group, name)) is not None:
            return units.parse_size(value, unit)
        if is_duration(group, name):
            return units.parse_duration(value, "s")
    except ValueError as error:
        raise config_error(f"{'.'.join(path)} in {source}: {error}") from error
    return value


def _check_layer(source: str, layer: Mapping[str, Any]) -> None:
    """Raise Invalid if a setting is unknown or has an invalid value. All settings are optional."""
    unknown = _find_unknown_setting(layer, settings_schema())
    if unknown:
        advice = "Remove it, or find the right name in docs/reference/configuration.md."
        raise config_error(f"There is no setting {unknown}, which is in {source}. {advice}")
    try:
        msgspec.convert(layer, settings_schema(), strict=False)
    except msgspec.ValidationError as error:
        raise config_error(f"The configuration in {source} is not valid: {error}.") from error


def _find_unknown_setting(
    values: Mapping[str, Any], struct_type: type[msgspec.Struct], group: str = ""
) -> str | None:
    """Return the dotted name of the first setting that ``struct_type`` does not define, or None."""
    field_types = _resolve_types(struct_type)
    for name, value in values.items():
        if name not in field_types or name in INTERNAL_FIELDS.get(group, ()):
            return name
        field_type = field_types[name]
        parts = value if isinstance(value, list) else [value]
        if get_origin(field_type) is tuple:
            field_type = get_args(field_type)[0]
        for part in parts if _is_group(field_type) else ():
            nested_name = (
                _find_unknown_setting(part, field_type, name) if isinstance(part, Mapping) else None
            )
            if nested_name:
                return f"{name}.{nested_name}"
    return None


def _is_group(type_: Any) -> bool:
    return isinstance(type_, type) and issubclass(type_, msgspec.Struct)


def _from_env(env: Mapping[str, str]) -> dict[str, Any]:
    variables = {name: value for name, value in env.items() if name.startswith("ACCORD_")}
    values: dict[str, Any] = {}
    for table, type_ in _resolve_types(settings_schema()).items():
        prefix = f"ACCORD_{table.upper()}"
        if not _is_group(type_):
            if prefix in variables:
                values[table] = variables[prefix]
            continue
        for variable, value in variables.items():
            if variable.startswith(prefix + "_"):
                name = variable[len(prefix) + 1 :].lower()
                setting_type = _resolve_types(type_).get(name)
                values.setdefault(table, {})[name] = parse_setting(setting_type, value)
    return values


@functools.cache
def _resolve_types(struct_type: type[msgspec.Struct]) -> Mapping[str, Any]:
    """Return the type of each field. Evaluating annotations is a large part of a command's start."""
    return {field.name: field.type for field in msgspec.structs.fields(struct_type)}


def parse_setting(type_: Any, text: str) -> Any:
    """Parse the value of an environment variable or option for a setting of the given type.

    Lists of strings are comma-separated, and lists of tables are JSON. Other values are returned unchanged
    for ``load`` to convert.

    >>> parse_setting(tuple[str, ...], "lab, gpu")
    ['lab', 'gpu']
    >>> parse_setting(tuple[str, ...], "")
    []
    >>> parse_setting(int, "7")
    '7'
    """
    if get_origin(type_) is not tuple:
        return text
    if get_args(type_)[0] is str:
        return [word.strip() for word in text.split(",") if word.strip()]
    try:
        return parse_nested(msgspec.json.decode, text or "[]")
    except (msgspec.DecodeError, TooDeep) as error:
        raise config_error(
            f"{text[:200]!r} is not valid JSON, which this setting needs here: {error}."
        ) from error


def _merge(target: dict[str, Any], overrides: Mapping[str, Any]) -> None:
    for key, value in overrides.items():
        if isinstance(value, Mapping) and isinstance(target.get(key), dict):
            _merge(target[key], value)
        else:
            target[key] = dict(value) if isinstance(value, Mapping) else value

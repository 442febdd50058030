"""Settings, grouped by component.

A TOML file, the environment (``ACCORD_GROUP_FIELD``) and the command line (``--group-field``) can all set
the same values, in increasing order of precedence. ``load`` merges and validates them.
"""

from accord.config.addresses import (
    choose_wildcard_host,
    format_address,
    local_connect_host,
    local_judicator_address,
    network_url,
    outbound_ip_address,
)
from accord.config.checks import check_single_machine, config_error
from accord.config.docstrings import field_docs
from accord.config.gateway_sizing import default_gateway_processes
from accord.config.loading import (
    INTERNAL_FIELDS,
    dump,
    find_size_unit,
    find_sources,
    is_duration,
    load,
    parse_setting,
)
from accord.config.settings import (
    COMPAT_APIS,
    DEFAULT_POLICY,
    AppSettings,
    EtcdSettings,
    ExecutorSettings,
    GatewaySettings,
    JudicatorSettings,
    MongodbSettings,
    NodeSettings,
    SandboxSettings,
    Settings,
    ToolchainSettings,
    app_tables,
    debug_service_settings,
    is_loopback,
    list_app_settings,
    register_app_settings,
    settings_schema,
)

__all__ = [
    "COMPAT_APIS",
    "DEFAULT_POLICY",
    "INTERNAL_FIELDS",
    "AppSettings",
    "EtcdSettings",
    "ExecutorSettings",
    "GatewaySettings",
    "JudicatorSettings",
    "MongodbSettings",
    "NodeSettings",
    "SandboxSettings",
    "Settings",
    "ToolchainSettings",
    "app_tables",
    "check_single_machine",
    "choose_wildcard_host",
    "config_error",
    "debug_service_settings",
    "default_gateway_processes",
    "dump",
    "field_docs",
    "find_size_unit",
    "find_sources",
    "format_address",
    "is_duration",
    "is_loopback",
    "list_app_settings",
    "load",
    "local_connect_host",
    "local_judicator_address",
    "network_url",
    "outbound_ip_address",
    "parse_setting",
    "register_app_settings",
    "settings_schema",
]

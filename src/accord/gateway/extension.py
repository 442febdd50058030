"""The interface through which an app adds APIs and pages to the gateway.

``entrypoints/gateway_apps.py`` lists the apps.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

import msgspec
from flask import Blueprint, current_app
from flask_openapi3.blueprint import APIBlueprint

from accord.config import Settings
from accord.core.lifecycle.batch import BatchView
from accord.gateway.http.auth import Caller, Services, TaskPolicy
from accord.metrics.catalog import MetricSample

EXTENSIONS_KEY = "accord.extensions"
"""The key of the apps' extensions in ``Flask.extensions``."""


class MenuItem(msgspec.Struct, frozen=True):
    """A page in the website's menu."""

    position: int
    """The sort key of the page. Sections are sorted by their first page. The gateway's own pages use
    multiples of ten.
    """
    section: str
    """The entry of the top bar that the page belongs to, such as Admin. A new name adds an entry."""
    endpoint: str
    label: str
    is_visible_to: Callable[[Caller], bool]
    related_paths: Sequence[str] = ()
    """The section is also highlighted at and below these paths, unless the menu has a page for them."""


class McpTool(msgspec.Struct, frozen=True, kw_only=True):
    """A tool that an app offers to language models through the Model Context Protocol (MCP)."""

    description: str
    properties: Mapping[str, Any]
    """The JSON schema of each argument."""
    required: Sequence[str]
    call: Callable[[Mapping[str, Any]], str]
    """The tool's function, which takes the arguments, and returns text. May raise AccordError."""


class BatchGroup(msgspec.Struct, frozen=True, kw_only=True):
    """One or more batches that are a single thing to their user, such as an evaluation that was resumed.

    The website lists and shows them as one. They are cancelled and deleted together.
    """

    parts: Sequence[BatchView]
    """Oldest first. The first one's ID stands for the group."""
    whole: BatchView
    """The first part, with the status and the counts of the whole group."""
    template: str
    """The group's page, which extends ``batch.html``."""
    keeps_tasks: bool
    """True if a task can be deleted only together with the group."""


class GatewayExtension(msgspec.Struct, frozen=True, kw_only=True):
    """The parts of one app that run in the gateway."""

    is_enabled: Callable[[Settings], bool] = lambda _: True
    """A function that returns whether the settings enable the app. If not, none of its parts are
    installed.
    """
    apis: Sequence[APIBlueprint] = ()
    """API blueprints, which are served by the gateway and its debug service, and described in the
    OpenAPI document.
    """
    compat_apis: Sequence[Blueprint] = ()
    """Emulated APIs of other systems, such as Judge0. Each is served only if the setting
    ``gateway.compat_apis`` lists its name.
    """
    browser_apis: Sequence[Blueprint] = ()
    """Those of ``compat_apis`` that pages of ``gateway.origins`` may call as the original's clients do: with
    its headers for a token, and without one if the server needs none.
    """
    large_body_paths: Sequence[str] = ()
    """Paths whose clients cannot upload blobs, so a JSON body may have ``gateway.max_body_bytes``."""
    upload_path_patterns: Sequence[str] = ()
    """Regular expressions for paths where a PUT has no size limit. Their views read it with ``open_body``."""
    schemas: Mapping[type[msgspec.Struct], Mapping[str, Any]] = {}
    """Request bodies that the app parses itself, each with an example for the OpenAPI document."""
    pages: Sequence[Blueprint] = ()
    """Parts of the website. Their endpoints are ``web.BLUEPRINT.VIEW``."""
    public_pages: Sequence[Blueprint] = ()
    """Pages to which other sites send a browser. They get no check of the origin or the role, so they must
    not act on the sign-in cookie.
    """
    menu: Sequence[MenuItem] = ()
    includes: Mapping[str, str] = {}
    """Maps the name of one of the gateway's own templates to the app's template that it includes."""
    scoring_labels: Sequence[Mapping[str, str]] = ()
    """A batch or task with one of these sets of labels scores programs. The website shows their verdicts as
    results, not as failures, and does not offer to retry them.
    """
    find_batch_group: Callable[[BatchView], BatchGroup | None] = lambda _: None
    """Returns a batch's group, or None if the batch is not the app's. All parts have the same owner."""
    may_have_parts: Callable[[BatchView], bool] = lambda _: False
    """Returns, without any call, whether a list must look for a batch's group. Lists are polled."""
    metrics: Callable[[], Iterable[MetricSample]] = tuple
    """Returns the app's samples during a request for ``/metrics``. May raise AccordError."""
    task_policy: TaskPolicy | None = None
    mcp_tools: Mapping[str, McpTool] = {}
    wrap_wsgi: Callable[[Any, Services], Any] | None = None
    """A function that wraps the website's WSGI application, so that the app can intercept requests that
    use its own host names or credentials.
    """


def current_extensions() -> Sequence[GatewayExtension]:
    """Return the extensions of the application that handles the current request."""
    extensions: Sequence[GatewayExtension] = current_app.extensions[EXTENSIONS_KEY]
    return extensions


def find_batch_group(view: BatchView) -> BatchGroup | None:
    """Return the group of a batch, if an app has one for it. Raises AccordError."""
    return next(filter(None, (app.find_batch_group(view) for app in current_extensions())), None)


def is_scoring(labels: Mapping[str, str]) -> bool:
    """Return whether a batch or task with these labels scores programs, so that any verdict is a result."""
    label_sets = (required for app in current_extensions() for required in app.scoring_labels)
    return any(required.items() <= labels.items() for required in label_sets)

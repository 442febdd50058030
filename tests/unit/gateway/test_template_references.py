"""Names that templates and menus refer to exist, also in branches that no other test renders."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from flask import Flask
from jinja2 import nodes

from accord.gateway.extension import current_extensions
from accord.gateway.web.menu import _KERNEL_ITEMS
from tests.support.site import open_site


@pytest.fixture
def app(tmp_path) -> Iterator[Flask]:
    with open_site(tmp_path) as site, site.app.app_context():
        yield site.app


def parse_templates(app: Flask) -> Iterator[tuple[str, nodes.Template]]:
    env = app.jinja_env
    assert env.loader is not None
    for name in env.list_templates(extensions=["html"]):
        yield name, env.parse(env.loader.get_source(env, name)[0])


def endpoint_exists(app: Flask, endpoint: str) -> bool:
    if endpoint.startswith("."):  # relative to the blueprint that renders the template
        return any(name.endswith(endpoint) for name in app.view_functions)
    return endpoint in app.view_functions


def test_endpoints_in_templates_exist(app):
    references = {
        (name, call.args[0].value)
        for name, template in parse_templates(app)
        for call in template.find_all(nodes.Call)
        if isinstance(call.node, nodes.Name)
        and call.node.name == "url_for"
        and isinstance(call.args[0], nodes.Const)
    }
    assert references
    assert {item for item in references if not endpoint_exists(app, item[1])} == set()


def test_filters_in_templates_exist(app):
    # Jinja reports an unknown filter inside a conditional only when that branch is rendered.
    unknown = {
        (name, node.name)
        for name, template in parse_templates(app)
        for node in template.find_all(nodes.Filter)
        if node.name not in app.jinja_env.filters
    }
    assert unknown == set()


def test_endpoints_in_menus_exist(app):
    items = [
        *_KERNEL_ITEMS,
        *(item for extension in current_extensions() for item in extension.menu),
    ]
    assert len(items) > len(_KERNEL_ITEMS)
    assert {item.endpoint for item in items} - app.view_functions.keys() == set()

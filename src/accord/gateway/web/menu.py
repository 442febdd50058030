"""Builds the website's navigation menu: the sections of the top bar, each with its pages."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec
from flask import request, url_for

from accord.core.model.user import Role
from accord.gateway.extension import MenuItem, current_extensions
from accord.gateway.http.auth import Caller
from accord.gateway.http.urls import site_path

_KERNEL_ITEMS = (
    MenuItem(10, "Run", "web.submit", "Run", lambda who: who.role.includes(Role.SUBMITTER)),
    MenuItem(
        20,
        "Tasks",
        "web.tasks.index",
        "Tasks",
        lambda _: True,
        ("/batches", "/dead-letters", "/storage"),
    ),
    MenuItem(30, "Tasks", "web.dead_letter_groups", "Dead letters", lambda who: not who.is_student),
    MenuItem(
        40,
        "Tasks",
        "web.storage",
        "Storage",
        lambda who: not (who.is_student or who.manages_cluster),
    ),
    MenuItem(50, "Batches", "web.batches.index", "Batches", lambda who: not who.is_student),
    MenuItem(60, "Admin", "web.executors", "Executors", lambda who: who.manages_cluster),
    MenuItem(70, "Admin", "web.judicators", "Judicators", lambda who: who.manages_cluster),
    MenuItem(80, "Admin", "web.users.index", "Users", lambda who: who.manages_cluster),
    MenuItem(90, "Admin", "web.storage", "Storage", lambda who: who.manages_cluster),
    MenuItem(100, "Docs", "docs.page", "Guides", lambda _: True, ("/api",)),
    MenuItem(110, "Docs", "web.api_start", "API", lambda who: not who.is_student),
)


class MenuSection(msgspec.Struct, frozen=True):
    """An entry of the top bar. It links to the first of its pages, which appear as tabs."""

    label: str
    pages: Sequence[MenuItem]
    is_current: bool


def build_menu(caller: Caller) -> list[MenuSection]:
    """Return the menu's sections in order, with the built-in and extension pages that the caller may see."""
    items = [*_KERNEL_ITEMS, *(item for app in current_extensions() for item in app.menu)]
    visible = [item for item in items if item.is_visible_to(caller)]
    pages_by_section: dict[str, list[MenuItem]] = {}
    for item in sorted(visible, key=lambda item: item.position):
        pages_by_section.setdefault(item.section, []).append(item)
    current = _find_current_section(visible)
    return [
        MenuSection(label, pages, label == current) for label, pages in pages_by_section.items()
    ]


def _find_current_section(items: Sequence[MenuItem]) -> str | None:
    """Return the section that has the requested page or a page above it."""
    own = [(url_for(item.endpoint), item.section) for item in items]
    related = [(site_path(path), item.section) for item in items for path in item.related_paths]
    requested = f"{request.script_root}{request.path}/"
    return next(
        (
            section
            for path, section in own + related
            if requested.startswith(f"{path.rstrip('/')}/")
        ),
        None,
    )

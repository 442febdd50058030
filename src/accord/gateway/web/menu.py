"""The website's navigation: a few sections named after what people come to do, each with its pages."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec
from flask import request, url_for

from accord.core.model.user import Role
from accord.gateway.extension import MenuItem, current_extensions
from accord.gateway.http.auth import Caller

_KERNEL_ITEMS = (
    MenuItem(10, "Run", "web.submit", "Run", lambda who: who.role.includes(Role.SUBMITTER)),
    MenuItem(20, "Tasks", "web.tasks.index", "Tasks", lambda _: True),
    MenuItem(30, "Tasks", "web.dead_letter_groups", "Dead letters", lambda who: who.sees_machines),
    MenuItem(
        40, "Tasks", "web.storage", "Storage", lambda who: who.sees_machines and not who.admin
    ),
    MenuItem(50, "Batches", "web.batches.index", "Batches", lambda who: who.sees_machines),
    MenuItem(60, "Admin", "web.executors", "Executors", lambda who: who.manages_cluster),
    MenuItem(70, "Admin", "web.judicators", "Judicators", lambda who: who.manages_cluster),
    MenuItem(80, "Admin", "web.users.index", "Users", lambda who: who.manages_cluster),
    MenuItem(90, "Admin", "web.storage", "Storage", lambda who: who.manages_cluster),
    MenuItem(100, "Docs", "docs.page", "Guides", lambda _: True),
    MenuItem(110, "Docs", "web.api_start", "API", lambda who: who.sees_machines),
)


class MenuSection(msgspec.Struct, frozen=True):
    """An entry of the top bar. It links to the first of its pages, which appear as tabs."""

    label: str
    pages: Sequence[MenuItem]

    @property
    def is_current(self) -> bool:
        """Whether the request is for one of its pages, or for a page below one."""
        path = f"{request.script_root}{request.path}/"
        return any(path.startswith(url_for(page.endpoint).rstrip("/") + "/") for page in self.pages)


def build_menu(caller: Caller) -> list[MenuSection]:
    """Return the sections with the kernel's and the apps' pages that the caller may see, in order."""
    items = [*_KERNEL_ITEMS, *(item for app in current_extensions() for item in app.menu)]
    pages_by_section: dict[str, list[MenuItem]] = {}
    for item in sorted(items, key=lambda item: item.position):
        if item.is_visible_to(caller):
            pages_by_section.setdefault(item.section, []).append(item)
    return [MenuSection(label, pages) for label, pages in pages_by_section.items()]

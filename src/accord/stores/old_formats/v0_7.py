"""Up to version 0.7, a course kept the passwords, tokens and sign-in links of a class list that had them."""

from __future__ import annotations

from accord.stores.old_formats.values import Document

ROSTER_PREFIX = "course-roster/"


def remove_tokens(roster: Document) -> None:
    rows = roster.get("rows", {})
    secret_indexes = {
        index
        for index, name in enumerate(roster.get("columns", ()))
        if name.strip().lower() in ("token", "password")
    }
    secret_indexes |= {
        index for row in rows.values() for index, cell in enumerate(row) if "/sign-in#" in cell
    }
    if not secret_indexes:
        return

    def remove_secrets(cells: list[str]) -> list[str]:
        return [cell for index, cell in enumerate(cells) if index not in secret_indexes]

    roster["columns"] = remove_secrets(roster["columns"])
    roster["rows"] = {user: remove_secrets(row) for user, row in rows.items()}

"""The sizes of the executors that run a user's work. Every submitter may see them."""

from __future__ import annotations

from dataclasses import dataclass

from accord.client.api import Client


@dataclass(frozen=True)
class ExecutorSize:
    """Sizes are in bytes. ``disk`` is None if working directories are in memory."""

    slots: int
    memory: int
    disk: int | None


def fetch_capacity(client: Client, *, has_public: bool) -> list[ExecutorSize]:
    """Return the online executors' sizes, with or without volunteers'. Raises AccordClientError."""
    items = client._http.json("GET", "/api/v1/capacity", idempotent=True)["items"]
    return [
        ExecutorSize(item["slots"], item["memory"], item["disk"])
        for item in items
        if has_public or not item["public"]
    ]

"""Follows the links of the website and of API responses, to show that they stay below a path prefix."""

from __future__ import annotations

import html
import json
import re
from collections.abc import Callable, Iterable, Iterator
from typing import Any
from urllib.parse import parse_qs, urldefrag, urljoin, urlsplit

_ATTRIBUTE_PATTERN = re.compile(r'\s(href|src|action|formaction|data-[\w-]+)="([^"]*)"')


def crawl(get: Callable[[str], Any], root: str, paths: Iterable[str]) -> set[str]:
    """Return the URLs that were reached from ``paths``. Fails at a broken link, or one that leaves ``root``.

    ``get`` returns a response of httpx or Flask for a URL, without following redirects. Form targets and
    event streams are not fetched. Of the URLs that differ only in their query's values, one is fetched.
    """
    pending, visited = [(root + path, "the start") for path in paths], {}
    while pending:
        url, referrer = pending.pop()
        key = urlsplit(url).path, frozenset(parse_qs(urlsplit(url).query))
        if key in visited:
            continue
        visited[key] = url
        response = get(url)
        assert response.status_code < 400, f"{url} on {referrer}: {response.status_code}"
        for link, is_fetched in _find_links(response):
            target = urldefrag(urljoin(url, link)).url
            if urlsplit(target).hostname != urlsplit(root).hostname:
                continue
            assert target.startswith(f"{root}/"), f"{url} links to {link}"
            # The documentation has its own check of links, and may not be built.
            if is_fetched and not target.endswith("/events") and "/docs/" not in target:
                pending.append((target, url))
    return set(visited.values())


def _find_links(response: Any) -> Iterator[tuple[str, bool]]:
    """Yield each link, and whether a GET may follow it."""
    if location := response.headers.get("Location"):
        yield location, True
    media_type = response.headers.get("Content-Type", "")
    if media_type.startswith("text/html"):
        for name, value in _ATTRIBUTE_PATTERN.findall(response.text):
            if not name.startswith("data-") or re.match(r"/\w", value):
                yield html.unescape(value), name in {"href", "src"}
    elif media_type.startswith("application/json"):
        document = json.loads(response.text)
        if "openapi" not in document:
            yield from _find_json_links(document)


def _find_json_links(value: object) -> Iterator[tuple[str, bool]]:
    if isinstance(value, dict):
        links = {**value.get("links", {}), "href": value.get("href")}
        yield from ((link, name != "submissions") for name, link in links.items() if link)
        value = list(value.values())
    if isinstance(value, list):
        for item in value:
            yield from _find_json_links(item)

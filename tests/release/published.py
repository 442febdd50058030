"""The published API specifications of Kubernetes and the Docker Engine, and fake servers that reject any
request outside them. The specifications come from Debian's source packages; ``make deps-system`` extracts
them.
"""

from __future__ import annotations

import functools
import json
import re
import threading
import urllib.parse
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, NamedTuple

import jsonschema
import yaml

from tests.support.requirements import require

APIS = Path("/usr/local/share/accord-apis/usr/share/gocode/src")
KUBERNETES = APIS / "k8s.io/kube-openapi/test/integration/testdata/aggregator/openapi.json"
DOCKER = APIS / "github.com/docker/docker/api/swagger.yaml"
VERBS = ("get", "put", "post", "delete", "patch", "head")


class UndocumentedRequest(Exception):
    """A request that the document does not describe."""


class Operation(NamedTuple):
    """A request, matched to an operation of the specification."""

    path: str
    """With the names of its parameters, as the document has it."""
    verb: str
    values: dict[str, str]
    """The parameters of the path."""
    query: dict[str, str]
    body: Any


class ApiSpec:
    """A published description (OpenAPI 2.0)."""

    def __init__(self, path: Path) -> None:
        text = path.read_text(encoding="utf-8")
        self.all = json.loads(text) if path.suffix == ".json" else yaml.load(text, yaml.CSafeLoader)
        base = re.escape(self.all.get("basePath", "").rstrip("/"))
        self._paths = [
            (re.compile(base + re.sub(r"\\{(\w+)\\}", r"(?P<\1>[^/]+)", re.escape(name))), name)
            for name in self.all["paths"]
        ]

    def match_request(self, verb: str, url: str, content_type: str, body: bytes) -> Operation:
        """Match a request to an operation. Raises UndocumentedRequest."""
        path, _, query = url.partition("?")
        matches = [
            (match, name) for pattern, name in self._paths if (match := pattern.fullmatch(path))
        ]
        # /services/create is no /services/{id}.
        matches.sort(key=lambda candidate: len(candidate[0].groupdict()))
        best = next(
            (candidate for candidate in matches if verb in self.all["paths"][candidate[1]]), None
        )
        if best is None:
            raise UndocumentedRequest(f"{verb} {path} is not described")
        match, name = best

        item = self.all["paths"][name]
        parameters = [
            self._resolve(p)
            for p in (*item.get("parameters", ()), *item[verb].get("parameters", ()))
        ]
        query_values = dict(urllib.parse.parse_qsl(query, keep_blank_values=True))
        known = {p["name"] for p in parameters if p["in"] == "query"}
        if not query_values.keys() <= known:
            raise UndocumentedRequest(
                f"{verb} {name} has no parameter {sorted(query_values.keys() - known)}"
            )

        body_schema = next((p["schema"] for p in parameters if p["in"] == "body"), None)
        value = json.loads(body) if body else None
        if value is not None and body_schema is None:
            raise UndocumentedRequest(f"{verb} {name} takes no body")
        if value is not None:
            consumes = item[verb].get("consumes") or self.all.get("consumes", [])
            if content_type not in consumes and "*/*" not in consumes:
                raise UndocumentedRequest(f"{verb} {name} does not take {content_type}")
            if verb == "patch":  # its fields are those of what it changes
                body_schema = item["patch"]["responses"]["200"]["schema"]
            self._check(value, body_schema, name, whole=verb != "patch")

        return Operation(name, verb, match.groupdict(), query_values, value)

    def _resolve(self, schema: Any) -> Any:
        while "$ref" in schema:
            schema = functools.reduce(
                lambda at, key: at[key], schema["$ref"][2:].split("/"), self.all
            )
        return schema

    def _check(self, value: Any, schema: Any, location: str, *, whole: bool) -> None:
        """Raise UndocumentedRequest for unknown fields, at any depth, and for wrong types."""
        if whole:
            rules = {**schema, "definitions": self.all["definitions"]}
            for error in jsonschema.Draft4Validator(rules).iter_errors(value):
                raise UndocumentedRequest(f"{location}{error.json_path[1:]}: {error.message}")
        schema = self._resolve(schema)
        if isinstance(value, list):
            for part in value:
                self._check(part, schema.get("items", {}), f"{location}[]", whole=False)
        if not isinstance(value, dict):
            return
        fields, others = self._fields(schema)
        for name, part in value.items():
            if name not in fields and others is None:
                raise UndocumentedRequest(f"{location} has no field {name}")
            self._check(part, fields.get(name, others), f"{location}.{name}", whole=False)

    def _fields(self, schema: Any) -> tuple[dict[str, Any], Any]:
        """The fields of an object, and what any others are; None where there are no others."""
        schema = self._resolve(schema)
        fields, others = dict(schema.get("properties", {})), schema.get("additionalProperties")
        for part in schema.get("allOf", ()):
            extra, beyond = self._fields(part)
            fields |= extra
            others = others if beyond is None else beyond
        return fields, {} if others is True else others


@functools.cache
def load_spec(path: Path) -> ApiSpec:
    """Load a specification. Skips the test if it is not installed."""
    require(path)
    return ApiSpec(path)


Response = tuple[int, Any]


class FakeApiServer:
    """Serves a fake API at ``url``. ``play`` returns the status and body for a valid request, or None to
    never respond. Invalid requests get a 400 and are recorded in ``refused``, which tests expect to be
    empty.
    """

    def __init__(self, path: Path, play: Callable[[Operation], Response | None]) -> None:
        self.refused: list[str] = []
        self.operations_seen: list[Operation] = []
        self._document, self._play = load_spec(path), play
        self._ended = threading.Event()
        outer = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def _serve(self) -> None:
                body = self.rfile.read(int(self.headers.get("Content-Length") or 0))
                kind = (self.headers.get("Content-Type") or "").partition(";")[0]
                response = outer._respond(self.command.lower(), self.path, kind, body)
                if response is None:
                    outer._ended.wait(60)
                    self.close_connection = True
                    return
                data = b"" if response[1] is None else json.dumps(response[1]).encode()
                self.send_response(response[0])
                self.send_header("Content-Type", "application/json")
                self.send_header("Content-Length", str(len(data)))
                self.end_headers()
                self.wfile.write(data)

            do_GET = do_PUT = do_POST = do_DELETE = do_PATCH = do_HEAD = _serve  # noqa: N815  # theirs

            def log_message(self, *_: Any) -> None:
                pass

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self._server.daemon_threads = True
        self.url = f"http://127.0.0.1:{self._server.server_port}"
        self._thread = threading.Thread(
            target=self._server.serve_forever, args=(0.01,), daemon=True
        )
        self._thread.start()

    def _respond(self, verb: str, url: str, kind: str, body: bytes) -> Response | None:
        try:
            operation = self._document.match_request(verb, url, kind, body)
        except UndocumentedRequest as error:
            self.refused.append(str(error))
            return 400, {"message": str(error)}
        self.operations_seen.append(operation)
        return self._play(operation)

    def close(self) -> None:
        """End it."""
        self._ended.set()
        self._server.shutdown()
        self._server.server_close()
        self._thread.join()

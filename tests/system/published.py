"""The APIs of Kubernetes and of the Docker Engine, as their makers published them, and servers that refuse
whatever these do not describe.

The documents come with Debian's packages of both projects' sources; ``make deps-system`` takes them out.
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

from tests.support.absent import absent

APIS = Path("/usr/local/share/accord-apis/usr/share/gocode/src")
KUBERNETES = APIS / "k8s.io/kube-openapi/test/integration/testdata/aggregator/openapi.json"
DOCKER = APIS / "github.com/docker/docker/api/swagger.yaml"
VERBS = ("get", "put", "post", "delete", "patch", "head")


class Refused(Exception):
    """A request that the document does not describe."""


class Operation(NamedTuple):
    """What a request was recognised as."""

    path: str
    """With the names of its parameters, as the document has it."""
    verb: str
    values: dict[str, str]
    """The parameters of the path."""
    query: dict[str, str]
    body: Any


class Document:
    """A published description (OpenAPI 2.0)."""

    def __init__(self, path: Path) -> None:
        text = path.read_text(encoding="utf-8")
        self.all = json.loads(text) if path.suffix == ".json" else yaml.load(text, yaml.CSafeLoader)
        base = re.escape(self.all.get("basePath", "").rstrip("/"))
        self._paths = [
            (re.compile(base + re.sub(r"\\{(\w+)\\}", r"(?P<\1>[^/]+)", re.escape(name))), name)
            for name in self.all["paths"]
        ]

    def recognise(self, verb: str, url: str, kind: str, body: bytes) -> Operation:
        """What the request asks for. Raises Refused."""
        path, _, query = url.partition("?")
        found = [(match, name) for form, name in self._paths if (match := form.fullmatch(path))]
        found.sort(key=lambda one: len(one[0].groupdict()))  # /services/create is no /services/{id}
        at = next((one for one in found if verb in self.all["paths"][one[1]]), None)
        if at is None:
            raise Refused(f"{verb} {path} is not described")
        match, name = at
        item = self.all["paths"][name]
        parameters = [
            self._resolved(p)
            for p in (*item.get("parameters", ()), *item[verb].get("parameters", ()))
        ]
        asked = dict(urllib.parse.parse_qsl(query, keep_blank_values=True))
        known = {p["name"] for p in parameters if p["in"] == "query"}
        if not asked.keys() <= known:
            raise Refused(f"{verb} {name} has no parameter {sorted(asked.keys() - known)}")
        takes = next((p["schema"] for p in parameters if p["in"] == "body"), None)
        value = json.loads(body) if body else None
        if value is not None and takes is None:
            raise Refused(f"{verb} {name} takes no body")
        if value is not None:
            consumes = item[verb].get("consumes") or self.all.get("consumes", [])
            if kind not in consumes and "*/*" not in consumes:
                raise Refused(f"{verb} {name} does not take {kind}")
            if verb == "patch":  # its fields are those of what it changes
                takes = item["patch"]["responses"]["200"]["schema"]
            self._check(value, takes, name, whole=verb != "patch")
        return Operation(name, verb, match.groupdict(), asked, value)

    def _resolved(self, schema: Any) -> Any:
        while "$ref" in schema:
            schema = functools.reduce(
                lambda at, key: at[key], schema["$ref"][2:].split("/"), self.all
            )
        return schema

    def _check(self, value: Any, schema: Any, where: str, *, whole: bool) -> None:
        """Raise Refused for unknown fields, at any depth, and for wrong types."""
        if whole:
            rules = {**schema, "definitions": self.all["definitions"]}
            for error in jsonschema.Draft4Validator(rules).iter_errors(value):
                raise Refused(f"{where}{error.json_path[1:]}: {error.message}")
        schema = self._resolved(schema)
        if isinstance(value, list):
            for part in value:
                self._check(part, schema.get("items", {}), f"{where}[]", whole=False)
        if not isinstance(value, dict):
            return
        fields, others = self._fields(schema)
        for name, part in value.items():
            if name not in fields and others is None:
                raise Refused(f"{where} has no field {name}")
            self._check(part, fields.get(name, others), f"{where}.{name}", whole=False)

    def _fields(self, schema: Any) -> tuple[dict[str, Any], Any]:
        """The fields of an object, and what any others are; None where there are no others."""
        schema = self._resolved(schema)
        fields, others = dict(schema.get("properties", {})), schema.get("additionalProperties")
        for part in schema.get("allOf", ()):
            more, beyond = self._fields(part)
            fields |= more
            others = others if beyond is None else beyond
        return fields, {} if others is True else others


@functools.cache
def document(path: Path) -> Document:
    """That description; the test is skipped where it is not there."""
    if not path.exists():
        absent("The published APIs are missing. make deps-system installs them.")
    return Document(path)


Answer = tuple[int, Any]


class Server:
    """Serves an API that a test plays, at ``url``. ``play`` answers what was recognised with status and
    document; None: nothing, for as long as the caller waits. What is not described is answered with 400 and
    kept in ``refused``, which a test is to find empty.
    """

    def __init__(self, path: Path, play: Callable[[Operation], Answer | None]) -> None:
        self.refused: list[str] = []
        self.seen: list[Operation] = []
        self._document, self._play = document(path), play
        self._ended = threading.Event()
        outer = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def _serve(self) -> None:
                body = self.rfile.read(int(self.headers.get("Content-Length") or 0))
                kind = (self.headers.get("Content-Type") or "").partition(";")[0]
                answer = outer._answer(self.command.lower(), self.path, kind, body)
                if answer is None:
                    outer._ended.wait(60)
                    self.close_connection = True
                    return
                data = b"" if answer[1] is None else json.dumps(answer[1]).encode()
                self.send_response(answer[0])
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

    def _answer(self, verb: str, url: str, kind: str, body: bytes) -> Answer | None:
        try:
            operation = self._document.recognise(verb, url, kind, body)
        except Refused as error:
            self.refused.append(str(error))
            return 400, {"message": str(error)}
        self.seen.append(operation)
        return self._play(operation)

    def close(self) -> None:
        """End it."""
        self._ended.set()
        self._server.shutdown()
        self._server.server_close()
        self._thread.join()

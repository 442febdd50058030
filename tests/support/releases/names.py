"""The names that users' scripts and configuration files depend on."""

from __future__ import annotations

import inspect
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import typer

import accord.client
import accord.futures
from accord.cli.settings import iter_settings
from accord.core.model.errors import errors_by_code
from accord.entrypoints.cli import build_app
from tests.support.site import open_site

FILE_NAME = "names.txt"


def list_names() -> set[str]:
    return {
        *_list_http_names(),
        *(f"error {code}" for code in errors_by_code()),
        *_list_commands(typer.main.get_command(build_app()), "accord"),
        *(f"setting {s.group}.{s.name}".replace(" .", " ") for s in iter_settings()),
        *_list_python_names(),
    }


def record(directory: Path) -> None:
    (directory / FILE_NAME).write_text("".join(f"{name}\n" for name in sorted(list_names())))


def _list_http_names() -> Iterator[str]:
    with tempfile.TemporaryDirectory() as directory, open_site(Path(directory)) as site:
        document = site.get("/api/openapi.json").json or {}
    for path, operations in document["paths"].items():
        for method, operation in operations.items():
            endpoint = f"http {method.upper()} {path}"
            yield endpoint
            yield from (f"{endpoint} {p['name']}" for p in operation.get("parameters", ()))
    for name, schema in document["components"]["schemas"].items():
        yield from (f"field {name}.{field}" for field in schema.get("properties", ()))


def _list_commands(command: Any, path: str) -> Iterator[str]:
    yield path
    for parameter in command.params:
        options = (*parameter.opts, *parameter.secondary_opts)
        yield from (f"{path} {option}" for option in options if option.startswith("-"))
    for name, subcommand in getattr(command, "commands", {}).items():
        yield from _list_commands(subcommand, f"{path} {name}")


def _list_python_names() -> Iterator[str]:
    for module in (accord.client, accord.futures):
        for name in module.__all__:
            yield from _list_members(getattr(module, name), f"python {module.__name__}.{name}")


def _list_members(value: object, path: str) -> Iterator[str]:
    """Yield the path, with a function's parameters or a class's public members that Accord defines."""
    yield path
    if inspect.isfunction(value):
        yield from (f"{path}({n})" for n in inspect.signature(value).parameters if n != "self")
    for base in value.__mro__ if isinstance(value, type) else ():
        if base.__module__.startswith("accord."):
            for name, member in (dict.fromkeys(inspect.get_annotations(base)) | vars(base)).items():
                if name == "__init__" or not name.startswith("_"):
                    yield from _list_members(member, f"{path}.{name}")

"""Parse the OCI images that tasks run in: their manifest, their configuration, and the languages in
them.

The formats are those of the OCI image specification 1.1 (manifest.md, config.md), which Docker's schema 2
shares.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable
from typing import Annotated

import msgspec

from accord.core.model.errors import Invalid
from accord.core.model.languages import PRESETS, Preset
from accord.core.model.result import Content
from accord.core.model.spec import Image, ImageCommand

IMAGE_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
"""The OCI name of each CPU architecture, keyed by what ``uname -m`` prints."""
MAX_IMAGE_DOCUMENT_BYTES = 4 << 20
"""The maximum size of an image's manifest or configuration. Registries have the same limit."""
MAX_LAYERS = 128
"""The maximum number of layers in an image. Docker's own limit is slightly lower."""
LAYER_ID_CHARS = 8
"""An executor lists its cached layers by this many leading characters of their digests."""
_MAX_ENV_BYTES = 32 << 10
"""The maximum size of an image's environment variables, which are stored in every task that uses it."""
_MAX_COMMAND_BYTES = 16 << 10
DEFAULT_IMAGE_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
"""Docker's default PATH, for an image that sets none."""
_LAYER_TYPE_PATTERN = re.compile(r"application/vnd\.(oci|docker)\.image\.[\w.]+\.tar([+.]gzip)?")


class _Descriptor(msgspec.Struct, rename="camel"):
    digest: str
    size: int
    media_type: str = ""


class _Manifest(msgspec.Struct):
    config: _Descriptor
    layers: tuple[_Descriptor, ...]


class _RuntimeConfig(msgspec.Struct, rename="pascal"):
    env: tuple[str, ...] | None = None
    entrypoint: tuple[str, ...] | None = None
    cmd: tuple[str, ...] | None = None
    stop_signal: str | None = None
    user: Annotated[str, msgspec.Meta(max_length=200, pattern=r"^[^\x00]*$")] | None = None
    working_dir: Annotated[str, msgspec.Meta(max_length=4096, pattern=r"^[^\x00]*$")] | None = None


class _Config(msgspec.Struct):
    architecture: str
    os: str
    config: _RuntimeConfig | None = None


def parse_image(
    manifest: Content,
    reference: str,
    commands: Iterable[str],
    find_blob: Callable[[str], Content],
    read_blob: Callable[[Content], bytes],
) -> Image:
    """Return the image that an uploaded manifest describes. ``commands`` are the programs on its PATH.

    ``find_blob`` takes a SHA-256 in hexadecimal. Raises Invalid, and whatever ``find_blob`` and
    ``read_blob`` raise.
    """

    def resolve(descriptor: _Descriptor) -> Content:
        algorithm, _, digest = descriptor.digest.partition(":")
        if algorithm != "sha256":
            raise _bad_image(f"uses the digest {descriptor.digest[:80]!r}. Use sha256")
        blob = find_blob(digest)
        if blob.size != descriptor.size:
            raise _bad_image(f"has the wrong size for {descriptor.digest}. Build it again")
        return blob

    parsed = _decode(read_blob(manifest), _Manifest, "manifest")
    if not 0 < len(parsed.layers) <= MAX_LAYERS:
        raise _bad_image(f"has {len(parsed.layers)} layers. Build it with 1 to {MAX_LAYERS}")
    for layer in parsed.layers:
        if not _LAYER_TYPE_PATTERN.fullmatch(layer.media_type):
            raise _bad_image(
                f"has a layer of type {layer.media_type[:100]!r}. Use tar, with or without gzip"
            )

    config = _decode(read_blob(resolve(parsed.config)), _Config, "configuration")
    if config.os != "linux" or config.architecture not in IMAGE_ARCHITECTURES.values():
        raise _bad_image(
            f"is for {config.os[:20]}/{config.architecture[:20]}. Build it for linux/amd64 or "
            "linux/arm64"
        )

    runtime = config.config or _RuntimeConfig()
    command = ImageCommand(
        entrypoint=runtime.entrypoint or (),
        cmd=runtime.cmd or (),
        stop_signal=runtime.stop_signal or "",
    )
    return Image(
        reference=reference,
        manifest=manifest,
        architecture=config.architecture,
        layers=tuple(map(resolve, parsed.layers)),
        env=parse_env(runtime.env or ()),
        user=runtime.user or "",
        working_dir=runtime.working_dir or "",
        command=command if len(msgspec.json.encode(command)) <= _MAX_COMMAND_BYTES else None,
        commands=tuple(sorted(_KNOWN_COMMANDS.intersection(commands))),
    )


def count_manifest_layers(manifest: bytes) -> int:
    """Return the number of layers that a manifest lists. Raises Invalid."""
    return len(_decode(manifest, _Manifest, "manifest").layers)


def _decode[T](document: bytes, type_: type[T], name: str) -> T:
    try:
        return msgspec.json.decode(document, type=type_)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise _bad_image(f"has no valid {name} ({error}). Build it again") from error


def parse_env(assignments: Collection[str]) -> dict[str, str]:
    if sum(len(assignment.encode()) + 1 for assignment in assignments) > _MAX_ENV_BYTES:
        raise _bad_image(f"sets over {_MAX_ENV_BYTES >> 10} KiB of variables. Set fewer")
    env = {"PATH": DEFAULT_IMAGE_PATH}
    for assignment in assignments:
        name, equals, value = assignment.partition("=")
        if not name or not equals or "\0" in assignment:
            raise _bad_image(f"sets the variable {assignment[:80]!r}. Write it as NAME=value")
        env[name] = value
    return env


def _bad_image(problem: str) -> Invalid:
    return Invalid(f"The image {problem}.", field="image")


def commands_of(preset: Preset) -> set[str]:
    """Return the programs that a language's default commands look up on PATH.

    >>> sorted(commands_of(PRESETS["java"])), commands_of(PRESETS["c"])
    (['java', 'javac'], {'gcc'})
    """
    return {argv[0] for argv in (preset.compile, preset.run, preset.probe) if argv} - {"./main"}


_KNOWN_COMMANDS = frozenset({"sh"}).union(*map(commands_of, PRESETS.values()))


def languages_in(image: Image) -> list[str]:
    return [name for name, preset in PRESETS.items() if not missing_commands(image, preset)]


def missing_commands(image: Image, preset: Preset) -> list[str]:
    """Return the programs that a language needs and the image lacks. ``sh`` stands in for ``bash``."""
    available = {*image.commands, *(["bash"] if "sh" in image.commands else [])}
    return sorted(commands_of(preset) - available)

"""The records of installed toolchains, which the server and ``accord language install`` store.

A language that is not built into Accord also needs a definition (``languages``).
"""

from __future__ import annotations

import functools
import hashlib
import re
from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from accord.core.model.errors import Invalid
from accord.core.model.languages import PRESETS, Preset, check_names_are_free, check_variant
from accord.core.model.result import SHORT_DIGEST_CHARS
from accord.core.model.spec import Canary, Toolchain

MIN_GLIBC_VERSION = (2, 28)
"""The oldest glibc on which installed toolchains must run. Debian 10 and RHEL 8 have this version."""

_definition_decoder = msgspec.json.Decoder(Preset | None)


class Installation(msgspec.Struct, frozen=True, kw_only=True):
    """An installed toolchain, with its origin and its language's definition. Only ``toolchain`` is
    copied into tasks.
    """

    toolchain: Toolchain
    packages: tuple[str, ...] = ()
    """The exact packages that the toolchain was built from, or the reference of its container image."""
    definition_json: bytes = b"null"
    """The language's definition as JSON.

    It is decoded on demand, because decoding validates it strictly, and one rejected definition
    must not make the whole list of installations unreadable.
    """

    @property
    def definition(self) -> Preset | None:
        """The definition of the toolchain's language, or None for a built-in language."""
        definition: Preset | None = _definition_decoder.decode(self.definition_json)
        return definition


class Installations(msgspec.Struct, frozen=True, dict=True):
    """All installed toolchains of a server or a user."""

    all: tuple[Installation, ...] = ()
    """The installations, newest first.

    If several have the same name, new work gets the newest. The older ones remain for the problems
    and batches that already use them.
    """
    removed_at: Mapping[str, float] = {}
    """When each removed toolchain was removed, by digest, in seconds since the epoch.

    A server imports its user's toolchains when it starts, and must not bring these back.
    """

    @functools.cached_property
    def offered(self) -> list[Installation]:
        """All installations, followed by derived entries for other languages that their files
        contain. For example, a C++ compiler also provides C.
        """
        return [*self.all, *(other for entry in self.all for other in _derive_provided(entry))]

    @functools.cached_property
    def toolchains(self) -> list[Toolchain]:
        return [installation.toolchain for installation in self.offered]

    @functools.cached_property
    def presets(self) -> Mapping[str, Preset]:
        """The definitions of all languages by name: the built-in ones, and the newest of each added
        language.
        """
        definitions = [entry.definition for entry in reversed(self.all) if entry.definition]
        return {**{definition.name: definition for definition in definitions}, **PRESETS}

    def add(self, new: Installation) -> Installations:
        """Return a copy with ``new`` as the newest installation.

        Raises Invalid if its name is malformed or taken, or if its definition is missing or
        conflicts with the installed one.
        """
        toolchain = new.toolchain
        if "@" in toolchain.name:
            check_variant(toolchain.variant)
        if new.definition is not None:
            check_names_are_free(new.definition, self.presets, "definition")
            check_same_commands(new.definition, self.presets.get(new.definition.name))
        if toolchain.language not in ([new.definition.name] if new.definition else PRESETS):
            raise Invalid(
                f"The toolchain {toolchain.name} needs the definition of its language. Add it.",
                field="definition",
            )
        others = (entry for entry in self.all if entry.toolchain.info != toolchain.info)
        return Installations((new, *others), self.removed_at)

    def find(self, reference: str) -> list[Installation]:
        """Return the installations with this name, or that ``LANGUAGE@DIGEST`` identifies."""
        language, _, digest = reference.partition("@")

        def matches(toolchain: Toolchain) -> bool:
            has_digest = len(digest) >= SHORT_DIGEST_CHARS and toolchain.digest.startswith(digest)
            return toolchain.name == reference or (toolchain.language == language and has_digest)

        return [entry for entry in self.all if matches(entry.toolchain)]


def _derive_provided(installation: Installation) -> Iterator[Installation]:
    """Yield an entry for each other language that an installation's files contain, such as c@16 for
    cpp.

    The name includes the version, because a toolchain named just ``c`` would become the default for
    C, in place of the compilers on the executors' machines.
    """
    toolchain = installation.toolchain
    preset = PRESETS.get(toolchain.language)
    major = re.search(r"\d+(?=\.)", toolchain.version)
    is_from_conda = installation.packages and not toolchain.image_shell
    if preset and major and is_from_conda and not toolchain.is_named_variant:
        for language in preset.install.provides:
            provided = msgspec.structs.replace(
                toolchain, name=f"{language}@{major[0]}", provided_by=preset.name
            )
            yield msgspec.structs.replace(installation, toolchain=provided)


def _list_commands(definition: Preset) -> list[object]:
    """Return the fields of a definition that decide how its tasks are compiled and run."""
    return [definition.file, definition.compile, definition.compile_all, definition.run]


def check_same_commands(new: Preset, installed: Preset | None) -> None:
    """Raise Invalid if ``new`` has other commands than the installed definition, on which existing
    problems may rely.
    """
    if installed and _list_commands(new) != _list_commands(installed):
        raise Invalid(
            f"The language {new.name} is installed with other commands, which problems may rely on. "
            "Give the new definition another name, or first remove the language's toolchains with: "
            "accord language delete",
            field="definition",
        )


def create_canary(preset: Preset, source: str) -> Canary:
    """Return a correct program with its language's commands, so that it can test a toolchain."""
    return Canary(
        file=preset.file,
        source=source,
        stdin=preset.sample_input,
        compile=preset.compile,
        run=preset.run,
        helper_file=preset.helper_file,
    )


def complete_toolchain(toolchain: Toolchain, definition: Preset | None) -> Toolchain:
    """Return an installed toolchain with the digest of its files and variables.

    ``definition`` is given for a language that is not built in. Its commands then count toward the
    digest, and its sample program becomes the toolchain's ``canary``.
    """
    layers = [layer.digest for layer in toolchain.layers]
    commands = _list_commands(definition) if definition else []
    content = msgspec.json.encode(
        [layers, toolchain.env, toolchain.image_shell, *commands], order="sorted"
    )
    return msgspec.structs.replace(
        toolchain,
        digest=hashlib.sha256(content).hexdigest(),
        canary=create_canary(definition, definition.sample) if definition else None,
    )


def describe_installation(installation: Installation) -> dict[str, Any]:
    """Return the body of the HTTP request that stores an installation."""
    toolchain = installation.toolchain
    return {
        "version": toolchain.version,
        "architecture": toolchain.architecture,
        "layers": [layer.digest for layer in toolchain.layers],
        "env": dict(toolchain.env),
        "image_shell": toolchain.image_shell,
        "packages": list(installation.packages),
        "definition": msgspec.to_builtins(installation.definition),
    }

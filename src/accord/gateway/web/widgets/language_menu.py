"""The entries of a form's language menu."""

from __future__ import annotations

import re
from collections.abc import Iterable

import msgspec

from accord.core.model.languages import Preset
from accord.core.scheduling.executor import extract_version
from accord.gateway.api.languages import current_installations, languages_out
from accord.gateway.http.auth import current_services

_LABEL_TEMPLATES = {
    "java": "{title} {major}",
    "javascript": "{title} (Node {major})",
    "csharp": "{title} (Mono)",
    "dotnet": "C# (.NET {major})",
    "fsharp": "{title} (.NET {major})",
    "visualbasic": "{title} (.NET {major})",
    "d": "{title}",
    "fortran": "{title}",
    "haskell": "{title} (GHC {major}.{minor})",
    "lisp": "{title}",
    "sql": "{title}",
    "verilog": "{title}",
}


class LanguageOption(msgspec.Struct, frozen=True, kw_only=True):
    """A language, or a variant of it."""

    name: str
    """The value of a task's ``language``, such as python or python@pypy."""
    preset: Preset
    versions: tuple[str, ...]
    """The version of each toolchain that this option can get; empty if none is installed."""

    @property
    def label(self) -> str:
        label = label_language(self.preset, self.versions)
        variant = self.name.partition("@")[2]
        return f"{label} ({variant})" if variant else label


def list_language_options() -> list[LanguageOption]:
    """Return each language of this server, followed by its variants."""
    installations = current_installations()
    presets = installations.presets
    options = []
    for language in languages_out(current_services().judicator.executors(), installations):
        versions = {language.name: tuple(t.version for t in language.toolchains if t.default)}
        for toolchain in language.toolchains:
            versions.setdefault(toolchain.name, (toolchain.version,))
        options += [
            LanguageOption(name=name, preset=presets[language.name], versions=versions[name])
            for name in versions
        ]
    return options


def label_language(preset: Preset, versions: Iterable[str]) -> str:
    """Name a language with the version that its programmers go by, if all toolchains have the same.

    >>> from accord.core.model.languages import PRESETS
    >>> label_language(PRESETS["cpp"], ["g++ (Debian 12.2.0-14) 12.2.0"])
    'C++ 20'
    >>> label_language(PRESETS["python"], ["Python 3.11.2"])
    'Python 3.11'
    >>> label_language(PRESETS["java"], ["javac 17.0.9", "javac 21"])
    'Java'
    """
    if standard := re.search(r"-std=\D+(\d+)", " ".join(preset.compile)):
        return f"{preset.title} {standard[1]}"
    template = _LABEL_TEMPLATES.get(preset.name, "{title} {major}.{minor}")
    numbers = [number.split(".") for number in map(extract_version, versions) if number]
    labels = {
        template.format(title=preset.title, major=major, minor="".join(rest[:1])).rstrip(". ")
        for major, *rest in numbers
    }
    return labels.pop() if len(labels) == 1 else preset.title

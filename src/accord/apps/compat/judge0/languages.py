"""Maps Judge0's language IDs to languages with Judge0's file names and commands.

These follow ``db/languages/active.rb`` in Judge0's repository. Its CE and Extra CE flavors each have their
own language IDs.
"""

from __future__ import annotations

import msgspec

from accord.apps.compat.runner import CSHARP_PROJECT, Runner, define_runner, iter_presets
from accord.core.model.errors import NotFound
from accord.core.model.languages import Judge0Entry, Preset

MULTI_FILE_ID = 89
"""The language of a zip archive with its own compile and run scripts."""
UNKNOWN_ALIAS_ID = -1
"""What the official client sends to Judge0 CE for its default language, Python for ML."""
ABSENT_SHARED_LANGUAGES = {70: "Python 2"}
"""The languages that both flavors have and Accord does not, by their ID in CE."""
_FIRST_CE_ID = 43
"""The lowest ID of an active language in Judge0 CE. All IDs of Extra CE are lower, so an ID is
unambiguous and either flavor can accept it.
"""


class Language(msgspec.Struct, frozen=True):
    """A language, and its IDs in Judge0's two flavors."""

    title: str
    """The language's name, with ``{}`` for the version."""
    ids: tuple[int, ...]
    runner: Runner

    def list_ids(self, *, extra: bool) -> list[int]:
        """Return this language's IDs in Judge0 Extra CE if ``extra`` is true, and otherwise in Judge0 CE."""
        return [id_ for id_ in self.ids if id_ == MULTI_FILE_ID or (id_ < _FIRST_CE_ID) == extra]


PYTHON_FOR_ML = Language(
    "Python for ML ({})",
    (33, 32, 31, 25, 10),
    Runner(language="python", file="script.py", run=("python3", "script.py")),
)
_PROJECT = Runner(
    language=None,
    file="",
    run='[ -f run.sh ] && exec bash run.sh "$@"; exec bash run "$@"',
    compile='for f in compile.sh compile; do [ ! -f $f ] || exec bash $f "$@"; done',
)
_SPECIAL_LANGUAGES = (
    Language(
        "C# (.NET or Mono {})",
        (30, 29, 21),
        msgspec.structs.replace(CSHARP_PROJECT, file="Main.cs"),
    ),
    Language(
        "Executable",
        (44,),
        Runner(language=None, file="a.out", run='chmod +x a.out && exec ./a.out "$@"'),
    ),
    Language("Multi-file program", (MULTI_FILE_ID,), _PROJECT),
    Language("Plain Text", (43,), Runner(language=None, file="text.txt", run=("cat", "text.txt"))),
    PYTHON_FOR_ML,
)
"""The Judge0 languages that do not come from one of Accord's language definitions."""


def _define_language(preset: Preset, entry: Judge0Entry) -> Language:
    title = entry.title or f"{preset.title} ({{}})"
    return Language(title, entry.ids, define_runner(preset, entry, entry.file))


def list_languages() -> list[Language]:
    """Return the server's languages that have an ID, sorted by name."""
    defined = [_define_language(p, p.judge0) for p in iter_presets() if p.judge0]
    return sorted([*_SPECIAL_LANGUAGES, *defined], key=lambda language: language.title.lower())


def find_language(id_: int | None) -> Language | None:
    """Return the server's language with this ID, or None."""
    if id_ == UNKNOWN_ALIAS_ID:
        return PYTHON_FOR_ML
    for language in _SPECIAL_LANGUAGES:
        if id_ in language.ids:
            return language
    for preset in iter_presets():
        if preset.judge0 and id_ in preset.judge0.ids:
            return _define_language(preset, preset.judge0)
    return None


def get_language(id_: int) -> Language:
    """Return the server's language with this ID. Raises NotFound."""
    if (language := find_language(id_)) is None:
        raise NotFound(f"There is no language with the ID {id_}.")
    return language


def language_name(language: Language, versions: dict[str, list[str]]) -> str:
    """Return a language's display name with its default version, or with "missing" if none is installed."""
    return language.title.replace("{}", (language.runner.list_versions(versions) or ["missing"])[0])

"""Typed access to the YAML files of a problem package. Every error names the file and the key."""

from __future__ import annotations

import difflib
import math
import re
from collections.abc import Collection, Mapping
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from accord.client.files.case_directories import list_directory
from accord.client.files.nesting import TooDeep, parse_nested
from accord.client.files.text import read_text

if TYPE_CHECKING:
    from yaml import MappingNode, ScalarNode

_OVERRIDES_PATTERN = re.compile(r"accord\.ya?ml(\.txt)?", re.IGNORECASE)
_MAX_YAML_VALUES = 1_000_000
"""The most values in one YAML file. Aliases can make a small file expand to any number."""


def load_yaml(path: Path, *, as_text: bool = False) -> dict[str, Any]:
    """Safely load a YAML mapping; a missing file gives an empty one. Raises ValueError if it is invalid.

    With ``as_text``, each value stays as it is written, so ``no`` and ``010`` do not become False and 8.
    """
    import yaml

    if not path.is_file():
        return {}
    text = read_text(path)
    try:
        document = parse_nested(partial(yaml.load, Loader=_make_loader(as_text=as_text)), text)
    except yaml.MarkedYAMLError as error:
        line = error.problem_mark.line + 1 if error.problem_mark else 1
        raise ValueError(f"{path} is not valid YAML. Line {line}: {error.problem}.") from error
    except TooDeep as error:  # an alias can also make a value contain itself
        raise ValueError(f"{path}: {error}. Remove its aliases, or nest it less.") from error
    except (yaml.YAMLError, ValueError) as error:
        raise ValueError(f"{path} is not valid YAML: {error}.") from error
    if _has_too_many_values(document):
        raise ValueError(f"{path} has more than {_MAX_YAML_VALUES} values. Remove its aliases.")
    if document is None or isinstance(document, dict):
        return {str(key): value for key, value in (document or {}).items()}
    raise ValueError(f"{path} must be a YAML mapping, such as name: Two sums.")


def _make_loader(*, as_text: bool) -> Any:
    import yaml

    base: Any = yaml.BaseLoader if as_text else yaml.SafeLoader

    class Loader(base):  # type: ignore[misc]  # the base class is chosen at run time
        def compose_mapping_node(self, anchor: str | None) -> MappingNode:
            node: MappingNode = super().compose_mapping_node(anchor)
            _check_keys(node)
            return node

    return Loader


def _check_keys(mapping: MappingNode) -> None:
    """Raise MarkedYAMLError for a key whose value, or another key's, would get lost."""
    import yaml

    seen = set()
    for key, value in mapping.value:
        if not isinstance(key, yaml.ScalarNode):
            continue

        problem = ""
        if key.value in seen:
            problem = f"{key.value[:100]} is given twice. Join the two, or remove one"
        elif mapping.flow_style and isinstance(value, yaml.ScalarNode) and _is_absent(value):
            problem = (
                f"{key.value[:100]} has no value. Write a number with a point, and a space after "
                "each colon, as in limits: {cpu: 1.5}"
            )
        if problem:
            raise yaml.MarkedYAMLError(problem=problem, problem_mark=key.start_mark)
        seen.add(key.value)


def _is_absent(value: ScalarNode) -> bool:
    return not value.value and not value.style  # quotes give it a style


def find_overrides(root: Path) -> Path:
    """Return the path of a package's ``accord.yaml``, however it is spelled. Raises ValueError for two."""
    paths = [path for path in list_directory(root) if _OVERRIDES_PATTERN.fullmatch(path.name)]
    if len(paths) > 1:
        raise ValueError(f"{paths[0]} and {paths[1].name} both have settings. Remove one.")
    return paths[0] if paths else root / "accord.yaml"


def _has_too_many_values(document: object) -> bool:
    pending = [document]
    count = 0
    while pending and count <= _MAX_YAML_VALUES:
        value = pending.pop()
        if isinstance(value, dict | list | tuple):
            pending += value.values() if isinstance(value, dict) else value
            count += len(value)
    return count > _MAX_YAML_VALUES


class PackageSettings:
    """A mapping from a file. A key without a value counts as missing. The getters raise ValueError."""

    def __init__(self, values: Mapping[Any, Any], location: str) -> None:
        self.values = {str(key): value for key, value in values.items() if value is not None}
        self._keys = [*map(str, values)]
        self.location = location

    @classmethod
    def load(cls, path: Path) -> PackageSettings:
        return cls(load_yaml(path), str(path))

    def __contains__(self, key: str) -> bool:
        return key in self.values

    def error(self, key: str, message: str) -> ValueError:
        """Return the error "FILE: KEY MESSAGE."."""
        return ValueError(f"{self.location}: {key} {message}.")

    def reject_unknown(self, known: Collection[str]) -> None:
        """Raise ValueError for the first key that is not among ``known``."""
        for key in self._keys:
            if key not in known:
                raise self.error(key, f"is not a key of this format. {suggest(key, known)}")

    def section(self, key: str) -> PackageSettings:
        """Return a nested mapping."""
        value = self.values.get(key, {})
        if not isinstance(value, Mapping):
            raise self.error(key, "must be a mapping of keys to values")
        return PackageSettings(value, f"{self.location}, {key}")

    def text(self, key: str, default: str = "") -> str:
        value = self.values.get(key, default)
        if isinstance(value, list | dict):
            raise self.error(key, "must be a single value")
        return str(value)

    def flag(self, key: str) -> bool:
        value = self.values.get(key, False)
        if not isinstance(value, bool):
            raise self.error(key, "must be true or false")
        return value

    def choice(self, key: str, choices: Collection[str], default: str) -> str:
        if (value := self.text(key, default)) not in choices:
            raise self.error(key, f"must be one of {', '.join(choices)}, not {value}")
        return value

    def words(self, key: str, choices: Collection[str] | None = None) -> tuple[str, ...]:
        """Return the items of a list, or the words of a string.

        >>> settings = PackageSettings({"a": "custom score", "b": ["x y", 1]}, "problem.yaml")
        >>> settings.words("a"), settings.words("b"), settings.words("c")
        (('custom', 'score'), ('x y', '1'), ())
        """
        value = self.values.get(key, [])
        items = value if isinstance(value, list) else self.text(key).split()
        if any(isinstance(item, list | dict) for item in items):
            raise self.error(key, "must be a list of strings")
        for word in map(str, items):
            if choices is not None and word not in choices:
                raise self.error(key, f"cannot contain {word}. {suggest(word, choices)}")
        return tuple(map(str, items))

    def number(self, key: str, default: float = 0.0, *, minimum: float = 0.0) -> float:
        """Return a finite number of at least ``minimum``."""
        if key not in self:
            return default
        try:
            value = float(self.text(key))
        except ValueError:
            value = math.nan
        if not minimum <= value < math.inf:
            raise self.error(key, f"must be a number of at least {minimum:g}, not {self.text(key)}")
        return value

    def interval(self, key: str) -> tuple[float | None, float | None]:
        """Return the bounds of a range.

        A single number is both bounds. An infinite or missing bound is None.
        """
        words = self.words(key) or ("-inf", "inf")
        try:
            low, high = map(float, words * 2 if len(words) == 1 else words)
        except ValueError:
            low = high = math.nan
        if not low <= high:
            raise self.error(key, "must be the lowest and the highest score, such as 0 100")
        return None if math.isinf(low) else low, None if math.isinf(high) else high


def suggest(word: str, known: Collection[str]) -> str:
    """Return advice on an unknown word, without a final period."""
    matches = difflib.get_close_matches(word, known, 1)
    return f"Change it to {matches[0]}, or remove it" if matches else f"Use {', '.join(known)}"

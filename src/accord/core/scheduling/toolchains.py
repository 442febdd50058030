"""Decide which toolchain compiles and runs a program.

A task names a language and, in ``requires.language_version``, a selector. The selectors ``host`` and
``any`` request the executor's own toolchain.

The pins of a problem or a batch give its later tasks the same toolchains, even if newer toolchains or
executors have been added since.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Collection, Iterable, MutableMapping, Sequence

import msgspec

from accord.core.model.errors import Invalid
from accord.core.model.languages import ANY_HOST, HOST_SELECTORS, PRESETS, get_preset
from accord.core.model.result import SHORT_DIGEST_CHARS, ToolchainInfo
from accord.core.model.spec import Spec, Toolchain, auxiliary_programs, languages_of
from accord.core.scheduling.executor import (
    Executor,
    extract_version,
    host_selector,
    matches_version,
    own_executors,
    toolchain_for,
)
from accord.core.scheduling.matching import accepts_work, class_from_spec, is_in_pool, satisfies
from accord.core.scheduling.pools import SHARED

Pins = MutableMapping[str, ToolchainInfo]
"""The pinned toolchains by ``pin_key``."""

replace = msgspec.structs.replace


def pin_key(language: str, selector: str) -> str:
    return f"{language}@{selector}" if selector else language


def select_installed(
    language: str,
    selector: str,
    installed: Sequence[Toolchain],
    has_host_toolchain: Callable[[str, str], bool],
) -> Toolchain | None:
    """Return the installed toolchain for a selector, or None if a host toolchain is to be used.

    ``installed`` has the newest first. The order of preference is: an exact match of name or
    digest; a toolchain installed under the language's plain name; a host toolchain; a toolchain
    installed with a version in its name. So installing ``java@21`` changes nothing for tasks that
    already had a Java.
    """
    if selector in HOST_SELECTORS:
        return None
    candidates = [toolchain for toolchain in installed if toolchain.language == language]
    for toolchain in candidates:
        is_digest = len(selector) >= SHORT_DIGEST_CHARS and toolchain.digest.startswith(selector)
        if is_digest or toolchain.variant == selector:
            return toolchain
    matching = [
        toolchain
        for toolchain in candidates
        if not toolchain.is_named_variant and matches_version(toolchain.version, selector)
    ]
    for toolchain in matching:
        if not toolchain.variant:
            return toolchain
    return matching[0] if matching and not has_host_toolchain(language, selector) else None


class ToolchainChooser:
    """Chooses among the ``installed`` toolchains, newest first, and the host toolchains of the
    executors that are not volunteers'. With ``pool``, only the executors that take its work count.
    """

    def __init__(
        self,
        installed: Sequence[Toolchain],
        list_executors: Callable[[], Iterable[Executor]],
        min_isolation: str,
        pool: str | None = None,
    ) -> None:
        self._pool = pool
        self._installed = installed
        self._list_executors = list_executors
        self._min_isolation = min_isolation

    @functools.cached_property
    def _executors(self) -> list[Executor]:
        """The executors that are not volunteers'. They are listed on first use, because most
        choices do not need them.
        """
        executors = own_executors(self._list_executors())
        return [e for e in executors if self._pool is None or is_in_pool(e, self._pool)]

    @property
    def has_executors(self) -> bool:
        return bool(self._executors)

    def bind(self, spec: Spec, pins: Pins | None = None) -> Spec:
        """Return the spec with the toolchains of its program and its checkers.

        ``pins`` are those of the task's problem or batch, and new ones are added to them. Raises Invalid if
        a language is unknown, or a pinned toolchain has been removed.
        """
        spec = unbind(spec)
        toolchain = None
        if spec.language and not spec.has_own_toolchain:
            toolchain = self._choose(spec, spec.language, spec.requires.language_version, pins)

        fields_by_language = {
            language: f"{path}.language"
            for path, program in auxiliary_programs(spec).items()
            for language in languages_of(program)
        }
        languages = set(fields_by_language)
        checker_selectors = spec.case_pack.checker_selectors if spec.case_pack else {}
        if spec.case_pack:
            languages.update(spec.case_pack.checker_languages)

        checker_toolchains = {}
        for language in sorted(languages):
            try:
                chosen = self._choose(spec, language, checker_selectors.get(language, ""), pins)
            except Invalid as error:
                error.fields["field"] = fields_by_language.get(language, "language")
                raise
            # A checker is never tied to one host toolchain, because it must run on whichever
            # executor runs the program.
            if chosen and chosen.is_installed:
                checker_toolchains[language] = chosen

        if toolchain is None and not checker_toolchains:
            return spec
        return replace(spec, toolchain=toolchain, checker_toolchains=checker_toolchains)

    def select(self, language: str, selector: str) -> ToolchainInfo | None:
        """Return the toolchain that a new problem would get, or None if none matches."""
        installed = select_installed(language, selector, self._installed, self._has_host_toolchain)
        if installed:
            return installed.info
        return _find_most_common(self._executors, language, selector)

    def is_available(self, pinned: ToolchainInfo) -> bool:
        """Return whether a pinned toolchain is still installed, or an executor still has it."""
        if pinned.digest:
            return self._find_installed(pinned) is not None
        # Without any online executor, as during a restart, the last known ones count.
        executors = list(filter(accepts_work, self._executors)) or self._executors
        return not executors or bool(
            _find_most_common(executors, pinned.language, host_selector(pinned))
        )

    def list_names(self) -> set[str]:
        """Return the names of all toolchains, such as cpp and python@pypy."""
        names = {name for executor in self._executors for name in executor.info.languages}
        return names | {toolchain.name for toolchain in self._installed}

    def _choose(
        self, spec: Spec, language: str, selector: str, pins: Pins | None
    ) -> Toolchain | None:
        key = pin_key(language, selector)
        if pins is not None and key in pins:
            return self._load_pinned(spec, pins[key])
        installed = select_installed(language, selector, self._installed, self._has_host_toolchain)
        if installed is None and language not in PRESETS:
            self._refuse_custom_language(language, selector)
        if pins is None:
            return installed
        chosen = installed.info if installed else self._choose_host(spec, language, selector)
        if chosen is None:
            return None
        pins[key] = chosen
        return self._load_pinned(spec, chosen)

    def _choose_host(self, spec: Spec, language: str, selector: str) -> ToolchainInfo | None:
        """Return the host toolchain to pin. It has no version if any that matches the selector will do."""
        # Pin no exact version if the selector allows any, if volunteers' diverse machines may run
        # the task, or if a batch asks for a version prefix.
        if selector == ANY_HOST or spec.public or (selector[:1].isdigit() and not spec.problem):
            is_present = self._has_host_toolchain(language, selector)
            return ToolchainInfo(name=language) if is_present else None
        needs = replace(class_from_spec(spec, "", self._pool or SHARED), checker_languages=())
        suitable = [e for e in self._executors if satisfies(e, needs, self._min_isolation)]
        quorum = 1 if spec.redundancy.distinct == "none" else spec.redundancy.min_quorum
        # A task's quorum may need several executors. If no version is on enough executors, none is pinned,
        # and results from different versions are compared.
        return _find_most_common(suitable, language, selector, quorum)

    def _load_pinned(self, spec: Spec, pinned: ToolchainInfo) -> Toolchain | None:
        if not pinned.digest:
            return Toolchain(name=pinned.name, version=pinned.version) if pinned.version else None
        if installed := self._find_installed(pinned):
            return installed
        if spec.problem:
            raise Invalid(explain_missing_pin(spec.problem.name, pinned), field="language")
        raise Invalid(
            f"This batch uses the toolchain {pinned}, which has been removed. Submit a new batch, or "
            "name another toolchain as LANGUAGE@VERSION. To add one: accord language install "
            f"{_format_install_argument(pinned)}",
            field="language",
        )

    def _find_installed(self, pinned: ToolchainInfo) -> Toolchain | None:
        return next((t for t in self._installed if t.info == pinned), None)

    def _has_host_toolchain(self, language: str, selector: str) -> bool:
        return any(toolchain_for(e.info.languages, language, selector) for e in self._executors)

    def _refuse_custom_language(self, language: str, selector: str) -> None:
        """Raise Invalid. No executor can have a host toolchain for a language that is not built in."""
        names = sorted({t.name for t in self._installed if t.language == language})
        if not names:
            raise Invalid(f"Use the name {get_preset(language).name}.", field="language")
        raise Invalid(
            f"There is no toolchain {pin_key(language, selector)}. Use {' or '.join(names)}, or add "
            "it with: accord language install",
            field="language",
        )


def unbind(spec: Spec) -> Spec:
    """Return the spec as it was submitted, without the toolchains that were chosen for it."""
    if spec.toolchain is None and not spec.checker_toolchains:
        return spec
    return replace(spec, toolchain=None, checker_toolchains={})


def explain_missing_pin(problem: str, pinned: ToolchainInfo) -> str:
    """Say that a problem's toolchain is gone, and how to replace it."""
    return (
        f"The problem uses the toolchain {pinned}, which is gone. Its owner can choose another: "
        f"accord problem toolchain {problem} {pinned.language}=default (or a version). To add one: "
        f"accord language install {_format_install_argument(pinned)}"
    )


def _format_install_argument(toolchain: ToolchainInfo) -> str:
    """Return the argument of ``accord language install`` that installs this toolchain again.

    A language that is not built in needs its TOML file, because its definition is deleted with its
    last toolchain.
    """
    if toolchain.language in PRESETS:
        return toolchain.name
    return pin_key("FILE.toml", toolchain.variant)


def _find_most_common(
    executors: Collection[Executor], language: str, selector: str, min_executors: int = 1
) -> ToolchainInfo | None:
    """Return the matching host toolchain whose executors can run the most tasks at once, or None.

    Offline executors count only if no online one has a match.
    """
    matches = [
        (executor, ToolchainInfo(name=name, version=executor.info.languages[name]))
        for executor in executors
        if (name := toolchain_for(executor.info.languages, language, selector))
    ]
    online = [(executor, toolchain) for executor, toolchain in matches if accepts_work(executor)]
    slots: dict[str, list[int]] = {}
    toolchains = {}
    for executor, toolchain in online or matches:
        version = host_selector(toolchain)
        toolchains[version] = toolchain
        slots.setdefault(version, []).append(executor.info.slots)
    usable = sorted(version for version in slots if len(slots[version]) >= min_executors)
    return toolchains[max(usable, key=lambda version: sum(slots[version]))] if usable else None


def describe_host_differences(
    executors: Iterable[Executor], installed: Iterable[Toolchain]
) -> list[str]:
    """Return a warning for each host toolchain whose version differs between executors, unless an
    installed one replaces it.
    """
    holders: dict[str, dict[str, list[str]]] = {}
    for executor in filter(accepts_work, own_executors(executors)):
        for name, version in executor.info.languages.items():
            by_version = holders.setdefault(name, {})
            by_version.setdefault(extract_version(version), []).append(executor.name)
    sentences = []
    for name in sorted(holders.keys() - {toolchain.name for toolchain in installed}):
        if len(holders[name]) > 1:
            places = "; ".join(
                f"{version} on {_abbreviate(sorted(names))}"
                for version, names in sorted(holders[name].items())
            )
            sentences.append(
                f"Executors differ in {name}: {places}. To give all the same: accord language "
                f"install {name}"
            )
    return sentences


def _abbreviate(names: Sequence[str]) -> str:
    return ", ".join(names) if len(names) <= 3 else f"{names[0]} and {len(names) - 1} others"

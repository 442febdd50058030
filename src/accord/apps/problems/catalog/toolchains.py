"""The toolchains of a problem: what its owner has chosen, and what submitters can choose from."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from accord.apps.problems.model.problem import (
    LanguageChoice,
    LanguageChoices,
    ProblemVersion,
    apply_problem,
    make_problem_ref,
    selector_for,
    update_record,
)
from accord.core.model.errors import Invalid
from accord.core.model.languages import DEFAULT_SELECTOR, install_hint
from accord.core.model.result import ToolchainInfo
from accord.core.model.spec import Spec, Step
from accord.core.model.task import NewTask
from accord.core.scheduling.executor import toolchain_language
from accord.core.scheduling.toolchains import ToolchainChooser, pin_key


def merge_toolchains(
    new: ProblemVersion, previous: ProblemVersion | None, chooser: ToolchainChooser
) -> ProblemVersion:
    """Return ``new``, plus the toolchain choices of ``previous`` that it does not override.

    Raises Invalid if a chosen toolchain does not exist, or conflicts with the problem's environment.
    """
    changes = dict(new.toolchains)
    for language, selector in _assign_language_version(new, chooser).items():
        if changes.get(language, DEFAULT_SELECTOR) == DEFAULT_SELECTOR:
            changes[language] = selector

    environment = new.environment
    for name, selector in changes.items():
        language = toolchain_language(name)
        field = f"toolchains.{name}"
        if selector == DEFAULT_SELECTOR:
            continue
        if environment and environment.decides_toolchain(language):
            raise Invalid(
                f"The environment {environment.name} decides the toolchain for {language}. Remove {field}.",
                field=field,
            )
        # Without any executor, nothing is known about host toolchains yet.
        if chooser.has_executors and chooser.select(language, selector) is None:
            wanted = pin_key(language, selector)
            raise Invalid(f"There is no toolchain {wanted}. {install_hint(wanted)}", field=field)

    merged = {**(previous.toolchains if previous else {}), **changes}
    return replace(
        new,
        toolchains={name: value for name, value in merged.items() if value != DEFAULT_SELECTOR},
        requires=replace(new.requires, language_version=""),
    )


def _assign_language_version(new: ProblemVersion, chooser: ToolchainChooser) -> dict[str, str]:
    """Map each language to which the problem's ``requires.language_version`` applies to that version.

    If several languages are allowed, it applies only to those that have such a version: asking for 12
    selects GCC 12, but does not require a Python 12. Raises Invalid if none has it.
    """
    selector = new.requires.language_version
    if not selector or (new.environment and new.environment.image):
        return {}
    allowed = {toolchain_language(name) for name in new.languages or chooser.list_names()}
    languages = [
        name for name in allowed if len(new.languages) == 1 or chooser.select(name, selector)
    ]
    if not languages:
        raise Invalid(
            f"No language has the version {selector}. Name the language, as in "
            f'"toolchains": {{"cpp": "{selector}"}}. To add a version: accord language install',
            field="requires.language_version",
        )
    return dict.fromkeys(sorted(languages), selector)


def find_replaced_pins(
    changes: Mapping[str, str], pins: Mapping[str, ToolchainInfo], chooser: ToolchainChooser
) -> list[str]:
    """Return the keys of the pins that the owner's ``changes`` remove.

    A pin is removed if it is reset to the default, or if its language is changed and its toolchain is
    no longer available.
    """
    languages = set(map(toolchain_language, changes))
    return [
        key
        for key, pinned in pins.items()
        if changes.get(key) == DEFAULT_SELECTOR
        or (pinned.language in languages and not chooser.is_available(pinned))
    ]


def make_pinning_task(version: ProblemVersion, choice: str) -> NewTask:
    """Return a submission without source code, which serves only to pin a toolchain.

    ``choice`` is ``LANGUAGE`` or ``LANGUAGE@VARIANT``.
    """
    language, _, variant = choice.partition("@")
    spec = Spec(language=language, execute=Step(command=(), limits=version.limits))
    problem = update_record(make_problem_ref(version), variant=variant)
    return NewTask(user=version.owner, spec=apply_problem(spec, version, problem))


def list_choices(
    version: ProblemVersion, pins: Mapping[str, ToolchainInfo], chooser: ToolchainChooser
) -> LanguageChoices:
    """Return the allowed languages and variants that have a toolchain, or had one."""
    names = chooser.list_names() | {pinned.name for pinned in pins.values()}
    names |= set(map(toolchain_language, names))

    choices = []
    for name in sorted(version.languages or names):
        language, _, variant = name.partition("@")
        # Offer other versions of a language only if the owner lists them. Otherwise a submitter
        # could use one to bypass the toolchain that the problem has pinned.
        is_other_version = variant[:1].isdigit() or (variant and language in version.toolchains)
        if is_other_version and not version.languages:
            continue

        environment = version.environment
        is_decided = environment and environment.decides_toolchain(language)
        if environment and is_decided and (variant or not environment.host_python):
            continue

        selector = selector_for(version, language, variant)
        pinned = pins.get(pin_key(language, selector))
        if toolchain := pinned or chooser.select(language, selector):
            is_available = pinned is None or chooser.is_available(pinned)
            choices.append(
                LanguageChoice(
                    language=name,
                    toolchain=toolchain,
                    pinned=pinned is not None or name in version.toolchains,
                    available=is_available,
                )
            )
    return LanguageChoices(tuple(choices))

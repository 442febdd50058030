"""The docs match the code."""

import re
from typing import Any

import pytest
import typer

from accord.core.lifecycle.status import OPEN_STATUSES, Reason, Status
from accord.core.model.replica import Outcome, ReplicaState
from accord.core.model.result import ErrorClass, Verdict
from accord.core.model.spec import ISOLATION_LEVELS
from accord.entrypoints.cli import build_app
from tests.support.paths import ROOT

PAGES = [
    ROOT / "README.md",
    ROOT / "CONTRIBUTING.md",
    ROOT / "CHANGELOG.md",
    ROOT / "SECURITY.md",
    ROOT / "tests" / "support" / "chaos" / "README.md",
    *sorted((ROOT / "docs").rglob("*.md")),
]
ARCHITECTURE = (ROOT / "docs" / "architecture.md").read_text(encoding="utf-8")
LIFECYCLE = (ROOT / "docs" / "explanation" / "task-lifecycle.md").read_text(encoding="utf-8")
STATES = (ROOT / "docs" / "reference" / "states.md").read_text(encoding="utf-8")


def diagram_after(after: str) -> str:
    """The first mermaid diagram after that sentence."""
    return LIFECYCLE.split(after, 1)[1].split("```mermaid", 1)[1].split("```", 1)[0]


@pytest.mark.parametrize("page", PAGES, ids=lambda p: str(p.relative_to(ROOT)))
def test_every_relative_link_resolves(page):
    text = re.sub(r"```.*?```", "", page.read_text(encoding="utf-8"), flags=re.DOTALL)
    for target in re.findall(r"\]\(([^)#\s]+)", text):
        if not re.match(r"[a-z]+:", target):
            assert (page.parent / target).exists(), f"{page.name} links to {target}"


@pytest.mark.parametrize("page", PAGES, ids=lambda p: str(p.relative_to(ROOT)))
def test_every_anchor_names_a_heading(page):
    text = re.sub(r"```.*?```", "", page.read_text(encoding="utf-8"), flags=re.DOTALL)
    for target, anchor in re.findall(r"\]\(([^):#\s]*)#([^)\s]+)\)", text):
        linked = (page.parent / target if target else page).read_text(encoding="utf-8")
        headings = re.findall(r"^#+ (.+)$", linked, flags=re.MULTILINE)
        anchors = {
            re.sub(r"[^\w -]", "", heading).lower().replace(" ", "-") for heading in headings
        }
        assert anchor in anchors, f"{page.name} links to {target}#{anchor}"


def test_every_command_that_is_named_exists():
    top = typer.main.get_command(build_app())
    sources = [*(ROOT / "src").rglob("*.py"), *(ROOT / "src").rglob("templates/*.html")]
    sources += [path for path in (ROOT / "deploy").rglob("*") if path.is_file()]
    sources += [ROOT / "Makefile", ROOT / "compose.yaml", ROOT / "examples" / "README.md"]
    for page in [*PAGES, *sources]:
        if page.name == "CHANGELOG.md":  # it names the commands of earlier versions
            continue
        text = page.read_text(encoding="utf-8")
        for words in re.findall(
            r"(?:^ *|[`'>]|[$|&:] |\$\(|=TOKEN |bin/|-m )accord((?: [a-z][a-z-]*\b)+)",
            text,
            re.MULTILINE,
        ):
            command: Any = top
            for word in words.split():
                if word in ("serve", "help", "version") or not hasattr(command, "commands"):
                    break
                assert word in command.commands, f"{page.name} names accord{words}"
                command = command.commands[word]


def test_no_glossary_term_is_defined_again():
    """Italics mark a definition, in docstrings as on pages."""
    glossary = (ROOT / "docs" / "glossary.md").read_text(encoding="utf-8")
    terms = "|".join(re.findall(r"\*\*(.+?)\*\*", glossary)).replace(" ", r"\s+")
    definition = re.compile(rf"(?<![\w*])\*(?:{terms})(?:e?s)?\*(?![\w*])", re.IGNORECASE)
    found = [
        f"{path.relative_to(ROOT)}: {term}"
        for path in [*PAGES, *(ROOT / "src").rglob("*.py")]
        for term in definition.findall(path.read_text(encoding="utf-8"))
    ]
    assert not found, "Use the glossary's meaning without defining it, or choose another word."


def test_every_file_that_the_architecture_names_exists():
    for path in re.findall(r"`(\w+/[\w/.]+)`", ARCHITECTURE):
        assert (ROOT / "src" / "accord" / path).exists() or (ROOT / path).exists(), path


def test_every_file_that_the_designs_name_exists():
    text = (ROOT / "docs" / "explanation" / "designs.md").read_text(encoding="utf-8")
    paths = re.findall(r"`(\w+/[\w/]+\.\w+)`", text)
    assert paths
    assert [path for path in paths if not (ROOT / "src" / "accord" / path).exists()] == []


def test_every_status_is_in_the_diagram_and_final_ones_end_there():
    diagram_text = diagram_after("The status that users see")
    for status in Status:
        assert re.search(rf"\b{status}\b", diagram_text), f"{status} is not in the diagram"
        assert (f"{status} --> [*]" in diagram_text) == (status not in OPEN_STATUSES), (
            f"{status} --> [*]"
        )


def test_every_state_of_a_replica_is_in_the_diagram():
    diagram_text = diagram_after("A replica goes one way")
    for state in ReplicaState:
        assert state in diagram_text


@pytest.mark.parametrize("kind", [Status, Reason, Verdict, Outcome, ErrorClass])
def test_states_page_lists_every_value(kind):
    for value in kind:
        assert f"`{value}`" in STATES, f"docs/reference/states.md does not name {value}"


def test_final_statuses_are_marked_as_such():
    for status in Status:
        row = next(line for line in STATES.splitlines() if line.startswith(f"| `{status}` |"))
        assert (row.split("|")[2].strip() == "yes") == status.done


def test_the_isolation_levels_are_explained():
    text = (ROOT / "docs" / "explanation" / "sandbox.md").read_text(encoding="utf-8")
    for level in ISOLATION_LEVELS:
        if level.startswith("bwrap"):
            assert f"`{level}`" in text


def test_every_rule_cited_in_core_is_documented():
    stated = set()
    for match in re.finditer(
        r"\*\*([A-Z]\d+)(?:[-,]\s?([A-Z]\d+))*\*\*",
        (ROOT / "docs/reference/redundancy.md").read_text(encoding="utf-8"),
    ):
        ends = [int(n) for n in re.findall(r"\d+", match[0])]
        stated |= {f"{match[1][0]}{n}" for n in range(ends[0], ends[-1] + 1)}
    for module in (ROOT / "src/accord/core").rglob("*.py"):
        for rule in re.findall(r"\b[Rr]ules? ([STRVAF]\d+)", module.read_text(encoding="utf-8")):
            assert rule in stated, (
                f"{module.name} cites {rule}, which docs/reference/redundancy.md does not state"
            )


def test_every_test_that_the_threat_model_names_exists():
    text = (ROOT / "docs" / "threat-model.md").read_text(encoding="utf-8")
    links = re.findall(r'\]\((\.\./tests/\S+) "(\w+)"\)', text)
    assert len(links) == text.count("../tests/")
    for path, name in links:
        assert f"def {name}(" in (ROOT / "docs" / path).read_text(encoding="utf-8"), name

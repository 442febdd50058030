"""Names the command or option that a user probably meant. The guess is never run."""

from __future__ import annotations

import itertools
import shlex
from collections.abc import Sequence
from difflib import get_close_matches

_MAX_SUGGESTIONS = 4
_MIN_SIMILARITY = 0.75
_OTHER_NAMES = {
    "batch cancel": "cancel",
    "batch delete": "delete",
    "batch get": "get",
    "batch retry": "retry",
    "config list": "config show",
    "course add": "course create, accord course member add, or accord course assignment set",
    "course assignment create": "course assignment set",
    "down": "cluster down. To stop accord up, press Ctrl-C in its terminal",
    "problem create": "problem init",
    "server": "up",
    "start": "up",
    "stop": "cancel for a task. To stop accord up, press Ctrl-C in its terminal",
    "user create": "token create --user NAME",
    "version": "--version",
    "workspace cp": "workspace exec ID 'cat > FILE' < FILE, or accord workspace exec ID cat FILE > FILE",
    "workspace fork": "workspace snapshot, and then accord workspace create",
    "workspace get": "workspace exec ID cat FILE > FILE",
    "workspace upload": "workspace exec ID 'cat > FILE' < FILE",
}
"""The commands whose name cannot be derived from the guess, by the first words of the guess."""
_SYNONYMS = {
    "create": "add init new submit push install",
    "delete": "del destroy forget purge remove revoke rm uninstall unset",
    "list": "ls ps",
    "show": "describe get info inspect status view",
    "set": "edit update",
    "get": "download",
    "cancel": "kill",
    "logs": "log output",
    "run": "exec execute",
    "env": "environment",
    "language": "lang",
    "member": "student",
}
"""The words that mean the same as a standard word, here or in other programs."""
_STANDARD_WORDS = {word: standard for standard, text in _SYNONYMS.items() for word in text.split()}
_OPTION_SYNONYMS = {
    "--closes": "--deadline --due",
    "--drop": "--require-solution",
    "--for": "--student --user",
    "--from": "--csv --file --roster",
    "--stdin": "--in --input",
    "--wall": "--time --time-limit --timeout",
}


def suggest_option(guess: str, options: Sequence[str]) -> str | None:
    """Return which of a command's options means the same as an unknown one, or is spelled like it.

    >>> suggest_option("--input", ["--cpu", "--stdin"]), suggest_option("--input", ["--cpu"])
    ('--stdin', None)
    """
    synonyms = [option for option in options if guess in _OPTION_SYNONYMS.get(option, "").split()]
    longer = [option for option in options if option.startswith(guess) and len(guess) > len("--x")]
    similar = get_close_matches(guess, options, 1, _MIN_SIMILARITY)
    return next(iter([*synonyms, *longer, *similar]), None)


def suggest_command(argv: Sequence[str], names: Sequence[str]) -> str | None:
    """Return a sentence of advice for arguments that no command accepts, or None if there is none.

    ``names`` are all commands, without the word ``accord``.

    >>> suggest_command(["batch", "ls"], ["list", "batch list"])
    "There is no command 'batch ls'. Use: accord batch list"
    """
    words = list(itertools.takewhile(lambda word: not word.startswith("-"), argv))
    known = _count_known_words(words, names)
    if known == len(words):
        return None
    guess = words[: known + 1]
    if not known and ("." in guess[0] or "/" in guess[0]):
        return f"To run a program, use: accord run {shlex.quote(guess[0])}"
    if " ".join(words[:known]) in names:  # a whole command, so it may be VERB NOUN
        suggestions = _match_words(guess, names) if known == 1 else []
    else:
        suggestions = _find_similar(words[: known + 2], guess, names)
        if not suggestions:
            return _list_verbs(guess, names)
    commands = ", or ".join(f"accord {name}" for name in suggestions[:_MAX_SUGGESTIONS])
    return f"There is no command {' '.join(guess)!r}. Use: {commands}" if commands else None


def _count_known_words(words: Sequence[str], names: Sequence[str]) -> int:
    """Return how many of the first words are those of a command."""
    return max(
        count
        for count in range(len(words) + 1)
        if any(name.split()[:count] == words[:count] for name in names)
    )


def _list_verbs(guess: Sequence[str], names: Sequence[str]) -> str:
    *noun, _ = guess
    verbs = {n.split()[len(noun)]: None for n in names if n.split()[: len(noun)] == noun}
    advice = f"Choose from: {', '.join(verbs)}" if noun else "See: accord --help"
    return f"There is no command {' '.join(guess)!r}. {advice}"


def _find_similar(words: list[str], guess: list[str], names: Sequence[str]) -> list[str]:
    """Return the commands that resemble ``guess``. ``words`` adds the next argument, if any."""
    standard = [_standardize(word, names) for word in guess]
    other_name = _OTHER_NAMES.get(" ".join(guess)) or _OTHER_NAMES.get(" ".join(standard))
    if other_name:
        longer = " ".join([other_name, *words[len(guess) :]])
        return [longer if longer in names else other_name]
    if standard == ["task"]:  # the verbs at the top are those of tasks
        return _match_words(words[1:], names) or ["list"]
    if matches := _match_words(words, names) or _match_words(guess, names):
        return matches
    prefixes = {" ".join(name.split()[: len(guess)]) for name in names}
    siblings = {p.split()[-1]: p for p in prefixes if p.split()[:-1] == guess[:-1]}
    return [siblings[w] for w in get_close_matches(guess[-1], siblings, 1, _MIN_SIMILARITY)]


def _match_words(words: Sequence[str], names: Sequence[str]) -> list[str]:
    """Return the commands that contain the words in any order. A noun alone means its list."""
    for convert in (_make_singular, _standardize):
        wanted = {convert(word, names) for word in words}
        parts = {name: [convert(word, names) for word in name.split()] for name in names}
        matches = [name for name in names if wanted and wanted <= set(parts[name])]
        if exact := [name for name in matches if set(parts[name]) - wanted <= {"list"}]:
            return exact
        verbs = [name for name in matches if parts[name][-1] in wanted]
        if best := verbs or [name for name in matches if parts[name][-1] == "list"]:
            return best
    return []


def _make_singular(word: str, names: Sequence[str]) -> str:
    known = {"task", *_STANDARD_WORDS, *" ".join(names).split()}
    forms = (word, word.removesuffix("s"), word.removesuffix("es"))
    return next((form for form in forms if form in known), word)


def _standardize(word: str, names: Sequence[str]) -> str:
    singular = _make_singular(word, names)
    return _STANDARD_WORDS.get(singular, singular)

"""What a test changes in its process, and a program in the same process would notice.

These are patches of modules and classes, the standard streams, environment variables, the working directory
and seeded random numbers. They go to the program with the next message. Nothing of the kind comes back,
because the program could then change what the test relies on.
"""

from __future__ import annotations

import builtins
import os
import sys
from posix import getcwd

TYPE_CHECKING = False
if TYPE_CHECKING or __package__:
    from accord.sandbox.guest.runtime.accord_analysis import TEST_FRAMEWORKS
    from accord.sandbox.guest.runtime.accord_objects import is_handle
    from accord.sandbox.guest.runtime.accord_values import is_plain
else:
    from accord_analysis import TEST_FRAMEWORKS
    from accord_objects import is_handle
    from accord_values import is_plain
if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator
    from typing import Any

globals()["__builtins__"] = dict(vars(builtins))  # tests patch the real ones

_MISSING = object()
_OUTPUT_STREAMS = ("stdout", "stderr")
_ASSIGNED_ATTRIBUTES = ((sys, "stdin"), *((builtins, name) for name in ("input", "open", "print")))
_PATCHING_MODULES = ("unittest.mock", "mock.mock", "_pytest.monkeypatch")
_PRIVATE_VARIABLE_PREFIX = b"PYTEST_"
"""One holds the name of the test."""
_GENERATORS = {"random": ("getstate", "setstate"), "numpy.random": ("get_state", "set_state")}


class Patches:
    """Watches the test's process. Create it before the test runs.

    Args:
        words: the words in the tests' source, which tell what is worth watching.
        is_own: returns whether the tests have defined a class or module.
        reject: is told of a patch that cannot be passed on, in words that complete "The test …".
    """

    def __init__(
        self, words: Collection[str], is_own: Callable[[Any], bool], reject: Callable[[str], None]
    ) -> None:
        self._is_own, self._reject = is_own, reject
        self._attributes: dict[tuple[int, str], list[Any]] = {}
        """[owner, name, original value, last sent value], by the owner's id and the name."""
        for owner, name in (*_ASSIGNED_ATTRIBUTES, *((sys, name) for name in _OUTPUT_STREAMS)):
            self._watch(owner, name)
        self._variables: dict[bytes, bytes] = os.environb._data  # type: ignore[attr-defined]
        self._sent_variables = self._own_variables = dict(self._variables)
        self._own_argv = list(sys.argv)
        """Like the variables that the test starts with, it is not for the program, which has its own."""
        self._sent_settings = self._read_settings()
        self._sent_states: dict[str, Any] = {}
        """By the name of each module whose generator the test has seeded."""
        if not {"patch", "monkeypatch", "mocker", "setattr"}.isdisjoint(words):
            builtins.setattr = self._intercept(setattr)
            builtins.delattr = self._intercept(delattr)
        if not {"seed", "setstate", "set_state"}.isdisjoint(words):
            for module in ("random", *["numpy.random"] * ("numpy" in words or "np" in words)):
                self._intercept_seeding(module)

    def _watch(self, owner: Any, name: str) -> None:
        original = vars(owner).get(name, _MISSING)
        self._attributes.setdefault((id(owner), name), [owner, name, original, original])

    def _intercept(self, change: Callable[..., None]) -> Callable[..., None]:
        """Wrap ``setattr`` or ``delattr``, through which every patching tool works."""

        def intercepted(owner: Any, name: str, /, *value: Any) -> None:
            caller = sys._getframe(1).f_globals.get("__name__")
            if caller in _PATCHING_MODULES or self._is_own(sys.modules.get(caller or "")):
                self._note_patch(owner, name, is_by_tool=caller in _PATCHING_MODULES)
            change(owner, name, *value)

        return intercepted

    def _note_patch(self, owner: Any, name: str, *, is_by_tool: bool) -> None:
        is_module, is_class = type(owner) is type(sys), issubclass(type(owner), type)
        home = owner if is_module or is_class else type(owner)
        package = str(home.__name__ if is_module else home.__module__).partition(".")[0]
        if is_handle(owner) or package in TEST_FRAMEWORKS or package.startswith("accord"):
            return
        if not is_class and (is_plain(owner) or isinstance(owner, BaseException)):
            return  # the program may have supplied it, to get the test run in its own process
        if owner is sys.modules["__main__"] or ((is_module or is_class) and not self._is_own(home)):
            self._watch(owner, name)
        elif is_by_tool and not self._is_own(home) and not callable(owner):
            self._reject(f"patches {name} of a single {home.__name__}")

    def _intercept_seeding(self, name: str) -> None:
        """Until a test seeds a generator, no program can tell it from its own."""
        try:
            module = __import__(name, fromlist=["seed"])
        except ImportError:  # the test will find that out itself
            return

        def intercept(seed: Callable[..., None]) -> Callable[..., None]:
            def intercepted(*args: Any, **kwargs: Any) -> None:
                self._sent_states[name] = None
                seed(*args, **kwargs)

            return intercepted

        for function in ("seed", _GENERATORS[name][1]):
            setattr(module, function, intercept(getattr(module, function)))

    def collect_changes(self) -> Iterator[tuple[Any, ...]]:
        """Yield the changes since the last call, as ``accord_program`` applies them."""
        for entry in self._attributes.values():
            owner, name, original, sent = entry
            if (value := vars(owner).get(name, _MISSING)) is not sent:
                entry[3] = value
                yield _describe_patch(owner, name, _MISSING if value is original else value)
        if self._variables != self._sent_variables:
            yield from self._collect_variables()
        if (settings := self._read_settings()) != self._sent_settings:
            yield from (new for new in settings if new not in self._sent_settings)
            self._sent_settings = settings
        for name, sent in self._sent_states.items():
            getter, setter = _GENERATORS[name]
            state = getattr(sys.modules[name], getter)()
            key = [part.tobytes() if hasattr(part, "tobytes") else part for part in state]
            if key != sent:
                self._sent_states[name] = key
                yield "call", name, setter, state

    def _collect_variables(self) -> Iterator[tuple[Any, ...]]:
        old, self._sent_variables = self._sent_variables, dict(self._variables)
        yield from (("unsetenv", name) for name in old.keys() - self._variables.keys())
        for name, value in self._variables.items() - old.items():
            if self._own_variables.get(name) == value:
                yield "resetenv", name
            elif not name.startswith(_PRIVATE_VARIABLE_PREFIX):
                yield "setenv", os.fsdecode(name), os.fsdecode(value)

    def _read_settings(self) -> tuple[tuple[Any, ...], ...]:
        """Return the changes that give the program this process's settings."""
        try:
            directory = getcwd()
        except FileNotFoundError:
            directory = "/"
        replacement = [] if sys.argv == self._own_argv else [list(sys.argv)]
        return ("call", "posix", "chdir", directory), ("patch", sys, "argv", *replacement)


def _describe_patch(owner: Any, name: str, value: Any) -> tuple[Any, ...]:
    """The test's ``__main__`` stands for the program's namespace, which None names."""
    if owner is sys and name in _OUTPUT_STREAMS and value is not _MISSING:
        return "capture", name
    owner = None if owner is sys.modules["__main__"] else owner
    return ("patch", owner, name) if value is _MISSING else ("patch", owner, name, value)

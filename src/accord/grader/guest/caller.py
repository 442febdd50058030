"""Makes a chunk of calls of a sample's function. This file runs in the sample's sandbox, beside ``main.py``.

``chunks.py`` is the test's half. Nothing here is trusted: a sample that replaces it can return other
results, and spend the time of all calls on one.
"""

from __future__ import annotations

import _pickle
import itertools
import marshal
import os
import sys
import time
from _blake2 import blake2b  # hashlib is slow to import

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, NoReturn

_MAX_CHUNK_SECONDS = 0.05
"""A chunk ends after this time, so that the test soon sees a wrong result of a slow sample."""
_MAX_CHUNK_BYTES = 1 << 18
_IMMUTABLE_TYPES = frozenset((bool, int, float, str, type(None)))
_WATCHDOG_FD = 3
_FULL_TIME = float("inf")
_reset_numbers = itertools.count()
_errors: list[BaseException] = []
_kept_results: list[Any] = []


def _reset_watchdog(seconds: float) -> None:
    """Have the executor stop this process after so long, or after the task's ``watchdog``. 0 means never.

    A timer in this process would not do: samples catch its exception, or block where it cannot be raised.
    """
    os.pwrite(_WATCHDOG_FD, b"%-15g %16d" % (seconds, next(_reset_numbers)), 0)


def accord_call_all(
    expression: str, request: bytes, *, wants_digests: bool
) -> tuple[list[Any], bool]:
    """Return the results of the first calls in a request, and whether the next call has raised an error.

    ``expression`` evaluates to the function. ``request`` is a marshalled list of (marshalled arguments,
    seconds). With ``wants_digests``, each result is kept, and its digest returned instead.
    """
    _kept_results.clear()
    results, has_raised = _call_all(expression, request)

    # Sending data is not the sample's time. But to describe other objects, the test runs their methods.
    _reset_watchdog(_FULL_TIME)
    if wants_digests:
        _kept_results.extend(results)
        results = list(map(_digest, results))
    if not has_raised and (all(results) if wants_digests else _is_plain_data(results)):
        _reset_watchdog(0)
    return results, has_raised


def accord_take_results() -> list[Any]:
    """Return the results for which the last request has returned digests."""
    return _kept_results.copy()


def _digest(result: Any) -> str:
    """Return what ``EvalPlusSuite.compute_digest`` does, or an empty string unless it is plain data."""
    try:
        return blake2b(marshal.dumps(result, 2), digest_size=12).hexdigest()
    except ValueError:
        return ""


def _is_plain_data(results: list[Any]) -> bool:
    try:
        marshal.dumps([result for result in results if type(result) not in _IMMUTABLE_TYPES])
    except ValueError:
        return False
    return True


def _call_all(expression: str, request: bytes) -> tuple[list[Any], bool]:
    function = compile(expression, "<entry point>", "eval")
    results: list[Any] = []
    size = 0
    deadline = time.monotonic() + _MAX_CHUNK_SECONDS

    for encoded, seconds in marshal.loads(request):  # noqa: S302 - from the test
        arguments = marshal.loads(encoded)  # noqa: S302 - from the test
        _reset_watchdog(seconds)
        try:
            results.append(eval(function, vars(_sample))(*arguments))  # noqa: S307 - sandboxed
        except BaseException as error:  # noqa: BLE001 - the test has it raised again
            _errors.append(error)
            return results, True

        if time.monotonic() > deadline:
            break
        if type(results[-1]) not in _IMMUTABLE_TYPES:
            # The next call may change this result, so it is copied, or else it ends the chunk.
            try:
                pickled = _pickle.dumps(results[-1], -1)
                if (size := size + len(pickled)) > _MAX_CHUNK_BYTES:
                    break
                results[-1] = _pickle.loads(pickled)
            except Exception:  # noqa: BLE001 - pickling runs the sample's code
                break
    return results, False


def _raise_last_error(*_arguments: object) -> NoReturn:
    raise _errors.pop()


def __getattr__(name: str) -> Any:
    """Return a stand-in for the sample's function, so that feedback names the call that has raised."""
    is_defined = name in vars(_sample) or hasattr(vars(_sample).get("Solution"), name)
    if name.startswith("__") or not is_defined:
        raise AttributeError(name)
    return _raise_last_error


def _load_sample() -> Any:
    """Run ``prelude.py``, if there is one, and ``main.py`` as one module. What they print is dropped."""
    sys.stdout = open(os.devnull, "w", encoding="utf-8", errors="replace")  # noqa: SIM115 - kept open
    module = sys.modules["main"] = type(sys)("main")
    module.__file__ = "main.py"
    for path in filter(os.path.exists, ("prelude.py", "main.py")):
        with open(path, "rb") as file:
            code = compile(file.read(), path, "exec", dont_inherit=True)
        _reset_watchdog(_FULL_TIME)
        exec(code, vars(module))  # noqa: S102 - sandboxed
    _reset_watchdog(0)
    return module


_sample = _load_sample()

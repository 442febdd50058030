"""Runs a pickled function call inside a sandbox. ``accord.futures`` ships this file with each task.

The result or exception is written to a file. An exception is then re-raised, so that the task reports it
as for any other program. No other Accord code is available in the sandbox.
"""

import itertools
import pickle
import sys
import traceback
from pathlib import Path
from typing import Any

RUNTIME_DIR = Path(__file__).parent


def main() -> None:
    sys.path.insert(1, str(Path.cwd()))  # the caller's files are there
    try:
        function = _load_pickle("function")
        is_chunk, arguments = _load_pickle("arguments")
        results = [function(*args, **kwargs) for args, kwargs in arguments]
    except BaseException as error:
        _save_outcome((error, traceback.format_exc()))
        raise
    _save_outcome((None, results if is_chunk else results[0]))


def _load_pickle(name: str) -> Any:
    arrays = (
        bytearray((RUNTIME_DIR / f"array-{number}").read_bytes()) for number in itertools.count()
    )
    return pickle.loads((RUNTIME_DIR / name).read_bytes(), buffers=arrays)  # noqa: S301  # sandboxed


def _save_outcome(outcome: tuple[BaseException | None, Any]) -> None:
    """Save ``(exception, traceback)`` or ``(None, result)``."""
    import cloudpickle

    try:
        data = cloudpickle.dumps(outcome)
    except Exception as error:  # noqa: BLE001  # pickling a user's object can raise anything
        subject = "result" if outcome[0] is None else f"exception {type(outcome[0]).__name__}"
        pickling_error = TypeError(f"The {subject} of the function cannot be pickled: {error}")
        data = cloudpickle.dumps((pickling_error, traceback.format_exc()))
    (RUNTIME_DIR / "result").write_bytes(data)


if __name__ == "__main__":
    main()

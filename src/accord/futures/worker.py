"""Runs one call of a Python function inside a box. ``accord.futures`` sends this file with each call.

The result, or the exception, goes into a file. An exception is then raised again, so that the task shows
it like that of any other program. Nothing else of Accord is in the box.
"""

import itertools
import pickle
import sys
import traceback
from pathlib import Path
from typing import Any

HERE = Path(__file__).parent


def main() -> None:
    sys.path.insert(1, str(Path.cwd()))  # the caller's files are there
    try:
        function = _loaded("function")
        many, arguments = _loaded("arguments")
        results = [function(*args, **kwargs) for args, kwargs in arguments]
    except BaseException as error:
        _save((error, traceback.format_exc()))
        raise
    _save((None, results if many else results[0]))


def _loaded(name: str) -> Any:
    arrays = (bytearray((HERE / f"array-{number}").read_bytes()) for number in itertools.count())
    return pickle.loads((HERE / name).read_bytes(), buffers=arrays)  # noqa: S301  # boxes run what their submitter wants


def _save(end: tuple[BaseException | None, Any]) -> None:
    """Save the exception with its traceback, or None with the result."""
    import cloudpickle

    try:
        data = cloudpickle.dumps(end)
    except Exception as error:  # noqa: BLE001  # anything can go wrong in a stranger's object
        what = "result" if end[0] is None else f"exception {type(end[0]).__name__}"
        told = TypeError(f"The {what} of the function cannot be pickled: {error}")
        data = cloudpickle.dumps((told, traceback.format_exc()))
    (HERE / "result").write_bytes(data)


if __name__ == "__main__":
    main()

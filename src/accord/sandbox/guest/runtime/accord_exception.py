"""Tell the executor of an exception that nobody caught: its type, message and frames.

Nothing of the program is run for the record: no ``__repr__``, no property, no ``__str__`` but that of
printing.
"""

from __future__ import annotations

import itertools
import os
import sys
import types

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

_MOST = 60_000
"""Bytes of a record: as much as a pipe takes that nobody reads."""
_ROOM = 16_000
"""Bytes of all that is told of locals."""
_MESSAGE = 2_000
"""Characters of it."""
_TEXT = 80
"""Characters of a local's text."""
_ITEMS = 5
"""Of a container, or attributes of an object."""
_LOCALS = 12
"""Of a frame."""
_FIRST, _LAST = 5, 15
"""Frames that are told of where there are many."""
_PIECES = 64

_SHUT = {list: "[]", tuple: "()", set: "{}", frozenset: "{}", dict: "{}"}
_PLAIN = (int, float, complex, bool, type(None), range)
_SHOWN = ("datetime.date", "datetime.timedelta", "decimal.Decimal")
"""Types whose text is short and their own, where no program has made them."""
_MADE = 1 << 9
"""The flag of a class that was made by a program (Py_TPFLAGS_HEAPTYPE)."""
_DULL = (type, types.ModuleType, types.FunctionType, types.BuiltinFunctionType)


class _Heard:
    """Standard error, of which the last pieces are remembered."""

    def __init__(self, stream: Any) -> None:
        self._stream = stream
        self.said: list[str] = []

    def write(self, text: str) -> Any:
        """As the stream does."""
        self.said = [*self.said[-_PIECES:], text[:_MESSAGE]]
        return self._stream.write(text)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)


def tell(line: int, library: list[str], kind: type, value: Any, trace: Any) -> None:
    """Print an exception, then write what is known of it to the descriptor ``line``."""
    stream = sys.stderr
    heard = None if stream is None else _Heard(stream)
    sys.stderr = heard
    try:
        sys.__excepthook__(kind, value, trace)
    finally:
        if sys.stderr is heard:
            sys.stderr = stream
    path = sys.path[:]
    try:
        sys.path[:] = library
        os.write(line, _record(kind, trace, "".join(heard.said) if heard else ""))
    except BaseException:  # noqa: BLE001 - then there is no record; the program ends as it would
        return
    finally:
        sys.path[:] = path


def _record(kind: type, trace: Any, said: str) -> bytes:
    """JSON, with as much as there is room for."""
    name = _name(kind)
    kinds = [_name(one) for one in _of(kind, "__mro__")[:12]]
    frames = _frames(trace)
    told = {"type": name, "message": _message(name, said), "kinds": kinds, "frames": frames}
    text = _json(told)
    if len(text) > _MOST:
        text = _json({**told, "frames": [{**frame, "locals": {}} for frame in frames[-_LAST:]]})
    return (text if len(text) <= _MOST else _json({**told, "frames": []})).encode("ascii")


def _message(name: str, said: str) -> str:
    printed = name[len("__main__.") :] if name.startswith("__main__.") else name
    lines = said.split("\n")
    for place in range(len(lines) - 1, -1, -1):
        if lines[place].startswith(f"{printed}:"):
            return "\n".join(lines[place:])[len(printed) + 1 :].strip()[:_MESSAGE]
    return ""


def _frames(trace: Any) -> list[dict[str, Any]]:
    """Return the frames, from the outermost to where it was raised."""
    import inspect  # only where a program fails: it takes some milliseconds

    steps = []
    while trace is not None:
        steps.append(trace)
        trace = trace.tb_next
    if len(steps) > _FIRST + _LAST:
        steps = steps[:_FIRST] + steps[-_LAST:]
    room = _ROOM
    frames: list[dict[str, Any]] = []
    for step in reversed(steps):
        about = inspect.getframeinfo(step, context=0)
        found = _locals(step.tb_frame) if room > 0 else {}
        room -= len(_json(found))
        where = {"file": about.filename[-300:], "line": about.lineno}
        frames.insert(0, {**where, "function": about.function[:100], "locals": found})
    return frames


def _locals(frame: types.FrameType) -> dict[str, str]:
    found: dict[str, str] = {}
    for name, value in list(frame.f_locals.items()):
        if len(found) == _LOCALS:
            break
        if not name.startswith("__") and not issubclass(type(value), _DULL):
            found[name[:100]] = _short(value, 2)
    return found


def _short(value: object, depth: int) -> str:
    """Return a short text for a value, without a call into the program."""
    try:
        text = _shown(value, depth)
    except Exception:  # noqa: BLE001 - another thread changes it, say
        text = f"<{_name(type(value))}>"
    return text if len(text) <= _TEXT else f"{text[: _TEXT - 1]}…"


def _shown(value: Any, depth: int) -> str:
    kind = type(value)
    if kind in (str, bytes, bytearray):
        return repr(value[:_TEXT])
    if kind is int and value.bit_length() > 256:
        return f"<int of {value.bit_length()} bits>"
    if kind in _PLAIN or (_name(kind) in _SHOWN and not _of(kind, "__flags__") & _MADE):
        return repr(value)
    if kind in _SHUT:
        return _container(value, kind, depth)
    held = _attributes(value, kind) if depth else None
    pairs = itertools.islice((held or {}).items(), _ITEMS)
    told = [f" {name}={_short(one, depth - 1)}" for name, one in pairs if type(name) is str]
    return f"<{_name(kind)}{''.join(told)}>"


def _container(value: Any, kind: Any, depth: int) -> str:
    begin, end = _SHUT[kind][0], _SHUT[kind][1]
    if not depth and value:
        return f"{begin}…{end}"
    if kind is dict:
        pairs = itertools.islice(value.items(), _ITEMS)
        told = [f"{_short(key, 0)}: {_short(one, depth - 1)}" for key, one in pairs]
    else:
        told = [_short(one, depth - 1) for one in itertools.islice(value, _ITEMS)]
    more = ["…"] if len(value) > _ITEMS else []
    return f"{begin}{', '.join(told + more)}{end}"


def _attributes(value: object, kind: type) -> dict[object, object] | None:
    """Return the attributes of an object, where they are an ordinary dict; a class may say otherwise."""
    for one in _of(kind, "__mro__"):
        held = _of(one, "__dict__").get("__dict__")
        if held is not None:
            found = held.__get__(value) if type(held) is types.GetSetDescriptorType else None
            return found if type(found) is dict else None
    return None


def _of(kind: type, name: str) -> Any:
    """Return what ``type`` itself knows of a class, whatever its metaclass says."""
    return type.__dict__[name].__get__(kind)


def _name(kind: type) -> str:
    module, name = _of(kind, "__module__"), _of(kind, "__qualname__")
    whole = name if type(module) is not str or module == "builtins" else f"{module}.{name}"
    return str(whole[:200])


def _json(value: object) -> str:
    """As json.dumps, which a program's own json.py may have taken the place of."""
    if isinstance(value, str):
        return f'"{"".join(map(_escaped, value))}"'
    if isinstance(value, dict):
        return "{" + ",".join(f"{_json(key)}:{_json(one)}" for key, one in value.items()) + "}"
    if isinstance(value, list):
        return f"[{','.join(map(_json, value))}]"
    return str(value or 0)


def _escaped(letter: str) -> str:
    code = ord(letter)
    if 32 <= code < 127 and letter not in '"\\':
        return letter
    if 0xD800 <= code < 0xE000:  # half of a character, which no other text may hold
        return "?"
    if code < 0x10000:
        return f"\\u{code:04x}"
    code -= 0x10000
    return f"\\u{0xD800 + (code >> 10):04x}\\u{0xDC00 + (code & 0x3FF):04x}"

"""Reports an uncaught exception to the executor: its type, message and stack frames.

Building the record never calls the program's code: no ``__repr__``, no property, and no ``__str__`` beyond
the call that prints the traceback.
"""

from __future__ import annotations

import itertools
import os
import sys
import types

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

_MAX_RECORD_BYTES = 60_000
"""The maximum size of an exception's record. The record must fit into a pipe that is read only
after the program exits.
"""
_MAX_LOCALS_BYTES = 16_000
"""The size limit for the local variables of all frames together."""
_MAX_MESSAGE_CHARS = 2_000
_MAX_REPR_CHARS = 80
_MAX_ITEMS = 5
"""The most items of a container, or attributes of an object, that are shown."""
_MAX_LOCALS_PER_FRAME = 12
_OUTER_FRAMES = 5
_INNER_FRAMES = 15
"""How many frames are kept at each end of a long traceback."""
_MAX_CAPTURED_WRITES = 64

_BRACKETS = {list: "[]", tuple: "()", set: "{}", frozenset: "{}", dict: "{}"}
_SCALAR_TYPES = (int, float, complex, bool, type(None), range)
_SAFE_REPR_TYPE_NAMES = ("datetime.date", "datetime.timedelta", "decimal.Decimal")
"""The types whose own repr is used. Their repr is short and runs no program code, unless the
program defined a class of the same name.
"""
_TPFLAGS_HEAPTYPE = 1 << 9
"""The type flag that is set on every class that Python code defines."""
_OMITTED_LOCAL_TYPES = (type, types.ModuleType, types.FunctionType, types.BuiltinFunctionType)


class _StderrTee:
    """Wraps stderr and remembers the last writes."""

    def __init__(self, stream: Any) -> None:
        self._stream = stream
        self.writes: list[str] = []

    def write(self, text: str) -> Any:
        """Remember the string, and write it to the stream."""
        self.writes = [*self.writes[-_MAX_CAPTURED_WRITES:], text[:_MAX_MESSAGE_CHARS]]
        return self._stream.write(text)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)


def report_exception(
    record_fd: int, original_path: list[str], exc_type: type, value: Any, traceback: Any
) -> None:
    """Print an exception, then write its record to ``record_fd``."""
    stream = sys.stderr
    tee = None if stream is None else _StderrTee(stream)
    sys.stderr = tee
    try:
        sys.__excepthook__(exc_type, value, traceback)
    finally:
        if sys.stderr is tee:
            sys.stderr = stream
    program_path = sys.path[:]
    try:
        # Do not let the program's files shadow the standard library.
        sys.path[:] = original_path
        os.write(record_fd, _build_record(exc_type, traceback, "".join(tee.writes) if tee else ""))
    except BaseException:  # noqa: BLE001 - no record then; the program exits as usual
        return
    finally:
        sys.path[:] = program_path


def _build_record(exc_type: type, traceback: Any, printed: str) -> bytes:
    """Return the record as JSON. If it is too large, drop the locals, and then the frames."""
    name = _qualified_name(exc_type)
    base_names = [_qualified_name(base) for base in _class_attribute(exc_type, "__mro__")[:12]]
    frames = _describe_frames(traceback)
    record = {
        "type": name,
        "message": _extract_message(name, printed),
        "classes": base_names,
        "frames": frames,
    }
    text = _to_json(record)
    if len(text) > _MAX_RECORD_BYTES:
        text = _to_json(
            {**record, "frames": [{**frame, "locals": {}} for frame in frames[-_INNER_FRAMES:]]}
        )
    if len(text) > _MAX_RECORD_BYTES:
        text = _to_json({**record, "frames": []})
    return text.encode("ascii")


def _extract_message(name: str, output: str) -> str:
    """Take the message from the printed traceback, to avoid calling ``__str__`` again."""
    printed_name = name[len("__main__.") :] if name.startswith("__main__.") else name
    lines = output.split("\n")
    for index in range(len(lines) - 1, -1, -1):
        if lines[index].startswith(f"{printed_name}:"):
            return "\n".join(lines[index:])[len(printed_name) + 1 :].strip()[:_MAX_MESSAGE_CHARS]
    return ""


def _describe_frames(traceback: Any) -> list[dict[str, Any]]:
    """Return the frames, outermost first."""
    entries = []
    while traceback is not None:
        entries.append(traceback)
        traceback = traceback.tb_next
    if len(entries) > _OUTER_FRAMES + _INNER_FRAMES:
        entries = entries[:_OUTER_FRAMES] + entries[-_INNER_FRAMES:]
    remaining_bytes = _MAX_LOCALS_BYTES
    frames: list[dict[str, Any]] = []
    for entry in reversed(entries):
        code = entry.tb_frame.f_code
        variables = _describe_locals(entry.tb_frame) if remaining_bytes > 0 else {}
        remaining_bytes -= len(_to_json(variables))
        location = {"file": code.co_filename[-300:], "line": entry.tb_lineno}
        frames.insert(0, {**location, "function": code.co_name[:100], "locals": variables})
    return frames


def _describe_locals(frame: types.FrameType) -> dict[str, str]:
    variables: dict[str, str] = {}
    for name, value in list(frame.f_locals.items()):
        if len(variables) == _MAX_LOCALS_PER_FRAME:
            break
        if not name.startswith("__") and not issubclass(type(value), _OMITTED_LOCAL_TYPES):
            variables[name[:100]] = _short_repr(value, 2)
    return variables


def _short_repr(value: object, depth: int) -> str:
    """Return a truncated repr without calling the program's code."""
    try:
        text = _safe_repr(value, depth)
    except Exception:  # noqa: BLE001 - e.g. another thread mutates it
        text = f"<{_qualified_name(type(value))}>"
    return text if len(text) <= _MAX_REPR_CHARS else f"{text[: _MAX_REPR_CHARS - 1]}…"


def _safe_repr(value: Any, depth: int) -> str:
    cls = type(value)
    if cls in (str, bytes, bytearray):
        return repr(value[:_MAX_REPR_CHARS])
    if cls is int and value.bit_length() > 256:
        return f"<int of {value.bit_length()} bits>"
    if cls in _SCALAR_TYPES or (
        _qualified_name(cls) in _SAFE_REPR_TYPE_NAMES
        and not _class_attribute(cls, "__flags__") & _TPFLAGS_HEAPTYPE
    ):
        return repr(value)
    if cls in _BRACKETS:
        return _container_repr(value, cls, depth)
    attributes = _instance_dict(value, cls) if depth else None
    pairs = itertools.islice((attributes or {}).items(), _MAX_ITEMS)
    parts = [f" {name}={_short_repr(item, depth - 1)}" for name, item in pairs if type(name) is str]
    return f"<{_qualified_name(cls)}{''.join(parts)}>"


def _container_repr(value: Any, cls: Any, depth: int) -> str:
    opening = _BRACKETS[cls][0]
    closing = _BRACKETS[cls][1]
    if not depth and value:
        return f"{opening}…{closing}"
    if cls is dict:
        pairs = itertools.islice(value.items(), _MAX_ITEMS)
        parts = [f"{_short_repr(key, 0)}: {_short_repr(item, depth - 1)}" for key, item in pairs]
    else:
        parts = [_short_repr(item, depth - 1) for item in itertools.islice(value, _MAX_ITEMS)]
    ellipsis = ["…"] if len(value) > _MAX_ITEMS else []
    return f"{opening}{', '.join(parts + ellipsis)}{closing}"


def _instance_dict(value: object, cls: type) -> dict[object, object] | None:
    """Return an object's ``__dict__``, or None if it has none or its class overrides it."""
    for base in _class_attribute(cls, "__mro__"):
        descriptor = _class_attribute(base, "__dict__").get("__dict__")
        if descriptor is not None:
            attributes = (
                descriptor.__get__(value)
                if type(descriptor) is types.GetSetDescriptorType
                else None
            )
            return attributes if type(attributes) is dict else None
    return None


def _class_attribute(cls: type, name: str) -> Any:
    """Read a class attribute through ``type`` itself, bypassing any metaclass."""
    return type.__dict__[name].__get__(cls)


def _qualified_name(cls: type) -> str:
    module = _class_attribute(cls, "__module__")
    name = _class_attribute(cls, "__qualname__")
    full_name = name if type(module) is not str or module == "builtins" else f"{module}.{name}"
    return str(full_name[:200])


def _to_json(value: object) -> str:
    """A minimal ``json.dumps``, because the program's own json.py may have shadowed the module."""
    if isinstance(value, str):
        return f'"{"".join(map(_escape_char, value))}"'
    if isinstance(value, dict):
        return (
            "{" + ",".join(f"{_to_json(key)}:{_to_json(item)}" for key, item in value.items()) + "}"
        )
    if isinstance(value, list):
        return f"[{','.join(map(_to_json, value))}]"
    return str(value or 0)


def _escape_char(char: str) -> str:
    code = ord(char)
    if 32 <= code < 127 and char not in '"\\':
        return char
    if 0xD800 <= code < 0xE000:  # a lone surrogate cannot be encoded as UTF-8
        return "?"
    if code < 0x10000:
        return f"\\u{code:04x}"
    code -= 0x10000
    return f"\\u{0xD800 + (code >> 10):04x}\\u{0xDC00 + (code & 0x3FF):04x}"

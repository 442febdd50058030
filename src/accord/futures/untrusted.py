"""Delivers the outcomes of function calls for ``Executor(untrusted=True)``.

Untrusted code controls the remote process that runs it, so everything that its task returns may be
forged. That data is therefore never unpickled, affects no other call, and cannot write outside the
task's own output directory. The paths that a call reports as missing are looked up, but never opened.
"""

from __future__ import annotations

import re
from contextlib import suppress
from pathlib import Path
from typing import Any

from accord.client import Client
from accord.futures.calls import PickledCall, RemoteError, RemoteTraceback, TaskFailed
from accord.futures.missed_files import explain_untrusted_reads
from accord.futures.outcomes import Deliverer, complete_accesses, print_notice, split_records
from accord.futures.project import Project, to_portable
from accord.futures.worker import plain, wire

_CONTROL_PATTERN = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\ud800-\udfff]")
_FIELD_TYPES = {
    "value": bytes,
    "error": str,
    "traceback": str,
    "files": list,
    "notices": list,
    "has_separate_reads": bool,
}
_MAX_FILES = 1000
_MAX_PATH_PARTS = 32
_MAX_NOTICES = 20


class UntrustedDeliverer(Deliverer):
    """Completes the futures of untrusted calls, each of which has its own task.

    Their files go to ``output_dir``/TASK, or nowhere if that is None.
    """

    _IS_UNTRUSTED = True

    def __init__(self, output_dir: Path | None) -> None:
        super().__init__()
        self._output_dir = output_dir

    def escape(self, text: str) -> str:
        return _CONTROL_PATTERN.sub(lambda match: ascii(match[0])[1:-1], text)

    def fetch_records(
        self, client: Client, task_id: str
    ) -> tuple[list[wire.CallRecord], wire.Footer | None]:
        data = next(split_records(client, task_id), None)
        if data is None:
            return [], None
        records = [_parse_record(bytes(data))]
        complete_accesses(client, task_id, records)
        return records, wire.Footer(initializer_error="")

    def _explain_missed_files(self, call: PickledCall, record: wire.CallRecord) -> str:
        return self.escape(explain_untrusted_reads(call, record, self._output_dir))

    def _save_files(
        self,
        call: PickledCall,
        record: wire.CallRecord,
        task_id: str,
        *,
        is_cached: bool,  # noqa: ARG002  # there is no cache
    ) -> str:
        cwd = to_portable(call.template.project.cwd).rstrip("/") + "/"
        files = record.get("files", [])
        notices = record.get("notices", [])
        if len(files) > _MAX_FILES:
            notices.insert(0, f"wrote over {_MAX_FILES} files. The rest stay in the sandbox")
        for path, how, data in files[:_MAX_FILES]:
            if how != "mkdir" and (problem := self._save(task_id, path.removeprefix(cwd), data)):
                notices.append(f"wrote {path}, which stays in the sandbox: {problem}")
        for notice in notices[:_MAX_NOTICES]:
            print_notice(f"{call.summary['call']} {wire.shorten(notice)}.")
        return ""  # each call has its own directory, so there are no conflicts

    def _save(self, task_id: str, name: str, data: bytes) -> str:
        """Create a file. Return the reason if it could not be created."""
        if self._output_dir is None:
            return "pass output_dir to keep files"
        relative = Path(task_id, name)
        if (
            relative.anchor
            or not (task_id.isalnum() and name.isprintable())
            or not 1 < len(relative.parts) <= _MAX_PATH_PARTS
            or any(part.startswith(".") for part in relative.parts)
        ):
            return "it is hidden, outside the working directory, or has an unusual path"
        path = self._output_dir / relative
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            with path.open("xb") as file:
                file.write(data)
        except (OSError, UnicodeError) as error:
            return str(error)
        return ""

    def _load_outcome(
        self,
        record: wire.CallRecord,
        project: Project,  # noqa: ARG002  # its files are not consulted
    ) -> tuple[Any, BaseException | None]:
        if "error" not in record:
            try:
                return plain.decode(record.get("value", b"")), None
            except ValueError as error:
                return None, TaskFailed(
                    f"The call sent no valid result: {ascii(str(error))[:200]}."
                )
        if "traceback" not in record:
            return None, TaskFailed(self.escape(record["error"]))
        described = RemoteError(self.escape(record["error"]))
        described.__cause__ = RemoteTraceback(self.escape(record["traceback"]))
        return None, described


def _parse_record(data: bytes) -> wire.CallRecord:
    """Return the fields that are safe to act on, with their declared types, or else an error."""
    with suppress(ValueError, TypeError, AttributeError):
        document = dict(plain.decode(data).items())
        # The record may be forged, so only this call fails.
        if traceback := document.get("initializer_error"):
            document = {"error": "The initializer failed.", "traceback": traceback}
        record: Any = {name: document[name] for name in _FIELD_TYPES if name in document}
        if (
            all(type(value) is _FIELD_TYPES[name] for name, value in record.items())
            and all([*map(type, file)] == [str, str, bytes] for file in record.get("files", ()))
            and all(type(notice) is str for notice in record.get("notices", ()))
        ):
            return record  # type: ignore[no-any-return]  # checked above
    return {"error": "The call sent no valid result. Its code may have tampered with its worker."}

"""Read an uploaded package through a task, so that no parser or converter sees it outside a sandbox.

What the task returns is untrusted too. It is checked like any archive that a user submits.
"""

from __future__ import annotations

import functools
import io
import json
import zipfile
import zlib
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path
from typing import IO, Any, cast

import msgspec

from accord.apps.problems.authoring import guest, packages
from accord.apps.problems.authoring.packages.model import ProblemPackage
from accord.cli.user.run import describe_outcome
from accord.client import Client, Conflict, Limits
from accord.config import Settings
from accord.core.lifecycle.admission import check_path
from accord.core.model.errors import Invalid, TooLarge
from accord.core.model.limits import MIB
from accord.gateway.api.intake.contents import check_zip
from accord.gateway.http.fairness import run_in_thread

_LIMITS = {"wall": 300, "cpu": 120, "memory": 1536 * MIB, "disk": 1024 * MIB, "file": 512 * MIB}
_DEADLINE_SECONDS = 900
"""The deadline of the task that reads a package, including the wait for an executor."""
_MAX_DOCUMENT_BYTES = 32 * MIB
_ADVICE = "Use the command line instead: accord problem push"


def read_in_sandbox(
    client: Client, archive: IO[bytes], directory: Path, settings: Settings
) -> ProblemPackage:
    """Read a zipped package. Its files are put into the empty ``directory``.

    Raises Invalid, TooLarge or an ``AccordClientError``.
    """
    if "python" not in client.languages():
        raise Invalid(
            f"No executor has Python, which reads packages (accord language install python). "
            f"{_ADVICE}"
        )

    task = client.run(
        language="python",
        archive=client.upload(io.BytesIO(_bundle_reader())),
        name="Read a problem package",
        stdin=client.upload(archive),
        execute=f"cat > {guest.INPUT_FILE} && exec python3 main.py",
        limits=cast(
            Limits,
            {name: min(limit, getattr(settings.caps, name)) for name, limit in _LIMITS.items()},
        ),
        outputs=[guest.OUTPUT_FILE],
        deadline=_DEADLINE_SECONDS,
    )

    if task.exit_code == guest.REFUSED_EXIT_CODE:
        raise Invalid(task.stderr[:2000].replace(f"{guest.INPUT_FILE}/", ""))
    if task.status != "success":
        reason = " ".join([describe_outcome(task, client), *task.stderr.splitlines()[-1:]])
        raise Invalid(f"The package could not be read: {reason[:500]}. {_ADVICE}")
    if not task.raw["outputs"]:
        raise TooLarge(f"The package is too large to upload here. {_ADVICE}")

    result = io.BytesIO(client.file(task.id, f"outputs/{guest.OUTPUT_FILE}"))
    # If a redundant run of the task is still going, the task is left to expire as usual.
    with suppress(Conflict):
        client.purge(task.id)
    return run_in_thread(lambda: load_result(result, directory, settings))


def load_result(result: IO[bytes], directory: Path, settings: Settings) -> ProblemPackage:
    """Unpack the archive that the sandboxed reader wrote, and return the package. Raises Invalid.

    All paths of the package lie in ``directory``.
    """

    def decode_path(value: dict[str, Any]) -> object:
        if value.keys() != {guest.PATH_KEY}:
            return value
        check_path(name := str(value[guest.PATH_KEY]), "package")
        return directory / name

    check_zip(result, settings.sandbox, "package")  # bounds its size, and refuses links
    try:
        with zipfile.ZipFile(result) as archive:
            if archive.getinfo(guest.DOCUMENT_FILE).file_size > _MAX_DOCUMENT_BYTES:
                raise TooLarge(f"The package has too many settings to upload here. {_ADVICE}")
            archive.extractall(directory)
            document = json.loads(archive.read(guest.DOCUMENT_FILE), object_hook=decode_path)
        return msgspec.convert(document, ProblemPackage)
    except (KeyError, ValueError, RecursionError, zipfile.BadZipFile, zlib.error) as error:
        raise Invalid(f"The package could not be read: {error}. {_ADVICE}") from error


@functools.cache
def _bundle_reader() -> bytes:
    """Return a zip archive of the reader program (``guest.py``) and the pure Python that it imports."""
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:

        def add(name: str, content: bytes) -> None:
            # The entry has a fixed timestamp, so that equal archives share one stored blob.
            archive.writestr(zipfile.ZipInfo(name), content)

        add("main.py", Path(guest.__file__).read_bytes())
        add("accord/__init__.py", b"")
        for package in ("accord.client", packages.__name__, "yaml"):
            spec = find_spec(package)
            root = Path(spec.origin or "").parent if spec else Path()
            for path in sorted(root.rglob("*.py")):
                name = f"{package.replace('.', '/')}/{path.relative_to(root)}"
                # The client's real ``__init__.py`` would import the whole client, which needs a newer
                # Python than the reader.
                add(name, b"" if name == "accord/client/__init__.py" else path.read_bytes())
    return buffer.getvalue()

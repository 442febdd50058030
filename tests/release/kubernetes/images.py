"""Images for the test cluster. Docker builds the first, and the others add a layer with Accord's source."""

from __future__ import annotations

import hashlib
import io
import json
import shutil
import subprocess
import sys
import tarfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from accord.client.environments import LOCAL_PYTHON_VERSION
from tests.release.docker_engine import SOURCES, open_engine
from tests.support.requirements import require

BASE_IMAGE = "accord:base"
_PACKAGE_DIR = f"opt/accord/lib/python{LOCAL_PYTHON_VERSION}/site-packages/accord"
"""Both the tests and the image run the Python of .python-version."""
_MEDIA_TYPE = "application/vnd.oci.image.{}"


def build_base_image(archive: Path) -> None:
    """Build the Dockerfile, and save the image."""
    require(SOURCES)
    with open_engine() as engine:
        engine.import_base_images()
        engine.build(
            f"--tag={BASE_IMAGE}", "--build-arg=SCALERS=kubernetes", "--build-arg=CONVERTERS="
        )
        engine.docker("save", f"--output={archive}", BASE_IMAGE, seconds=900)


def pack_source(package: Path, scratch: Path) -> bytes:
    """Return a layer that replaces the image's package ``accord``. ``scratch`` caches the bytecode."""
    shutil.copytree(
        package, scratch, ignore=shutil.ignore_patterns("__pycache__"), dirs_exist_ok=True
    )
    for copy in scratch.rglob("*.py"):
        if not (package / copy.relative_to(scratch)).exists():
            copy.unlink()
    subprocess.run([sys.executable, "-m", "compileall", "-q", scratch], check=True)
    (scratch / ".wh..wh..opq").touch()  # hides the directory of the layers below

    def round_time_down(member: tarfile.TarInfo) -> tarfile.TarInfo:
        """Bytecode records the whole seconds of its source."""
        member.mtime = int(member.mtime)
        return member

    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w") as archive:
        archive.add(scratch, _PACKAGE_DIR, filter=round_time_down)
    return layer.getvalue()


def write_derived_image(
    target: Path, name: str, manifest: Mapping[str, Any], config: dict[str, Any], layer: bytes
) -> None:
    """Write an OCI archive with one more layer than the given image. It omits that image's layers."""
    files = {"oci-layout": b'{"imageLayoutVersion": "1.0.0"}'}

    def add_blob(kind: str, content: bytes) -> dict[str, Any]:
        digest = hashlib.sha256(content).hexdigest()
        files[f"blobs/sha256/{digest}"] = content
        media_type = _MEDIA_TYPE.format(kind)
        return {"mediaType": media_type, "digest": f"sha256:{digest}", "size": len(content)}

    added = add_blob("layer.v1.tar", layer)
    config["rootfs"]["diff_ids"].append(added["digest"])
    config.pop("history", None)
    derived = {
        "schemaVersion": 2,
        "mediaType": _MEDIA_TYPE.format("manifest.v1+json"),
        "config": add_blob("config.v1+json", json.dumps(config).encode()),
        "layers": [*manifest["layers"], added],
    }
    entry = add_blob("manifest.v1+json", json.dumps(derived).encode())
    entry["annotations"] = {"io.containerd.image.name": name}
    files["index.json"] = json.dumps({"schemaVersion": 2, "manifests": [entry]}).encode()
    with tarfile.open(target, "w") as archive:
        for path, content in files.items():
            member = tarfile.TarInfo(path)
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))

"""Checks the unpacked layers of an ``EnvironmentCache`` from outside the process that owns the cache.

The cache stores each layer in ``layers/KEY-...``. The directory ``checksums`` has these files about it:

* ``KEY`` is the digest of the layer's contents.
* ``KEY.metadata`` is the digest of the files' names and change times, taken when the contents were correct.
* ``KEY.suspect`` exists if the layer was found damaged. The cache then checks it before its next use.
"""

from __future__ import annotations

import hashlib
import os
from contextlib import suppress
from pathlib import Path

from accord.ports.sandbox import ImageRoot
from accord.sandbox.guest.file_trees import hash_tree

CHECKSUMS_DIR_NAME = "checksums"
METADATA_SUFFIX = ".metadata"
SUSPECT_SUFFIX = ".suspect"


def verify_layers(unpacked: ImageRoot) -> bool:
    """Return whether all layers are intact, and mark the first damaged one as suspect.

    This costs one ``lstat`` for each file. A layer's contents are read only if its metadata has changed.
    """
    return all(_verify_layer(Path(unpacked.directory, name)) for name in unpacked.layers)


def _verify_layer(layer: Path) -> bool:
    checksum_file = layer.parent.with_name(CHECKSUMS_DIR_NAME) / layer.name.partition("-")[0]
    metadata_file = checksum_file.with_suffix(METADATA_SUFFIX)
    metadata = hash_metadata(layer)
    if _has_content(metadata_file, metadata):
        return True
    try:
        is_intact = _has_content(checksum_file, hash_tree(bytes(layer)))
    except OSError:  # the disk cannot read it
        is_intact = False
    with suppress(OSError):  # without these files, the checks only take longer
        if is_intact:
            metadata_file.write_bytes(metadata)
        else:
            checksum_file.with_suffix(SUSPECT_SUFFIX).touch()
    return is_intact


def _has_content(file: Path, content: bytes) -> bool:
    try:
        return file.read_bytes() == content
    except OSError:
        return False


def hash_metadata(layer: Path) -> bytes:
    """Return a digest that changes when anything in a directory is added, deleted or written to.

    The directory's own times are left out, because the cache updates them at every use.
    """
    digest = hashlib.sha256()
    pending = [bytes(layer)]
    while pending:
        with suppress(OSError):  # a directory that became unreadable changes the digest too
            for entry in sorted(os.scandir(pending.pop()), key=lambda entry: entry.name):
                status = entry.stat(follow_symlinks=False)
                digest.update(b"%b\0%d\0%d\0" % (entry.name, status.st_size, status.st_ctime_ns))
                if entry.is_dir(follow_symlinks=False):
                    pending.append(entry.path)
    return digest.digest()

"""Shares layers that ``accord language install`` has unpacked on this machine with an executor's cache.

The cache gets hard links, so the files are stored once and either side may delete its own tree.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from accord.executor.layer_checksums import CHECKSUMS_DIR_NAME


def find_shared_layers(toolchains_dir: Path, key: str) -> Iterator[tuple[Path, bytes]]:
    """Yield each unpacked layer with this cache key, and the digest that its files must have."""
    with suppress(OSError):  # there are no toolchains, or one is being removed
        if toolchains_dir.stat().st_uid != os.geteuid():  # sudo may keep another user's home
            return
        for layer in toolchains_dir.glob(f"[!.]*/layers/{key}-*"):
            yield layer, (layer.parents[1] / CHECKSUMS_DIR_NAME / key).read_bytes()


def link_tree(source: Path, target: Path) -> None:
    """Recreate a tree with hard links to its files. Raises OSError, as across file systems."""
    target.mkdir()
    with os.scandir(source) as entries:
        for entry in entries:
            if entry.is_dir(follow_symlinks=False):
                link_tree(Path(entry.path), target / entry.name)
            else:
                os.link(entry.path, target / entry.name, follow_symlinks=False)
    status = source.stat()
    shutil.copystat(source, target)  # with the attributes that mark an opaque directory
    os.chown(target, status.st_uid, status.st_gid)

"""Installing from conda-forge. This needs the network."""

from __future__ import annotations

import os
import stat
from concurrent.futures import ThreadPoolExecutor

import msgspec
import pytest

from accord.core.model.errors import Unavailable
from accord.programs.locate import BWRAP, ensure_program, install_directory, read_version
from tests.integration.programs import test_locate

bare_machine = test_locate.bare_machine


@pytest.mark.timeout(600)
def test_a_missing_program_is_installed_once_and_for_every_user():
    previous_umask = os.umask(0o077)
    try:
        with ThreadPoolExecutor() as threads:
            (path,) = set(threads.map(lambda _: ensure_program(BWRAP, "", print), range(2)))
    finally:
        os.umask(previous_umask)
    assert path.is_relative_to(install_directory())
    assert read_version(path)[:2] == (0, 11)
    for part in (path, *path.parents[:3]):
        assert part.stat().st_mode & stat.S_IXOTH, part
    assert ensure_program(BWRAP, "", pytest.fail) == path


@pytest.mark.timeout(600)
def test_a_failed_installation_says_what_to_do_and_leaves_nothing():
    unreleased = msgspec.structs.replace(BWRAP, conda_series="999")
    with pytest.raises(Unavailable, match=r"Cannot install bubblewrap 999.*or set sandbox\.bwrap"):
        ensure_program(unreleased, "", print)
    assert not [path for path in install_directory().iterdir() if path.is_dir()]

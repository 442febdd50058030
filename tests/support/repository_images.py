"""Images of about 2 GB in SWE-bench's layout, for real fixes of marshmallow.

Each has a base of Debian and conda, the conda environment ``testbed``, and a layer with the repository in
/testbed. That is the source archive of one release, and the next release supplies the fix and its tests.
Building takes minutes, so the images are kept for the machine.
"""

from __future__ import annotations

import fcntl
import json
import shutil
import subprocess
import sys
from pathlib import Path

import msgspec

from accord.programs.conda_forge import install_portable_packages
from accord.programs.locate import install_directory
from tests.support.debian import bootstrap_debian
from tests.support.requirements import require

_DIRECTORY = install_directory() / "tests" / "repository-images-2"
"""Raise the number after changing the images."""
_GLIBC_VERSION = "2.36"
_TEST_PACKAGES = ("python 3.11.*", "pytest 8.*", "pytz", "simplejson", "packaging")
_BULK_PACKAGES = ("pandas", "scikit-learn", "matplotlib-base", "sympy", "numba", "pyarrow")
"""These give the environment the size and the number of files of a scientific project's."""
_PATH = "/opt/miniconda3/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_OWNER = 197_609
"""The owner of /testbed/docs. SWE-bench's Matplotlib images have files with such a uid."""
_CREATE_REPOSITORY = """
set -eu
mkdir -p root/testbed root/root fixed
echo 'source /opt/miniconda3/etc/profile.d/conda.sh && conda activate testbed' > root/root/.bashrc
tar -xf marshmallow-$1.tar.gz --strip-components=1 --no-same-owner -C root/testbed
tar -xf marshmallow-$2.tar.gz --strip-components=1 --no-same-owner -C fixed
site=root/opt/miniconda3/envs/testbed/lib/python3.11/site-packages
install -D -m 644 root/testbed/PKG-INFO $site/marshmallow-$1.dist-info/METADATA
echo /testbed/src > $site/marshmallow.pth
cd root/testbed
git init -q && git add . && git -c user.name=test -c user.email=test@example.org commit -qm $1
git --work-tree=../../fixed diff src > ../../gold.patch
git --work-tree=../../fixed diff tests > ../../test.patch
chown -R $3:$3 docs
"""
_PACK_PACKAGE = """
set -eu
rm -rf root
site=root/opt/miniconda3/lib/python3.11/site-packages
"$1" -m pip install --quiet --python-version=3.11 --only-binary=:all: --target=$site "$2"
sed -i '1c #!/opt/miniconda3/bin/python3' $site/bin/*
mv $site/bin root/opt/miniconda3
tar -cf layer.tar --sort=name --remove-files -C root opt
"""


class Instance(msgspec.Struct, frozen=True):
    """A task: a release with a bug, and the release that fixes it. Its files exist after ``build_images``."""

    number: int
    """The number of the bug in the project's tracker."""
    version: str
    fixed_version: str

    @property
    def name(self) -> str:
        """The image's name, in the style of the official ones."""
        return f"swebench/sweb.eval.x86_64.marshmallow-code_1776_marshmallow-{self.number}:latest"

    @property
    def source(self) -> str:
        """The image's reference for ``push_image``."""
        return f"oci:{_DIRECTORY}/oci:{self.number}"

    @property
    def compressed_bytes(self) -> int:
        manifest = json.loads(_run("skopeo", "inspect", "--raw", self.source))
        return sum(layer["size"] for layer in manifest["layers"])

    def read_patch(self, kind: str) -> str:
        """Return the ``gold`` patch or the ``test`` patch."""
        return (_DIRECTORY / str(self.number) / f"{kind}.patch").read_text()


INSTANCES = (Instance(2245, "3.21.0", "3.21.1"), Instance(2232, "3.20.2", "3.21.0"))


def build_images() -> None:
    """Build the images of ``INSTANCES``, unless the machine has them."""
    require("root", "mmdebstrap", "umoci", "git")
    _DIRECTORY.mkdir(parents=True, exist_ok=True)

    with (_DIRECTORY / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (_DIRECTORY / "oci").exists():
            _run("umoci", "init", "--layout=oci")
            _run("umoci", "new", "--image=oci:empty")
        tags = _run("umoci", "list", "--layout=oci").split()

        if "debian" not in tags:
            bootstrap_debian("bookworm", _DIRECTORY / "layer.tar", ["git", "build-essential"])
            _add_layer("empty", "debian")
        if "base" not in tags:
            _pack_conda_prefix("opt/miniconda3", "conda", "python 3.11.*")
            _add_layer("debian", "base")
        if "env" not in tags:
            _pack_conda_prefix("opt/miniconda3/envs/testbed", *_TEST_PACKAGES, *_BULK_PACKAGES)
            _add_layer("base", "env")

        config = ["--config.workingdir=/testbed", f"--config.env=PATH={_PATH}"]
        _run("umoci", "config", "--image=oci:env", "--no-history", *config)

        for instance in INSTANCES:
            if str(instance.number) not in tags:
                _pack_repository(instance)
                _add_layer("env", str(instance.number))


def build_image_with_package(instance: Instance, name: str, version: str) -> str:
    """Add a package from PyPI to an image's base environment. Return the reference for ``push_image``."""
    tag = f"{instance.number}-{name}-{version}"
    with (_DIRECTORY / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if tag not in _run("umoci", "list", "--layout=oci").split():
            _run("sh", "-c", _PACK_PACKAGE, "sh", sys.executable, f"{name}=={version}")
            _add_layer(str(instance.number), tag)
    return f"oci:{_DIRECTORY}/oci:{tag}"


def _pack_conda_prefix(prefix: str, *specs: str) -> None:
    root = _DIRECTORY / "root"
    shutil.rmtree(root, ignore_errors=True)
    install_portable_packages(specs, root / prefix, f"/{prefix}", _GLIBC_VERSION)
    _run("tar", "-cf", "layer.tar", "--sort=name", "--remove-files", "-C", root, "opt")


def _pack_repository(instance: Instance) -> None:
    directory = _DIRECTORY / str(instance.number)
    shutil.rmtree(directory, ignore_errors=True)
    versions = instance.version, instance.fixed_version
    download = [sys.executable, "-m", "pip", "download", "--no-deps", "--no-binary=marshmallow"]
    for version in versions:
        _run(*download, f"--dest={directory}", f"marshmallow=={version}")
    _run("sh", "-c", _CREATE_REPOSITORY, "sh", *versions, str(_OWNER), cwd=directory)
    paths = ["opt", "root/.bashrc", "testbed"]
    _run("tar", "-cf", "layer.tar", "--sort=name", "-C", directory / "root", *paths)


def _add_layer(parent: str, tag: str) -> None:
    _run("umoci", "raw", "add-layer", f"--image=oci:{parent}", f"--tag={tag}", "layer.tar")
    (_DIRECTORY / "layer.tar").unlink()


def _run(*argv: str | Path, cwd: Path = _DIRECTORY) -> str:
    return subprocess.check_output(argv, cwd=cwd, text=True, umask=0o022)

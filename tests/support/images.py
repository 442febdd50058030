"""Small OCI images, built with umoci around busybox, and a registry on the loopback to push them to.

layout = build_image(tmp_path)                     # oci:PATH:TAG
with run_registry(tmp_path) as registry:
    reference = push_image(layout, registry)       # for: accord env create NAME --image REFERENCE
"""

from __future__ import annotations

import io
import re
import shutil
import subprocess
import tarfile
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.support.requirements import require, skip_missing_dependency

Entry = tuple[tarfile.TarInfo, bytes]
MARKER_PATH, MARKER = "/etc/image-name", "test image\n"
"""A file that every image of ``build_image`` has, and no host."""
LOGIN = "ada:lovelace"
HTPASSWD = "ada:$2b$04$eEUa0U6g0ul2NZFC9iv2peJaIeU5DFDd/kUF6EUOvYkWUAYEzsFoS"
"""The registry takes only bcrypt."""


def require_program(name: str) -> str:
    """Return the path of a program, or skip the test."""
    require(name)
    return str(shutil.which(name))


def entry(name: str, data: bytes | str = b"", **fields: Any) -> Entry:
    """Return a tar entry: a directory if the name ends with a slash, otherwise by default a file."""
    content = data.encode() if isinstance(data, str) else data
    info = tarfile.TarInfo(name)
    info.size = len(content)
    if name.endswith("/"):
        info.type, info.mode = tarfile.DIRTYPE, 0o755
    for field, value in fields.items():
        setattr(info, field, value)
    return info, content


def symlink(name: str, target: str) -> Entry:
    return entry(name, type=tarfile.SYMTYPE, linkname=target)


def hard_link(name: str, target: str) -> Entry:
    return entry(name, type=tarfile.LNKTYPE, linkname=target)


def make_tar(entries: Sequence[Entry]) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for info, content in entries:
            tar.addfile(info, io.BytesIO(content))
    return buffer.getvalue()


def busybox_layer() -> list[Entry]:
    """Return a root with a static busybox and its commands, but no libc, bash or Python."""
    busybox = require_program("busybox")
    if b"/ld-linux" in Path(busybox).read_bytes()[:4096]:
        skip_missing_dependency("busybox is not static. Install the package busybox-static.")
    commands = _run(busybox, "--list").split()
    return [
        *(entry(name) for name in ("usr/", "usr/bin/", "etc/")),
        symlink("bin", "usr/bin"),
        entry("usr/bin/busybox", Path(busybox).read_bytes(), mode=0o755),
        *(symlink(f"usr/bin/{name}", "busybox") for name in commands if name != "busybox"),
        entry(MARKER_PATH[1:], MARKER),
    ]


def build_image(
    directory: Path,
    *layers: Sequence[Entry],
    env: Mapping[str, str] | None = None,
    architecture: str = "",
    user: str = "",
    working_dir: str = "",
    entrypoint: Sequence[str] = (),
    cmd: Sequence[str] = (),
) -> str:
    """Build an image of ``busybox_layer`` and ``layers`` in a new layout. Return its ``oci:`` reference."""
    umoci = require_program("umoci")
    layout = directory / f"layout-{len(list(directory.glob('layout-*')))}"
    image = ("--image", f"{layout}:test")
    _run(umoci, "init", "--layout", str(layout))
    _run(umoci, "new", *image)
    for layer in (busybox_layer(), *layers):
        (directory / "layer.tar").write_bytes(make_tar(layer))
        _run(umoci, "raw", "add-layer", *image, str(directory / "layer.tar"))
    options = [f"--config.env={name}={value}" for name, value in (env or {}).items()]
    options += [f"--config.user={user}", f"--config.workingdir={working_dir}"]
    options += [f"--config.entrypoint={word}" for word in entrypoint]
    options += [f"--config.cmd={word}" for word in cmd]
    _run(
        umoci, "config", *image, *options, *(["--architecture", architecture] * bool(architecture))
    )
    return f"oci:{layout}:test"


def copy_image(source: str, destination: str, *options: str) -> str:
    """Copy an image with skopeo, such as to ``oci-archive:FILE``. Return the destination."""
    _run(require_program("skopeo"), "--insecure-policy", "copy", *options, source, destination)
    return destination


def push_image(source: str, registry: str, name: str = "test:1", *options: str) -> str:
    """Push an image to a registry of ``run_registry``, and return its reference there."""
    copy_image(source, f"docker://{registry}/{name}", "--dest-tls-verify=false", *options)
    return f"{registry}/{name}"


@contextmanager
def run_registry(directory: Path, htpasswd: str = "", tls_address: str = "") -> Iterator[str]:
    """Run docker-registry with its files in ``directory/registry``, and yield its HOST:PORT.

    With ``tls_address``, it serves HTTPS on that IP address, with the certificate ``directory/ca.crt``.
    """
    config = "version: 0.1\nlog: {accesslog: {disabled: true}}\n"
    config += f"http:\n  addr: '{tls_address or '127.0.0.1'}:0'\n"
    if tls_address:
        certificate, key = f"{directory}/ca.crt", f"{directory}/ca.key"
        request = ["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=registry"]
        request += ["-addext", f"subjectAltName=IP:{tls_address}"]
        _run(require_program("openssl"), *request, "-out", certificate, "-keyout", key)
        config += f"  tls: {{certificate: '{certificate}', key: '{key}'}}\n"

    config += f"storage: {{filesystem: {{rootdirectory: '{directory}/registry'}}}}\n"
    if htpasswd:
        (directory / "htpasswd").write_text(htpasswd)
        config += f"auth: {{htpasswd: {{realm: test, path: '{directory}/htpasswd'}}}}\n"
    (directory / "registry.yml").write_text(config)

    argv = [require_program("docker-registry"), "serve", str(directory / "registry.yml")]
    with subprocess.Popen(argv, stderr=subprocess.PIPE, text=True) as process:
        assert process.stderr is not None
        drain = threading.Thread(target=process.stderr.read)
        try:
            matches = (re.search(r"listening on ([\d.:]+)", line) for line in process.stderr)
            address = next(match[1] for match in matches if match)
            drain.start()
            yield address
        finally:
            process.kill()
            if drain.ident is not None:
                drain.join()


def _run(*argv: str) -> str:
    completed = subprocess.run(argv, capture_output=True, text=True, check=False)
    assert completed.returncode == 0, completed.stderr
    return completed.stdout

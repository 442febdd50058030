"""Creates environments from OCI images: pulls them with skopeo on the local machine, and uploads them.

skopeo reads the credentials of ``docker login`` and ``podman login``, and needs neither a daemon nor root.
"""

from __future__ import annotations

import hashlib
import json
import os
import platform
import re
import shutil
import subprocess
import sys
from collections import Counter
from pathlib import Path
from typing import Any

from accord.client.api import Client
from accord.client.errors import AccordClientError, Forbidden
from accord.client.image_layers import ImageFiles, open_layer

_ARCHITECTURES = {"x86_64": "amd64", "amd64": "amd64", "aarch64": "arm64", "arm64": "arm64"}
_DEFAULT_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_FILE_TRANSPORTS = ("oci-archive:", "docker-archive:", "oci:")
_TRANSPORTS = (*_FILE_TRANSPORTS, "docker://", "docker-daemon:", "containers-storage:")
"""The prefixes of image references that skopeo understands. See containers-transports(5)."""
_LOOPBACK_PATTERN = re.compile(r"docker://(localhost|127(\.\d+){3}|\[::1\])(:\d+)?/")
"""Matches the registries on this machine. Like Docker, Accord allows plain HTTP for them."""
_POLICY_FILES = ("~/.config/containers/policy.json", "/etc/containers/policy.json")
_TAR_LAYER_TYPE = "application/vnd.oci.image.layer.v1.tar"
_TAG = "image"
_MAX_LISTED_FILES = 3
_STDERR_FD = 2


def create_image_environment(client: Client, name: str, reference: str, target: str = "") -> None:
    """Pull an image and upload it as an environment. Progress goes to stderr. Raises AccordClientError.

    ``reference`` is such as ``python:3.12``, ``oci-archive:FILE`` or ``docker-archive:FILE``. ``target`` is
    a platform such as ``linux/arm64``; by default, that of most executors. After an interruption, the next
    call keeps the layers that were pulled and the bytes that were uploaded.
    """
    architectures = _choose_architectures(client, target)
    layout = _layout_directory(reference, architectures[0])
    try:
        _pull(reference, architectures[0], layout)
        manifest = _read_manifest(layout)
        try:
            config = _read_config(layout, manifest, architectures)
            files = _inspect_layers(layout, manifest, config)
        except AccordClientError:
            # Delete the download, because resuming it would fail in the same way.
            shutil.rmtree(layout)
            raise

        manifest = _decompress_zstd_layers(layout, manifest, config)
        _upload_blobs(client, layout, json.loads(manifest))

        variables = (config.get("config") or {}).get("Env") or ()
        path = dict(variable.partition("=")[::2] for variable in variables).get("PATH")
        client.put_image(
            name,
            manifest,
            reference=reference,
            commands=files.list_commands(path or _DEFAULT_PATH),
            python=files.find_python_version(path or _DEFAULT_PATH),
        )
    except OSError as error:
        raise AccordClientError(
            f"The image cannot be kept in {layout}: {error.strerror}. Free some space, or set "
            "XDG_CACHE_HOME to another directory."
        ) from error

    shutil.rmtree(layout, ignore_errors=True)


def pull_image(reference: str, architecture: str, layout: Path) -> tuple[bytes, list[Path]]:
    """Pull an image into a directory. Return its manifest and its other blobs. Raises AccordClientError."""
    _pull(reference, architecture, layout)
    manifest = _read_manifest(layout)
    config = _read_config(layout, manifest, [architecture])
    manifest = _decompress_zstd_layers(layout, manifest, config)
    parsed = json.loads(manifest)
    return manifest, [_blob_path(layout, blob) for blob in (parsed["config"], *parsed["layers"])]


def _choose_architectures(client: Client, target: str) -> list[str]:
    """Return the architectures that the image may have, the preferred one first."""
    if target:
        match = re.fullmatch(r"linux/(amd64|arm64)(/v\d)?", target)
        if match is None:
            raise AccordClientError(
                f"The platform must be linux/amd64 or linux/arm64, not {target!r}."
            )
        return [match[1]]

    try:
        executors = [
            executor
            for executor in client.executors(own_pool=True)
            if not executor.raw.get("public")
        ]
        if executors and all(executor.isolation in ("none", "landlock") for executor in executors):
            raise AccordClientError(
                "Images need user namespaces, which no executor has. Run accord doctor on one for a fix. "
                "To upload the image for other executors, give their platform."
            )
        systems = [str(executor.raw.get("os", "")) for executor in executors]
    except Forbidden:  # teachers and students see only a summary
        systems = [language["architecture"] for language in client.language_details().values()]

    machines = Counter(system.rpartition(" ")[2] for system in systems).most_common()
    known = [_ARCHITECTURES[machine] for machine, _ in machines if machine in _ARCHITECTURES]
    return known or [_ARCHITECTURES.get(platform.machine().lower(), "amd64")]


def _layout_directory(reference: str, architecture: str) -> Path:
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache").absolute()
    key = hashlib.sha256(f"{reference} {architecture}".encode()).hexdigest()[:16]
    return cache / "accord" / "images" / key


def _pull(reference: str, architecture: str, layout: Path) -> None:
    """Copy the image to an OCI layout. skopeo verifies the digests, and skips layers that are there."""
    from accord.client.http.proxies import check_proxy_variables  # urllib3 is slow to import

    check_proxy_variables()

    skopeo = shutil.which("skopeo")
    if skopeo is None:
        raise AccordClientError(
            "Images are pulled with skopeo, which is not on PATH. Install it with apt, dnf or brew, "
            "or without root: conda install -c conda-forge skopeo"
        )
    source = reference if reference.startswith(_TRANSPORTS) else f"docker://{reference}"
    if source.startswith(_FILE_TRANSPORTS) and not Path(file := source.split(":")[1]).exists():
        raise AccordClientError(f"There is no file {file}.")

    argv = [skopeo, "--override-os", "linux", "--override-arch", architecture]
    if not any(os.access(Path(file).expanduser(), os.F_OK) for file in _POLICY_FILES):
        argv.append("--insecure-policy")  # accepts unsigned images, as the default policy does
    argv += ["copy", "--remove-signatures", "--retry-times", "3"]
    if _LOOPBACK_PATTERN.match(source):
        argv.append("--src-tls-verify=false")

    layout.mkdir(mode=0o700, parents=True, exist_ok=True)
    for partial_blob in layout.glob("oci-put-blob*"):
        partial_blob.unlink()

    argv += [source, f"oci:{layout}:{_TAG}"]
    if subprocess.run(argv, stdout=_STDERR_FD, check=False).returncode:
        is_file = source != reference and Path(reference).is_file()
        hint = f" For a file, write oci-archive:{reference} or docker-archive:{reference}."
        raise AccordClientError(
            f"The image {reference} could not be pulled. The reason is above."
            + (hint if is_file else " For a private image, run 'docker login' or 'skopeo login'.")
        )


def _blob_path(layout: Path, descriptor: dict[str, Any]) -> Path:
    digest = descriptor["digest"]
    if not re.fullmatch(r"\w+:\w+", digest):  # the digest comes from an untrusted registry
        raise ValueError(f"The image has the invalid digest {digest!r}. Build it again.")
    return layout.joinpath("blobs", *digest.split(":"))


def _read_manifest(layout: Path) -> bytes:
    manifests = json.loads((layout / "index.json").read_bytes())["manifests"]
    tagged = [m for m in manifests if _TAG in m.get("annotations", {}).values()]
    return _blob_path(layout, tagged[-1]).read_bytes()


def _read_config(layout: Path, manifest: bytes, architectures: list[str]) -> dict[str, Any]:
    """Return the image's configuration. Raises AccordClientError unless executors can run it."""
    parsed = json.loads(manifest)
    try:
        config: dict[str, Any] = json.loads(_blob_path(layout, parsed["config"]).read_bytes())
        system = config["os"]
        architecture = config["architecture"]
        is_complete = len(config["rootfs"]["diff_ids"]) == len(parsed["layers"]) > 0
    except (ValueError, KeyError, TypeError):
        is_complete = False
    if not is_complete:
        raise AccordClientError("This is not a container image, or it has no layers.")
    if system != "linux" or architecture not in architectures:
        other = system == "linux" and architecture in _ARCHITECTURES.values()
        raise AccordClientError(
            f"The image is for {system}/{architecture}, but linux/{architectures[0]} is needed. Build "
            "it for that"
            + (f", or for executors yet to join: --platform linux/{architecture}" if other else ".")
        )
    return config


def _inspect_layers(layout: Path, manifest: bytes, config: dict[str, Any]) -> ImageFiles:
    files = ImageFiles()
    layers = json.loads(manifest)["layers"]
    for number, (layer, diff_id) in enumerate(
        zip(layers, config["rootfs"]["diff_ids"], strict=True)
    ):
        sys.stderr.write(f"Checking layer {number + 1} of {len(layers)}\n")
        if not _blob_path(layout, layer).exists():
            raise AccordClientError(f"The image does not include its layer {layer['digest']}.")
        files.add_layer(_blob_path(layout, layer), diff_id)
    if paths := list(dict.fromkeys(files.set_id_files)):
        more = len(paths) - _MAX_LISTED_FILES
        sys.stderr.write(
            "Warning: the setuid and setgid bits of these files are removed: "
            f"{', '.join(map(ascii, paths[:_MAX_LISTED_FILES]))}"
            + (f" and {more} more" if more > 0 else "")
            + ". They run without privileges in tasks, so su and sudo fail there. Workspaces and "
            "autograders keep these bits.\n"
        )
    return files


def _decompress_zstd_layers(layout: Path, manifest: bytes, config: dict[str, Any]) -> bytes:
    """Return a manifest without zstd layers, which the Python of most executors cannot read."""
    parsed = json.loads(manifest)
    for number, layer in enumerate(parsed["layers"]):
        if layer["mediaType"].endswith("zstd"):
            plain = {"mediaType": _TAR_LAYER_TYPE, "digest": config["rootfs"]["diff_ids"][number]}
            with (
                open_layer(_blob_path(layout, layer)) as source,
                _blob_path(layout, plain).open("wb") as target,
            ):
                shutil.copyfileobj(source, target)
                parsed["layers"][number] = {**plain, "size": target.tell()}
    return manifest if parsed == json.loads(manifest) else json.dumps(parsed).encode()


def _upload_blobs(client: Client, layout: Path, manifest: dict[str, Any]) -> None:
    from rich.console import Console
    from rich.filesize import decimal
    from rich.progress import open as open_with_progress

    console = Console(stderr=True)
    layers = manifest["layers"]
    client.upload(_blob_path(layout, manifest["config"]))
    for number, layer in enumerate(layers, 1):
        sys.stderr.write(f"Uploading layer {number} of {len(layers)} ({decimal(layer['size'])})\n")
        with open_with_progress(
            _blob_path(layout, layer),
            "rb",
            description="",
            console=console,
            transient=True,
            disable=not console.is_terminal,
        ) as file:
            client.upload(file)

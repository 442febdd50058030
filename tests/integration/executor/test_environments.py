"""Environments on an executor: layers unpacked in real sandboxes, their cache, and sandboxes on images."""

from __future__ import annotations

import gzip
import hashlib
import io
import os
import subprocess
import tarfile
import threading
import zipfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from accord.config import SandboxSettings
from accord.core.model.errors import Corrupt, Invalid, NoSpace
from accord.core.model.ids import Digest
from accord.core.model.limits import MIB, Limits
from accord.core.model.result import Content
from accord.core.model.spec import Environment, Image
from accord.executor.cache.disk import DiskCache, SingleFlight
from accord.executor.cache.environments import EnvironmentCache, LayerFiles
from accord.executor.cache.inputs import InputFetcher
from accord.executor.containers import ContainerLayers, create_runtime
from accord.ports.sandbox import Command, CommandResult, ImageRoot, Mount, Sandbox
from accord.sandbox.container.id_ranges import find_id_range
from accord.sandbox.handle import LinuxSandbox
from accord.sandbox.launch.native_library import compile_library
from accord.sandbox.linux import LinuxSandboxProvider
from accord.system.clock import SystemClock, SystemIds
from tests.support.images import Entry, busybox_layer, entry, hard_link, make_tar, symlink
from tests.support.uids import FIRST_UID

Layer = Sequence[Entry] | bytes


class Machine:
    """An environment cache over real sandboxes, and the blobs that it downloads."""

    def __init__(self, provider: LinuxSandboxProvider, directory: Path) -> None:
        self.provider = provider
        self.directory = directory
        self.blobs: dict[Digest, bytes] = {}
        self.downloads: list[Digest] = []
        self.restart()

    def restart(self, max_bytes: int = 64 * MIB, files: LayerFiles | None = None) -> None:
        clock = SystemClock()
        no_cache = DiskCache(self.directory / "cache", 0)
        inputs = InputFetcher(self, no_cache, SingleFlight(clock), clock, SystemIds())
        self.cache = EnvironmentCache(
            self.directory / "environments",
            max_bytes,
            self.provider,
            inputs,
            clock,
            files=files,
            toolchains_dir=self.directory / "toolchains",
        )

    def read_blob(self, digest: Digest, offset: int, size: int) -> bytes:
        self.downloads += [] if offset else [digest]
        return self.blobs[digest][offset : offset + size]

    def store(self, layer: Layer) -> Content:
        data = layer if isinstance(layer, bytes) else gzip.compress(make_tar(layer), 1, mtime=0)
        digest = Digest(hashlib.sha256(data).hexdigest())
        self.blobs[digest] = data
        return Content(digest=digest, size=len(data))

    def acquire_image(
        self, *layers: Layer, user: str = "", stop: threading.Event | None = None
    ) -> ImageRoot:
        contents = tuple(map(self.store, layers))
        image = Image(manifest=contents[0], architecture="amd64", layers=contents)
        environment = Environment(name="test", image=image)
        unpacked = self.cache.acquire(environment, 0, stop or threading.Event(), user)
        assert isinstance(unpacked, ImageRoot)
        return unpacked

    def acquire_packages(self, layer: Layer) -> Mount:
        environment = Environment(name="test", archive=self.store(layer))
        unpacked = self.cache.acquire(environment, 0, threading.Event())
        assert isinstance(unpacked, Mount)
        return unpacked

    def run(
        self, image: ImageRoot, script: str, *, slot: int = 0, disk: int = 4 * MIB
    ) -> tuple[str, CommandResult]:
        sandbox = self.provider.open(slot, disk, user="ann", image=image)
        try:
            return run_script(sandbox, script, disk)
        finally:
            sandbox.close()

    def list_files(self, name: str) -> list[Path]:
        return sorted((self.directory / "environments" / name).iterdir())


def run_script(sandbox: Sandbox, script: str, disk: int = 4 * MIB) -> tuple[str, CommandResult]:
    output = bytearray()
    env = {"PATH": "/usr/bin:/bin"}
    command = Command(argv=("sh", "-c", script), env=env, limits=Limits(disk=disk), is_last=True)
    result = sandbox.run(command, output.extend, output.extend, threading.Event())
    return output.decode(), result


@pytest.fixture(scope="module")
def provider() -> Iterator[LinuxSandboxProvider]:
    created = LinuxSandboxProvider(SandboxSettings(), SystemClock(), FIRST_UID)
    yield created
    created.close()


@pytest.fixture
def machine(provider: LinuxSandboxProvider, tmp_path: Path) -> Machine:
    return Machine(provider, tmp_path)


@pytest.fixture(scope="module")
def shared(provider: LinuxSandboxProvider, tmp_path_factory: pytest.TempPathFactory) -> Machine:
    """For tests that do not look at the cache, so that they unpack busybox only once."""
    return Machine(provider, tmp_path_factory.mktemp("shared"))


@pytest.fixture(scope="module")
def busybox() -> bytes:
    return make_tar(busybox_layer())


# -- sandboxes on an image ---------------------------------------------------------------------


def test_the_attacks_of_the_self_test_fail_in_an_image(machine: Machine) -> None:
    assert machine.provider.check_images(str(machine.directory)) == ""


def test_a_sandbox_without_namespaces_says_why_it_runs_no_images(tmp_path: Path) -> None:
    weak = LinuxSandboxProvider(SandboxSettings(backend="unsafe-none"), SystemClock(), FIRST_UID)
    try:
        assert "need sandboxes with user namespaces" in weak.check_images(str(tmp_path))
    finally:
        weak.close()


def test_programs_have_the_same_privileges_with_and_without_an_image(
    shared: Machine, busybox: bytes
) -> None:
    script = "grep -hE '^(Uid|Gid|Cap|NoNewPrivs|Seccomp)' /proc/1/status /proc/self/status; id -un"
    on_host = shared.provider.open(0, 4 * MIB)
    try:
        expected = run_script(on_host, script)[0]
    finally:
        on_host.close()
    assert "Seccomp:\t2" in expected
    assert shared.run(shared.acquire_image(busybox), script)[0] == expected


def test_nothing_of_the_host_or_of_other_images_is_visible(shared: Machine, busybox: bytes) -> None:
    script = "echo $(ls -A / /usr /sandbox/.overlay); cd -P /box/../../..; pwd; ls /proc/1/root"
    assert shared.run(shared.acquire_image(busybox), script)[0].splitlines() == [
        "/: bin box dev etc proc sandbox tmp usr /sandbox/.overlay: /usr: bin",
        "/",
        "ls: /proc/1/root: Permission denied",
    ]


@pytest.mark.parametrize("slot", [0, 1])
def test_changes_to_an_image_last_only_for_one_task(
    shared: Machine, busybox: bytes, slot: int
) -> None:
    image = shared.acquire_image(busybox, [entry("opt/", mode=0o555), entry("opt/file", "old")])
    change = (
        "echo er >> /opt/file && chmod 700 /opt/file && mkdir /new && cat /opt/file && rm -r /opt"
    )
    output, result = shared.run(image, change, slot=slot)
    assert (output, result.exit_code, result.modified_image) == ("older\n", 0, True)
    output, result = shared.run(image, "cat /opt/file; test -e /new", slot=slot)
    assert (output, result.exit_code, result.modified_image) == ("old", 1, False)


@pytest.mark.parametrize(
    ("script", "is_reused"),
    [("touch /box/a /tmp/a", True), ("touch /a; rm /a", False), ("chmod 700 /", False)],
)
def test_a_sandbox_is_reused_only_if_its_image_is_untouched(
    shared: Machine, busybox: bytes, script: str, is_reused: bool
) -> None:
    image = shared.acquire_image(busybox)
    shared.run(image, script)
    assert (shared.run(image, "echo $$")[0] != "2\n") == is_reused


def test_changes_to_an_image_count_toward_a_large_working_directory(
    tmp_path: Path, busybox: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    with closing(
        LinuxSandboxProvider(SandboxSettings(), SystemClock(), FIRST_UID, tmp_path)
    ) as provider:
        machine = Machine(provider, tmp_path)
        image, write = machine.acquire_image(busybox), "head -c 3000000 /dev/zero >"
        monkeypatch.setattr("accord.sandbox.linux.MAX_IN_MEMORY_DISK_BYTES", 0)
        monkeypatch.setattr("accord.sandbox.handle.MAX_IN_MEMORY_DISK_BYTES", 0)
        assert provider.check_images(str(machine.directory)) == ""
        result = machine.run(image, f"{write} /usr/a")[1]
        assert (result.exit_code, result.limit, result.modified_image) == (0, None, True)
        assert machine.run(image, f"{write} /usr/a; {write} /box/a")[1].limit == "disk"


def test_the_overlay_and_the_work_directory_share_the_disk_limit(
    shared: Machine, busybox: bytes
) -> None:
    image, write = shared.acquire_image(busybox), "head -c 3000000 /dev/zero >"
    assert shared.run(image, f"{write} /usr/a")[1].limit is None
    assert shared.run(image, f"{write} /usr/a; {write} /box/a")[1].limit == "disk"
    assert shared.run(image, "true", disk=4096)[1].limit is None


@pytest.mark.parametrize(
    ("script", "limit"),
    [
        ("echo >> /large", "disk"),
        ("chmod 600 /opt/large; true", "disk"),
        ("echo >> /small; echo >> /small; : > /large; rm /small /opt/large", None),
    ],
)
def test_changing_a_file_that_is_too_large_to_copy_exceeds_the_disk_limit(
    shared: Machine, busybox: bytes, script: str, limit: str | None
) -> None:
    layer = [entry("large", bytes(100_000)), entry("opt/large", bytes(100_000)), entry("small")]
    image = shared.acquire_image(busybox, layer)
    assert shared.run(image, script, disk=50_000)[1].limit == limit
    assert shared.run(image, "cat /large > /dev/null", disk=50_000)[1].limit is None


def test_an_image_cannot_redirect_the_sandbox_s_own_paths(shared: Machine, busybox: bytes) -> None:
    links = [symlink(name, "/usr") for name in ("proc", "dev", "sandbox", "box", "tmp", "etc")]
    script = "cat /dev/null /proc/self/comm; id -un; ls /tmp /box"
    output, _ = shared.run(shared.acquire_image(busybox, links), script)
    assert output.split()[1:] == ["box", "/box:", "/tmp:"]


@pytest.mark.parametrize(
    "target",
    ["/proc", "/tmp/etc", "sandbox/box", "etc", "usr/bin/busybox", "x" * 300, "d/" * 2000, "/"],
    ids=lambda target: target[:15],
)
def test_no_link_of_an_image_keeps_its_sandbox_from_starting(
    shared: Machine, busybox: bytes, target: str
) -> None:
    image = shared.acquire_image(busybox, [symlink("etc", target)])
    assert shared.run(image, "id -un; grep -c 127 /etc/hosts")[0] == "box\n1\n"


def test_the_init_needs_nothing_from_the_image_even_without_its_native_library(
    tmp_path: Path, busybox: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("accord.sandbox.launch.bwrap.open_native_library", lambda: None)
    archive = io.BytesIO()
    with zipfile.ZipFile(archive, "w", zipfile.ZIP_DEFLATED) as file:
        file.writestr("cp437-X", "unzipped")
    with closing(LinuxSandboxProvider(SandboxSettings(), SystemClock(), FIRST_UID)) as own:
        image = Machine(own, tmp_path).acquire_image(busybox)
        with closing(own.open(0, 4 * MIB, image=image)) as sandbox:
            sandbox.unpack([archive.getvalue().replace(b"cp437-X", b"cp437-\x82")])
            assert run_script(sandbox, "cat cp437-é")[0] == "unzipped"


@pytest.mark.requires("cc", "root")
def test_the_native_init_takes_its_shared_libraries_from_the_host(
    tmp_path: Path, busybox: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The wheel's needs libpthread, which Python may not have loaded."""
    library = compile_library(["cc", "-Wl,--no-as-needed", "-lresolv"])
    monkeypatch.setattr("accord.sandbox.launch.code_bundle.find_native_library", lambda: library)
    with closing(LinuxSandboxProvider(SandboxSettings(), SystemClock(), FIRST_UID)) as own:
        image = Machine(own, tmp_path).acquire_image(busybox)
        with closing(own.open(0, 4 * MIB, image=image)) as sandbox:
            assert isinstance(sandbox, LinuxSandbox)
            assert "libresolv" in Path(f"/proc/{sandbox.init_pid}/maps").read_text()


USERS = "db:x:70:70::/:/bin/sh"


@pytest.mark.parametrize(
    "layer",
    [
        [entry("etc/passwd", USERS)],
        [entry("nix/passwd", USERS), symlink("etc/passwd", "../../nix/passwd")],
        [entry("usr/etc/passwd", USERS), symlink("etc", "/bin/../etc")],
    ],
    ids=["file", "linked file", "linked directory"],
)
def test_an_image_keeps_its_users_and_the_rest_of_etc(
    shared: Machine, busybox: bytes, layer: list[Entry]
) -> None:
    image = shared.acquire_image(busybox, layer, [entry("etc/motd", "kept\n")])
    script = "id -u db; id -un; cat /etc/motd; grep -c 127 /etc/hosts; ls /etc/accord"
    assert shared.run(image, script)[0].split() == ["70", "box", "kept", "1", "python"]


def test_a_mount_under_a_link_of_the_image_hides_nothing_else(
    shared: Machine, busybox: bytes, tmp_path: Path
) -> None:
    tmp_path.chmod(0o755)
    (tmp_path / "mounted").touch()
    image = shared.acquire_image(busybox, [entry("usr/opt/own"), symlink("opt", "usr/opt")])
    mounts = [Mount(source=str(tmp_path), target="/opt/data")]
    with closing(shared.provider.open(0, 4 * MIB, mounts, image=image)) as sandbox:
        assert run_script(sandbox, "echo /opt/* /opt/*/*")[0].split() == [
            *("/opt/data", "/opt/own", "/opt/data/mounted")
        ]


# -- layers ------------------------------------------------------------------------------------

LOWER = [
    *(entry(f"t/{name}", name) for name in ("file", "dir/old", "dir/sub/old")),
    symlink("t/link", "/t/dir"),
]
UNCHANGED = {"dir/old", "dir/sub/old", "file"}


@pytest.mark.parametrize(
    ("layer", "files"),
    [
        ([entry("t/.wh.file"), entry("t/.wh.absent")], {"dir/old", "dir/sub/old"}),
        ([entry("t/.wh.dir")], {"file"}),
        ([entry("t/.wh.dir"), entry("t/dir/sub/new")], {"file", "dir/sub/new"}),
        ([entry("t/dir/sub/new"), entry("t/.wh.dir")], {"file", "dir/sub/new"}),
        ([entry("t/dir/.wh..wh..opq"), entry("t/dir/sub/new")], {"file", "dir/sub/new"}),
        ([entry("t/dir/sub/new"), entry("t/dir/.wh..wh..opq")], {"file", "dir/sub/new"}),
        ([entry("t/dir"), entry("t/file/"), entry("t/file/new")], {"dir", "file/new"}),
        ([entry("t/dir"), entry("t/dir/.wh.old")], {"dir", "file"}),
        ([entry("t/link/new")], {*UNCHANGED, "dir/new"}),
        ([entry("t/.wh.link"), entry("t/link/new")], {*UNCHANGED, "link/new"}),
        ([symlink("t/up", "../../../../t"), entry("t/up/new")], {*UNCHANGED, "new"}),
        ([entry("/t/new"), entry("dev/null", type=tarfile.CHRTYPE)], {*UNCHANGED, "new"}),
        ([], UNCHANGED),
    ],
)
def test_a_layer_is_applied_as_the_oci_specification_says(
    shared: Machine, busybox: bytes, layer: list[Entry], files: set[str]
) -> None:
    output, _ = shared.run(shared.acquire_image(busybox, LOWER, layer), "find /t -type f")
    assert {line.removeprefix("/t/") for line in output.splitlines()} == files


def test_links_modes_and_times_are_kept_but_not_setuid_bits(
    shared: Machine, busybox: bytes
) -> None:
    layer = [
        entry("t/su", "su", mode=0o6751, mtime=1234),
        hard_link("t/same", "t/su"),
        hard_link("t/lower", "t/link/old"),
        entry("t/pipe", type=tarfile.FIFOTYPE),
    ]
    script = "cd /t; stat -c '%a %h %Y' same; test lower -ef dir/old -a -p pipe && cat lower"
    image = shared.acquire_image(busybox, LOWER, layer)
    assert shared.run(image, script)[0] == "751 2 1234\ndir/old"


def test_a_layer_changes_nothing_in_the_layers_of_other_images(machine: Machine) -> None:
    def read_files() -> dict[Path, tuple[int, int]]:
        paths = Path(victim.directory, victim.layers[0]).rglob("*")
        return {path: (path.lstat().st_ctime_ns, path.lstat().st_nlink) for path in paths}

    victim = machine.acquire_image(LOWER)
    before, stolen = read_files(), f"/layers/{victim.layers[0]}/t"
    changes = [hard_link("t/same", "t/file"), entry("t/link/old", "evil"), entry("t/", mode=0o700)]
    machine.acquire_image(LOWER, [*changes, symlink("out", stolen), entry("out/file", "evil")])
    with pytest.raises(Invalid, match="is not a file"):
        machine.acquire_image([symlink("out", stolen)], [hard_link("copy", "out/file")])
    assert read_files() == before


def test_an_archive_may_end_without_padding(shared: Machine, busybox: bytes) -> None:
    unpadded = make_tar([entry("last", "data")])[: tarfile.BLOCKSIZE + 4]
    assert shared.run(shared.acquire_image(busybox, unpadded), "cat /last")[0] == "data"


TWO_FILES = make_tar([entry("a", "data"), entry("b", "data")])


@pytest.mark.parametrize(
    ("layer", "message"),
    [
        ([entry("a/../../escape")], "contains '..'"),
        ([hard_link("a", "../archive")], "contains '..'"),
        ([hard_link("a", "/staging/archive")], "hard link 'a' is not a file"),
        ([entry("opt/disk", type=tarfile.BLKTYPE)], "'opt/disk' is a device node"),
        ([entry("d/" * 1300 + "deep")], "more than 256 directories deep"),
        ([symlink("a", "d/" * 200), symlink("b", "a/" + "d/" * 200), entry("b/c")], "deep"),
        ([symlink("loop", "loop"), entry("loop/a")], "'loop' is not a directory"),
        (make_tar([entry("again/")])[: tarfile.BLOCKSIZE] * 17_000, "larger than"),
        ([entry("x" * 300)], "File name too long"),
        ([entry(".wh...")], "names no file"),
        ([entry("a", pax_headers={"comment": "x" * 2 * MIB})], "headers are too large"),
        (tarfile.TarInfo.create_pax_global_header({"a": "x" * 20_000}) + TWO_FILES, "headers are"),
        (TWO_FILES[:514], "truncated"),
        (TWO_FILES[:1024] + b"?" * 512 + TWO_FILES[1536:], "damaged"),
        (gzip.compress(TWO_FILES, mtime=0)[:40], "damaged"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_bad_layer_is_bad_input_and_leaves_nothing(
    machine: Machine, layer: Layer, message: str
) -> None:
    with pytest.raises(Invalid, match=message):
        machine.acquire_image(layer)
    assert machine.list_files("layers") == machine.list_files("staging") == []


def test_a_layer_with_the_wrong_digest_is_not_unpacked(machine: Machine) -> None:
    content = machine.store(TWO_FILES)
    machine.blobs[content.digest] = TWO_FILES.replace(b"data", b"evil")
    with pytest.raises(Corrupt, match="digest"):
        machine.cache.acquire(Environment(name="test", archive=content), 0, threading.Event())
    assert machine.list_files("layers") == []


def test_packages_are_compiled_and_deep_ones_are_kept_or_refused(machine: Machine) -> None:
    files = [entry("a.py"), entry("script", "#!/bin/sh"), entry("d/" * 200 + "deep")]
    root = Path(machine.acquire_packages(files).source)
    assert (root / "script").stat().st_mode & 0o777 == 0o755
    assert (root / ("d/" * 200 + "deep")).exists()
    assert len(list(root.glob("__pycache__/a.*.pyc"))) == 1
    with pytest.raises(Invalid, match="directories deep"):
        machine.acquire_packages([entry("d/" * 1300 + "deep")])


# -- the cache ---------------------------------------------------------------------------------


def megabyte(name: str) -> list[Entry]:
    return [entry(name, bytes(MIB))]


def test_layers_are_shared_between_images_and_kept_across_restarts(machine: Machine) -> None:
    for _ in range(2):
        first = machine.acquire_image(LOWER, [entry("first")])
        second = machine.acquire_image(LOWER, [entry("second")])
        machine.acquire_packages([entry("module.txt")])
        assert first.layers[0] == second.layers[0]
        assert len(machine.downloads) == len(machine.list_files("layers")) == 4
        machine.restart()


def test_a_layer_whose_name_lacks_its_inodes_is_still_used(machine: Machine) -> None:
    machine.acquire_image(megabyte("file"))
    (layer,) = machine.list_files("layers")
    layer.rename(layer.with_name(layer.name.rpartition("-")[0]))
    machine.restart()

    machine.acquire_image(megabyte("file"))
    assert len(machine.downloads) == 1


def test_a_damaged_layer_is_fetched_again(machine: Machine) -> None:
    image = machine.acquire_image(megabyte("file"))
    with Path(image.directory, image.layers[0], "file").open("r+b") as file:
        start = file.read(4)
        file.seek(0)
        file.write(bytes(byte ^ 1 for byte in start))
    machine.restart()
    image = machine.acquire_image(megabyte("file"))
    assert Path(image.directory, image.layers[0], "file").read_bytes()[:4] == start
    assert (len(machine.downloads), len(machine.list_files("layers"))) == (2, 1)


@pytest.mark.parametrize("is_damaged", [False, True])
def test_a_local_toolchain_is_linked_instead_of_fetched_unless_it_is_damaged(
    machine: Machine, is_damaged: bool
) -> None:
    layers = (megabyte("file"), [entry("directory/other", b"x"), symlink("link", "/nowhere")])
    image = machine.acquire_image(*layers)
    local = machine.directory / "toolchains/tiny"
    local.parent.mkdir()
    (machine.directory / "environments").rename(local)
    local_file = local / "layers" / image.layers[0] / "file"
    content = local_file.read_bytes()
    if is_damaged:
        local_file.write_bytes(b"damaged")
    machine.downloads.clear()
    machine.restart()
    image = machine.acquire_image(*layers)
    file = Path(image.directory, image.layers[0], "file")
    assert file.read_bytes() == content
    assert file.samefile(local_file) is not is_damaged
    assert len(machine.downloads) == (1 if is_damaged else 0)
    assert len(machine.list_files("layers")) == 2


def test_the_least_recently_used_idle_layer_is_evicted(machine: Machine) -> None:
    machine.restart(max_bytes=7 * MIB // 2)
    held = machine.acquire_image(megabyte("held"))
    for name in ("a", "b", "a", "c", "a"):
        last = machine.acquire_image(megabyte(name))
        machine.cache.release(last)
    assert len(machine.downloads) == 4
    assert len(machine.list_files("layers")) == 3
    assert Path(held.directory, held.layers[0], "held").exists()


def test_a_decompression_bomb_evicts_nothing_and_is_fetched_once(machine: Machine) -> None:
    machine.restart(max_bytes=4 * MIB)
    machine.cache.release(machine.acquire_image(megabyte("innocent")))
    bomb = [file for number in range(5) for file in megabyte(str(number))]
    for _ in range(2):
        with pytest.raises(Invalid, match=r"executor\.environment_bytes"):
            machine.acquire_image(bomb)
    assert (len(machine.downloads), len(machine.list_files("layers"))) == (2, 1)


def test_a_layer_that_takes_too_long_to_unpack_is_bad_input_and_is_tried_once(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    crowded = [entry(f"d/{number}") for number in range(500)]
    machine.acquire_image(crowded, [entry("top")])  # a single archive would count as a toolchain
    slow = gzip.compress(make_tar([entry("d/.wh..wh..opq")])[: tarfile.BLOCKSIZE] * 5000)
    monkeypatch.setattr("accord.core.model.spec._MIN_FETCH_SECONDS", 1.0)
    for _ in range(2):
        with pytest.raises(Invalid, match="s of CPU time"):
            machine.acquire_image(crowded, slow)
    assert len(machine.downloads) == 3
    assert machine.list_files("staging") == []


@pytest.mark.requires("uid range")
def test_a_container_s_layer_has_the_same_limit_on_cpu_time(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    records = b"6 a=b\n" * 100 * tarfile.BLOCKSIZE
    header = tarfile.TarInfo("header")
    header.type = tarfile.XHDTYPE
    header.size = len(records)
    slow = gzip.compress(header.tobuf() + records + tarfile.TarInfo("file").tobuf()) * 200
    monkeypatch.setattr("accord.core.model.spec._MIN_FETCH_SECONDS", 0.5)
    machine.provider.isolation()
    directory = machine.directory / "sandboxes"
    runtime = create_runtime(machine.provider, find_id_range(), directory, SystemClock())
    with closing(runtime):
        machine.restart(files=ContainerLayers(runtime))
        for _ in range(2):
            with pytest.raises(Invalid, match="CPU time"):
                machine.acquire_image(slow, user="ann")
    assert len(machine.downloads) == 1


def test_a_cached_image_does_not_wait_for_others_to_be_unpacked(machine: Machine) -> None:
    machine.acquire_image([entry("file")])
    machine.restart()  # the layer is then due for a check
    stop = threading.Event()
    stop.set()  # so that a caller who would have to wait fails instead
    with ExitStack() as held:
        for user in 2 * ("ann", "bob", "cat"):
            held.enter_context(machine.cache._unpack_permits.hold(user, stop))
        machine.acquire_image([entry("file")], user="dan", stop=stop)


@pytest.mark.requires("mounts")
def test_a_full_disk_evicts_idle_layers_and_otherwise_keeps_its_reserve(tmp_path: Path) -> None:
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=2m", "small", tmp_path], check=True)
    own = LinuxSandboxProvider(SandboxSettings(), SystemClock(), FIRST_UID)
    try:
        machine = Machine(own, tmp_path)
        held = machine.acquire_image(megabyte("a"))
        with pytest.raises(NoSpace, match="no room for the environment test"):
            machine.acquire_image(megabyte("b"))
        # This copy would fit, but only by taking the reserve.
        lower = [entry("c", bytes(480 << 10))]
        with pytest.raises(NoSpace, match="no room for the environment test"):
            machine.acquire_image(lower, [hard_link("copy", "c")])
        assert os.statvfs(tmp_path).f_bavail > 100
        machine.cache.release(held)
        assert [machine.acquire_image(megabyte("b")).layers[0]] == [
            path.name for path in machine.list_files("layers")
        ]
    finally:
        own.close()
        subprocess.run(["umount", "--lazy", tmp_path], check=True)

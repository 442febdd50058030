"""An executor's cache of resolved references: its bound, and its files."""

from accord.apps.workspaces.executor.resolutions import MIN_ENTRY_BYTES, Resolution, ResolutionCache
from accord.core.model.result import inline_content
from accord.core.model.spec import Image

RESOLUTION = Resolution(
    "sha256:1", Image(manifest=inline_content(b"{}"), architecture="amd64", layers=())
)


def test_the_least_recently_used_entry_leaves_the_memory_and_the_disk(tmp_path):
    cache = ResolutionCache(tmp_path, 2 * MIN_ENTRY_BYTES)
    cache.put("a", RESOLUTION, 0)
    cache.put("b", RESOLUTION, 0)
    cache.get("a")
    cache.put("c", RESOLUTION, 0)

    assert [key for key in "abc" if cache.get(key)] == ["a", "c"]
    assert sorted(path.name for path in tmp_path.iterdir()) == ["a", "c"]


def test_after_a_restart_an_entry_is_known_but_not_fresh(tmp_path):
    cache = ResolutionCache(tmp_path)
    cache.put("kept", RESOLUTION, 10)
    cache.put("forgotten", RESOLUTION, 10)
    cache.forget("forgotten")
    assert cache.is_fresh("kept", 0)

    restarted = ResolutionCache(tmp_path)
    assert (restarted.get("kept"), restarted.get("forgotten")) == (RESOLUTION, None)
    assert not restarted.is_fresh("kept", 0)


def test_a_damaged_file_is_deleted(tmp_path):
    ResolutionCache(tmp_path).put("a", RESOLUTION, 0)
    path = tmp_path / "a"
    path.write_bytes(path.read_bytes().replace(b"amd64", b"arm64"))

    assert ResolutionCache(tmp_path).get("a") is None
    assert not path.exists()


def test_an_entry_that_cannot_be_written_stays_in_memory(tmp_path):
    (tmp_path / "file").touch()
    cache = ResolutionCache(tmp_path / "file" / "references")
    cache.put("a", RESOLUTION, 0)
    assert cache.get("a") == RESOLUTION

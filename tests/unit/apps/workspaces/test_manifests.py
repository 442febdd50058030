"""Which manifest of an index is chosen, and what a registry's error may show."""

import json

import pytest

from accord.apps.workspaces.images.explanations import MAX_EXPLANATION_CHARS, extract_explanation
from accord.apps.workspaces.images.manifests import (
    MAX_FOLLOWED_ENTRIES,
    MAX_INDEX_DEPTH,
    find_manifest,
)
from tests.support.fake_registry import digest_of

AMD64 = {"os": "linux", "architecture": "amd64"}


class Documents:
    """A repository's files, by digest."""

    def __init__(self):
        self.files = {}
        self.read_count = 0

    def add(self, document, kind, **fields):
        data = json.dumps(document).encode()
        self.files[digest_of(data)] = data
        media_type = f"application/vnd.oci.{kind}.v1+json"
        return {"mediaType": media_type, "digest": digest_of(data), "size": len(data), **fields}

    def add_image(self, name, architecture="amd64", config_kind="image.config", **fields):
        config = self.add(AMD64 | {"architecture": architecture, "name": name}, config_kind)
        return self.add({"config": config, "layers": []}, "image.manifest", **fields)

    def add_index(self, *entries, **fields):
        return self.add({"manifests": entries}, "image.index", **fields)

    def read(self, path):
        self.read_count += 1
        return self.files[path.partition("/")[2]]

    def choose(self, index):
        return json.loads(find_manifest(index["digest"], "amd64", self.read).config)["name"]


@pytest.fixture
def documents():
    return Documents()


def test_an_entry_that_names_the_platform_is_preferred_and_no_other_is_read(documents):
    index = documents.add_index(
        documents.add_image("unlabelled"),
        documents.add_image("attestation", platform={"os": "unknown", "architecture": "unknown"}),
        documents.add_image("right", platform=AMD64),
    )
    assert documents.choose(index) == "right"
    assert documents.read_count == 3


def test_an_entry_without_a_platform_is_judged_by_its_configuration(documents):
    others = [
        documents.add_image("other", "arm64"),
        documents.add_image("signature", config_kind="empty"),
        documents.add_image("future", mediaType="application/example"),
        documents.add({"blobs": []}, "image.manifest"),
    ]
    assert documents.choose(documents.add_index(*others, documents.add_image("right"))) == "right"
    with pytest.raises(ValueError, match="no version for linux/amd64"):
        documents.choose(documents.add_index(*others))


def test_the_search_goes_on_after_a_nested_index_without_the_platform(documents):
    index = documents.add_index(
        documents.add_index(),
        documents.add_index(documents.add_image("other", "arm64"), platform=AMD64),
        documents.add_index(documents.add_image("right", platform=AMD64)),
    )
    assert documents.choose(index) == "right"


def test_the_depth_of_indexes_is_bounded(documents):
    entry = documents.add_image("right")
    for _ in range(MAX_INDEX_DEPTH):
        entry = documents.add_index(entry)
    assert documents.choose(entry) == "right"
    with pytest.raises(ValueError, match="nested more than"):
        documents.choose(documents.add_index(entry))


def test_a_wide_index_causes_few_requests(documents):
    inner = documents.add_index(*[documents.add_index()] * 10)
    with pytest.raises(ValueError, match="entries of its index"):
        documents.choose(documents.add_index(*[inner] * 10))
    assert documents.read_count == 1 + MAX_FOLLOWED_ENTRIES


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        (
            b'{"errors": [{"code": "DENIED"}, {"message": "log in", "detail": [1]}]}',
            "DENIED; log in",
        ),
        (b'{"details": "incorrect username or password"}', "incorrect username or password"),
        (b'{"message": "a\\u001b[2J\\r\\n\\u202eb"}', "a [2J b"),
        (b"pw and xlong-tokenx, but upward", "*** and x***x, but upward"),
        (b'{"errors": [{"message": "cut o', ""),
        (b"[" * 60_000, ""),
        (b"\xffbusy", "\ufffdbusy"),
        (b"x" * 60_000, "x" * (MAX_EXPLANATION_CHARS - 3) + "..."),
    ],
    ids=["errors", "token", "controls", "secrets", "cut", "deep", "binary", "long"],
)
def test_an_explanation_is_one_short_line_without_secrets(body, expected):
    assert extract_explanation(body, ["", "pw", "long-token"]) == expected

"""Version 0.2 had other function tests, workspaces, language versions and grades for an LMS."""

from __future__ import annotations

import hashlib
import itertools
import re
import zlib
from collections.abc import Iterator
from functools import partial
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from accord.core.grading.case_pack import PackReader
from accord.core.model.errors import Corrupt, NotFound
from accord.core.model.languages import PRESETS
from accord.core.model.replica import Stage
from accord.core.model.result import Content, inline_content
from accord.core.model.serialization import encode
from accord.core.model.spec import Spec, contents_in
from accord.core.model.task import Task
from accord.ports.blobs import BlobStore
from accord.ports.store import Store
from accord.stores.old_formats.courses import (
    ADJUSTMENTS_PREFIX,
    COURSE_PREFIX,
    ENTRY_PREFIX,
    find_assignment,
    make_assignment_key,
)
from accord.stores.old_formats.isolation import exchanges_only_data
from accord.stores.old_formats.values import (
    Document,
    decode_document,
    read_document,
    report_damage,
    rewrite_document,
    scan_documents,
)

_PACK_MAGIC = b"ACCORD-TESTS-1\n"
_PACK_PREAMBLE_BYTES = len(_PACK_MAGIC) + 32 + 8
"""The magic is followed by the SHA-256 and the length of the header, then the header and the contents."""
_ANY_NAME = "*"
_ISOLATION_WARNING = (
    "These tests are from an early version of Accord. Those that need more than calls with data run in the "
    "student's process, and can be read and cheated. If the problem requires isolation, they fail instead. "
    "Push or upload it again, so that Accord can find out what each test needs."
)
_MOODLE_URL_PATTERN = re.compile(r".*/mod/lti/services\.php/\d+/lineitems\?type_id=\d+")


# -- function tests --------------------------------------------------------------------------


def _is_old_tester(tester: Document | None) -> bool:
    if not tester or tester.get("protocol") != "python":
        return False
    # From 0.3 on, a tester that requires isolation is stored with ``isolated`` set.
    return "isolated" not in tester or (tester["require_isolation"] and tester["isolated"] is None)


def _keep_isolated(tester: Document, cases: list[Document], pack: PackReader | None = None) -> None:
    """Give an interface to each test that must or can stay isolated. The others run in the program's process.

    Versions 0.1 and 0.2 did not record which names a test uses, so it gets all.
    """

    def can_be_isolated(case: Document) -> bool:
        if case.get("test") is None:  # pytest's files, which may use any fixture
            return False
        test = msgspec.convert(case["test"], Content)
        source = b"".join(pack.chunks(test)) if pack else test.inline
        return source is not None and exchanges_only_data(source)

    undecided = (case for case in cases if not case.get("unisolated") and not case.get("interface"))
    isolated = [c for c in undecided if tester.get("require_isolation") or can_be_isolated(c)]
    for case in isolated:
        case |= {"interface": [_ANY_NAME], "write_back": True}
    if any(case.get("test") is None for case in isolated):  # pytest's files import by name
        tester["entry_points"] = [*tester.get("entry_points", ()), _ANY_NAME]


def _measure_header(preamble: bytes) -> int:
    return int.from_bytes(preamble[_PACK_PREAMBLE_BYTES - 8 : _PACK_PREAMBLE_BYTES])


def _encode_header(tests: Document) -> bytes:
    """Return the start of a pack, up to its contents."""
    header = encode(tests)
    return _PACK_MAGIC + hashlib.sha256(header).digest() + len(header).to_bytes(8) + header


def _split_pack(pack: bytes) -> tuple[Document, bytes]:
    """Return the tests and the contents of a pack, or of its start. Raises Corrupt."""
    end = _PACK_PREAMBLE_BYTES + _measure_header(pack)
    return decode_document(pack[_PACK_PREAMBLE_BYTES:end]), pack[end:]


def convert_own_tests(spec: Document) -> bool:
    """Convert the function tests that a spec has itself, and return whether it has such. Raises Corrupt."""
    tester = spec.get("interactor")
    if not (tester and _is_old_tester(tester)):
        return False

    case_pack = spec.get("case_pack")
    if case_pack and (pack := case_pack["content"].get("inline")):
        tests, contents = _split_pack(pack)
        reader = PackReader(lambda offset, size: pack[offset : offset + size])
        _keep_isolated(tester, tests["cases"], reader)
        case_pack["content"] = inline_content(_encode_header(tests) + contents)
    else:
        _keep_isolated(tester, spec.get("cases", []))
    return True


class _ConvertedPack(NamedTuple):
    content: Content
    has_old_tests: bool = False


class ProblemPacks:
    """Converts the case packs of problems with function tests, each once."""

    def __init__(self, blobs: BlobStore) -> None:
        self._blobs = blobs
        self._converted: dict[str, _ConvertedPack] = {}

    def convert(self, pack: Content) -> _ConvertedPack:
        if pack.digest not in self._converted:
            try:
                self._converted[pack.digest] = self._rewrite(pack)
            except NotFound:  # its problem was deleted
                return _ConvertedPack(pack)
            except Corrupt as error:
                report_damage(f"file {pack.digest}", error)
                return _ConvertedPack(pack)
        return self._converted[pack.digest]

    def _rewrite(self, pack: Content) -> _ConvertedPack:
        def read(offset: int, size: int) -> bytes:
            if pack.inline:
                return pack.inline[offset : offset + size]
            return b"".join(self._blobs.read(pack.digest, offset, size))

        start = _PACK_PREAMBLE_BYTES + _measure_header(read(0, _PACK_PREAMBLE_BYTES))
        tests, _ = _split_pack(read(0, start))
        if not _is_old_tester(tests.get("interactor")):
            return _ConvertedPack(pack)

        _keep_isolated(tests["interactor"], tests["cases"], PackReader(read))
        header = _encode_header(tests)
        if pack.inline:
            return _ConvertedPack(inline_content(header + pack.inline[start:]), has_old_tests=True)

        chunks = itertools.chain([header], self._blobs.read(pack.digest, start))
        digest, size = self._blobs.put(chunks)
        for user in self._blobs.users(pack.digest):
            self._blobs.allow(digest, user)
        return _ConvertedPack(Content(digest=digest, size=size), has_old_tests=True)


# -- problems and submissions ----------------------------------------------------------------


def convert_version(store: Store, packs: ProblemPacks, version: Document) -> None:
    """Convert the function tests and the language version of a problem's version."""
    if "toolchains" in version:
        return

    selector = version["requires"].pop("language_version", "")
    languages = version["languages"] or PRESETS
    version["toolchains"] = dict.fromkeys(languages, selector) if selector else {}

    case_pack = version["case_pack"]
    if case_pack["interactor_memory"]:
        pack, has_old_tests = packs.convert(msgspec.convert(case_pack["content"], Content))
        if pack.inline is None:
            rewrite_document(store, ENTRY_PREFIX + version["name"], partial(_keep_blob, pack))
        case_pack["content"] = pack
        if has_old_tests:
            version["unisolated_tests"] = [_ISOLATION_WARNING, *version.get("unisolated_tests", ())]


def _keep_blob(content: Content, entry: Document) -> None:
    entry["blobs"] = sorted({*entry["blobs"], content.digest})


def mark_deleted_source(task: Task, blobs: BlobStore) -> Task:
    """Record if a submission's source has expired, which would now count as damage.

    Call it before ``convert_submission``.
    """
    problem = task.spec.problem
    if problem is None or "variant" in problem.record or task.file_delete_state is not Stage.DONE:
        return task
    files = (content for _, content in contents_in(task.spec.source) if content.inline is None)
    return replace(task, is_source_deleted=any(blobs.size(file.digest) is None for file in files))


def convert_submission(spec: Spec, packs: ProblemPacks) -> Spec:
    """Return the spec with its problem's converted tests, and with the variant of its language."""
    problem = spec.problem
    if problem is None or "variant" in problem.record:
        return spec

    case_pack = spec.case_pack
    if case_pack and case_pack.interactor_memory:
        case_pack = replace(case_pack, content=packs.convert(case_pack.content).content)

    # This held the submitter's variant, such as pypy, or else the problem's version, such as 3.11.
    selector = spec.requires.language_version
    record = {**problem.record, "variant": selector if selector[:1].isalpha() else ""}
    return replace(spec, case_pack=case_pack, problem=replace(problem, record=record))


# -- workspaces ------------------------------------------------------------------------------


def convert_workspace(blobs: BlobStore, workspace: Document) -> None:
    """Convert a workspace or a snapshot."""
    setup = workspace["setup"]
    # A later release may have written the document again, but sets ``is_single_user`` when it runs.
    has_run = workspace.get("generation") and workspace.get("is_single_user") is None
    is_old = has_run or "lacks_memory" not in setup

    # Every process ran as root, whatever its user was called, so root owns all the files.
    if is_old and setup["layers"] and setup["user"] not in ("root", "0"):
        home = f"/home/{setup['user']}"
        setup |= {"user": "root", "cwd": setup["cwd"] or home, "env": {"HOME": home} | setup["env"]}

    # Small layers were inline, and compressed.
    for layer in setup["layers"]:
        if layer.get("inline") is not None:
            tar = zlib.decompress(layer.pop("inline"))
            layer["digest"], layer["size"] = blobs.put([tar], workspace["user"])

    workspace.pop("secret", None)


# -- grades for an LMS -----------------------------------------------------------------------


def convert_deliveries(store: Store, after: str) -> Iterator[str]:
    """Record the comments as sent, for each connection after ``after``. Yield its name.

    Version 0.2 sent none. Sending them now would send the grades again, and overwrite the changes that
    teachers have made in the LMS.
    """
    for name, connection in scan_documents(store, "lti-connection/", after):
        course = read_document(store, COURSE_PREFIX + connection["course"])
        for column_key, column in connection["columns"].items():
            if course and (assignment := find_assignment(course, column["assignment"])):
                key = ADJUSTMENTS_PREFIX + make_assignment_key(course, assignment)
                adjustments = read_document(store, key) or {"items": {}}
                rewrite_document(
                    store,
                    f"lti-grades/{connection['id']}/{connection['course_created']}/{column_key}",
                    partial(_add_comments, connection, adjustments["items"]),
                )
        yield name


def _add_comments(connection: Document, adjustments: Document, deliveries: Document) -> None:
    # Only Moodle is sent a comment without a grade.
    is_moodle = _MOODLE_URL_PATTERN.fullmatch(connection["line_items_url"])
    for subject, delivery in deliveries["by_subject"].items():
        comment = adjustments.get(connection["students"].get(subject), {}).get("comment", "")
        delivery.setdefault("comment", comment if delivery["grade"] or is_moodle else "")

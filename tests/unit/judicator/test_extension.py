"""The judicator honours each field of an extension, and is safe without any."""

from __future__ import annotations

from pathlib import Path

import msgspec

from accord.core.lifecycle.status import Status
from accord.core.model.ids import Digest, TokenId, UserName
from accord.core.model.policy import Policy
from accord.core.model.user import Role, Token, hash_token
from accord.judicator.extension import ExtensionFactory, JudicatorExtension
from accord.judicator.records.storage_kinds import StorageKind
from accord.ports.store import KeyValue, ValueReferences
from tests.support.judicator_harness import JudicatorHarness

SAM = UserName("sam")


def world_with(spool: Path, *extensions: JudicatorExtension) -> JudicatorHarness:
    world = JudicatorHarness(spool)
    world.policy = Policy(unsendable_after=10.0)
    world.new_judicator(apps=[app_of(extension) for extension in extensions])
    return world


def app_of(extension: JudicatorExtension) -> ExtensionFactory:
    return lambda _kernel: extension


def authenticate(world: JudicatorHarness, group: str = "") -> Token | None:
    token = Token(
        id=TokenId("t1"),
        user=SAM,
        role=Role.SUBMITTER,
        hash=hash_token("secret"),
        created=0.0,
        group=group,
    )
    world.judicator.put_token(token)
    return world.judicator.authenticate(token.hash)


def test_without_apps_an_ordinary_token_is_accepted(tmp_path: Path) -> None:
    assert authenticate(world_with(tmp_path)) is not None


def test_a_token_of_a_course_is_refused_unless_an_extension_vouches_for_it(tmp_path: Path) -> None:
    assert authenticate(world_with(tmp_path), "algo") is None
    assert authenticate(world_with(tmp_path, JudicatorExtension()), "algo") is None
    vouching = JudicatorExtension(check_token=lambda token: token)
    assert authenticate(world_with(tmp_path, vouching), "algo") is not None


def test_any_extension_can_restrict_or_refuse_a_token(tmp_path: Path) -> None:
    accepting = JudicatorExtension(check_token=lambda token: token)
    refusing = JudicatorExtension(check_token=lambda _token: None)
    restricting = JudicatorExtension(
        check_token=lambda token: msgspec.structs.replace(token, group="algo")
    )
    assert authenticate(world_with(tmp_path, accepting, refusing)) is None
    assert authenticate(world_with(tmp_path, refusing, accepting)) is None
    token = authenticate(world_with(tmp_path, restricting, accepting))
    assert token is not None
    assert not token.can_see_machines


def test_the_file_deleter_keeps_the_blobs_of_an_apps_values(tmp_path: Path) -> None:
    def read(pair: KeyValue) -> ValueReferences:
        return ValueReferences(SAM, [Digest(pair.value.decode())])

    world = world_with(tmp_path, JudicatorExtension(reference_readers={"app/": read}))
    root, size = world.judicator.context.blobs.put([b"needed"])
    garbage, _ = world.judicator.context.blobs.put([b"not needed"])
    world.store.put_if_absent("app/1", root.encode())
    world.work()
    world.clock.advance(2 * world.judicator.context.settings.blob_grace)
    world.work()
    assert (world.blobs.size(root), world.blobs.size(garbage)) == (size, None)


def test_the_storage_usage_of_all_extensions_counts_for_the_user(tmp_path: Path) -> None:
    kind = StorageKind(name="things", count_bytes=lambda: {SAM: 1000})
    extension = JudicatorExtension(storage_kinds=[kind])
    world = world_with(tmp_path, extension, extension)
    world.work()
    assert world.judicator.storage(SAM).users[0].files == 2000


def test_a_forecast_explains_the_wait_and_keeps_the_task_from_failing(tmp_path: Path) -> None:
    sentence = "A machine is on its way."
    starting = JudicatorExtension(forecast=lambda classes: dict.fromkeys(classes, sentence))
    for extension, status in ((starting, Status.PENDING), (JudicatorExtension(), Status.FAILED)):
        world = world_with(tmp_path, extension)
        task = world.add()
        expected = extension is starting
        assert (sentence in world.judicator.explain(task.id)) == expected
        assert (sentence in world.judicator.backlog().groups[0].explanation) == expected
        world.pass_time(30)
        assert world.status(task) is status


class CountingJob:
    name = "count"
    interval_seconds = 0.0
    passes = 0

    def run(self, now: float) -> int:
        self.passes += 1
        return 0


def test_each_leader_job_has_its_own_loop_and_runs_only_on_the_leader(tmp_path: Path) -> None:
    jobs = [CountingJob(), CountingJob()]
    judicator = world_with(tmp_path, JudicatorExtension(leader_jobs=jobs)).judicator
    judicator.leader.extension_runners[0].step()
    assert [job.passes for job in jobs] == [1, 0]
    judicator.leadership.stop()
    judicator.leader.extension_runners[0].step()
    assert [job.passes for job in jobs] == [1, 0]

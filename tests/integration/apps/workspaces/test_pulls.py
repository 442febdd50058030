"""The client for registries, and the gateway's copies, against crafted images and faults."""

import functools
import json
import traceback

import pytest
from msgspec.structs import replace

from accord import config
from accord.apps.workspaces.gateway.builds import Build, Recipe
from accord.apps.workspaces.gateway.image_finder import ImageFinder
from accord.apps.workspaces.images import registry as client
from accord.apps.workspaces.images.credentials import Login, find_login, read_logins
from accord.apps.workspaces.images.references import Reference
from accord.apps.workspaces.interface import WorkspaceCalls
from accord.apps.workspaces.model import Snapshot
from accord.apps.workspaces.settings import WorkspaceSettings
from accord.core.model.errors import Invalid, NotFound, PullFailed, StorageFull
from accord.core.model.ids import UserName
from accord.core.model.user import User
from accord.gateway.api.blobs import BlobUpload
from tests.support.clock import FakeClock
from tests.support.fake_registry import (
    ARCHITECTURE,
    corrupt,
    cut_off,
    digest_of,
    fail_with,
    run_fake_registry,
    stall,
)
from tests.support.site import open_site
from tests.support.waiting import poll_until

ANN = UserName("ann")
LAYER = b"0123456789"
LOGIN = Login("team", "example")
compress = vars(client)["zstd"].compress


class Observer:
    def __init__(self):
        self.clock = FakeClock()
        self.waits = []
        self.received_bytes = 0

    def note_received(self, _layer, size):
        self.received_bytes = size

    def wait(self, seconds, _reason):
        self.waits.append(seconds)
        self.clock.advance(seconds)


@pytest.fixture
def registry():
    with run_fake_registry() as server:
        server.publish("latest", LAYER)
        yield server


@pytest.fixture
def services(tmp_path, registry):
    environ = {"ACCORD_WORKSPACES_REGISTRIES": f"docker.io={registry.address}"}
    with open_site(tmp_path) as site:
        site.judicator.set_quotas(User(name=UserName("poor"), storage=1 << 20))
        site.pass_time(60)
        poll_until(lambda: site.judicator.storage("poor").users[0].limit == 1 << 20)
        yield replace(site.app.extensions["accord"], settings=config.load(None, environ, {}))


def pull(registry, observer=None, *, logins=None, others=(), version="latest"):
    observer = observer or Observer()
    allowed = [f"docker.io={registry.address}", *others]
    repository = client.Repository("docker.io/a/b", allowed, logins or {}, observer.clock)
    image, _ = repository.resolve(version, ARCHITECTURE, observer)
    return repository.download(image, image.layers[0], b"".join, observer)


def copy(services, user=ANN):
    reference = Reference(
        "docker.io", "swebench/sweb.eval.x86_64.scikit-learn_1776_scikit-learn-10297", "latest"
    )
    return ImageFinder(services, user, (), lambda: None).copy(reference)


def test_an_image_cannot_make_the_server_request_an_address(registry):
    internal_url = f"http://localhost:{registry.server_port}/internal"
    registry.publish("latest", LAYER, urls=[internal_url])
    assert pull(registry) == LAYER
    for setting in ("storage", "realm"):
        for url in (internal_url, "https://127.0.0.1:1", "file:///etc"):
            setattr(registry, setting, url)
            with pytest.raises(PullFailed, match="neither a public HTTPS host"):
                pull(registry)
    assert not any("internal" in path for path, _ in registry.requests)


def test_a_layer_expands_only_within_a_ratio_and_the_quota(services, registry):
    registry.publish("latest", compress(bytes(2 << 20)), kind="layer.v1.tar+zstd")
    assert copy(services).layers[0].size == 2 << 20
    with pytest.raises(StorageFull):
        copy(services, UserName("poor"))
    registry.publish("latest", compress(bytes(30 << 20)))
    with pytest.raises(PullFailed, match="expands too much"):
        pull(registry)


@pytest.mark.parametrize("size", [-1, 5, 1 << 39])
def test_a_wrong_size_is_not_taken_for_an_outage(registry, size):
    registry.publish("latest", LAYER, size=size)
    with pytest.raises(PullFailed, match="size"):
        pull(registry, observer := Observer())
    assert sum(observer.waits) < 10


def test_a_response_without_a_length_is_read_only_up_to_the_layers_size(registry):
    def send_too_much(handler, body):
        handler.send_response(200)
        handler.send_header("Connection", "close")
        handler.end_headers()
        handler.wfile.write(body * 100)

    registry.faults[digest_of(LAYER)] = [send_too_much] * 10
    observer = Observer()
    with pytest.raises(PullFailed):
        pull(registry, observer)
    assert observer.received_bytes <= len(LAYER)


@pytest.mark.parametrize("part", ["manifest", "layer"])
def test_corrupt_bytes_are_downloaded_again_but_never_accepted(registry, part):
    version = registry.publish("latest", LAYER)
    faults = registry.faults[version if part == "manifest" else digest_of(LAYER)]
    faults += [corrupt]
    assert pull(registry, version=version) == LAYER
    faults += [corrupt] * 10
    with pytest.raises(PullFailed, match="wrong digest"):
        pull(registry, version=version)


@pytest.mark.parametrize("second", [[], [lambda handler, body: handler.respond(200, body)]])
def test_a_download_is_resumed_with_or_without_support_for_ranges(registry, second):
    registry.faults["latest"] = [cut_off]
    registry.faults[digest_of(LAYER)] = [cut_off, *second]
    assert pull(registry) == LAYER
    assert registry.downloads[digest_of(LAYER)] == [None, "bytes=5-"]


def test_retries_honour_retry_after_and_end(registry):
    registry.faults["latest"] = [fail_with(429, 300)]
    registry.faults[digest_of(LAYER)] = [fail_with(503, 7), fail_with(502, "soon")]
    assert pull(registry, observer := Observer()) == LAYER
    assert observer.waits[:2] == [300, 7]
    for fault, message in (
        (fail_with(503), "503. Try again later"),
        (fail_with(429, 9000), "9000 s"),
    ):
        registry.faults["latest"] = [fault] * 100
        with pytest.raises(PullFailed, match=message):
            pull(registry)


def test_a_password_goes_only_to_its_own_host_and_no_token_follows_a_redirect(registry):
    registry.login = LOGIN.authorization
    with pytest.raises(NotFound, match="registry_credentials"):
        pull(registry, logins={"docker.io": LOGIN})
    other_host = f"localhost:{registry.server_port}"
    registry.storage = f"http://{other_host}/storage"
    registry.faults[digest_of(LAYER)] = [fail_with(403)]  # as for a signed URL that has expired
    assert pull(registry, logins={registry.address: LOGIN}, others=[other_host]) == LAYER
    assert {header for path, header in registry.requests if "storage" in path} == {None}


def test_credentials_are_read_as_docker_writes_them_or_refused(tmp_path):
    auths = {
        "https://index.docker.io/v1/": {"auth": LOGIN.authorization.split()[1]},
        "r.example/team": {"username": "team", "password": "example"},
    }
    (path := tmp_path / "config.json").write_text(json.dumps({"auths": auths}))
    assert read_logins(str(path)) == {"docker.io": LOGIN, "r.example/team": LOGIN}
    path.write_text(json.dumps({"auths": {"ghcr.io": {}}, "credsStore": "desktop"}))
    assert find_login(read_logins(str(path)), "docker.io/a/b") is None
    with pytest.raises(PullFailed, match="credential helpers"):
        find_login(read_logins(str(path)), "ghcr.io/a/b")
    with pytest.raises(Invalid, match="sandboxes see /usr"):
        WorkspaceSettings(registry_credentials="/usr/local/etc/config.json").check(
            config.Settings()
        )


def test_an_image_for_tasks_needs_its_registry_only_once(services, registry):
    environment = copy(services)
    registry.files.clear()
    assert copy(services) == environment
    assert services.judicator.read_blob(environment.contents[1].digest, 0, 100) == LAYER
    remote = replace(environment.image, repository="docker.io/a/b", pulled_count=1)
    with pytest.raises(Invalid, match="layers are in a registry"):
        services.judicator.put_environment(ANN, replace(environment, image=remote))


def test_an_image_for_tasks_gets_no_uploaded_layer_by_naming_its_digest(services, registry):
    upload = BlobUpload(services.judicator, ANN, None, "upload")
    upload.write(functools.partial(next, iter([LAYER]), b""), 0, lambda: None)
    upload.commit()
    del registry.files[digest_of(LAYER)]

    with pytest.raises(PullFailed, match="no longer has"):
        copy(services)


def test_a_malformed_proxy_fails_a_pull_without_its_password(monkeypatch):
    monkeypatch.setenv("https_proxy", "http://ann:hunter2#1@localhost:3128")
    observer = Observer()
    repository = client.Repository("r.invalid/a", ["r.invalid"], {}, observer.clock)

    with pytest.raises(PullFailed, match="Percent-encode") as raised:
        repository.resolve("1", ARCHITECTURE, observer)
    assert "hunter2" not in "".join(traceback.format_exception(raised.value))
    assert not observer.waits


def test_a_reference_never_stands_for_an_image_that_was_built_on_it(services):
    base = copy(services)
    built = replace(base.image, layers=base.layers * 2)
    services.judicator.put_environment(ANN, replace(base, name="autograder", image=built))
    assert copy(services) == base


def test_a_password_is_not_sent_without_https():
    repository = client.Repository("r.example/a", ["r.example"], {"r.example": LOGIN}, FakeClock())
    with pytest.raises(ValueError, match="without HTTPS"):
        repository._authenticate('Bearer realm="http://r.example/token"')


def test_a_slow_pull_delays_no_other_user(services, registry):
    call = services.judicator.channel.call

    def start_build(user, image):
        snapshot = Snapshot(user=user, name="t", id="1")
        call(WorkspaceCalls.put_snapshot, snapshot)
        recipe = Recipe(image=image, template="", steps=(), start_commands=(), is_for_tasks=True)
        Build(services, snapshot, recipe, "").start()

    def read_error(user):
        return call(WorkspaceCalls.get_snapshot, user, "t", "1").error

    registry.files["slow"] = b""
    registry.faults["slow"] = [stall]
    start_build(ANN, "a/b:slow")
    poll_until(lambda: registry.requests)
    start_build("bob", "a/b:missing")
    poll_until(lambda: read_error("bob"))
    assert not read_error(ANN)
    registry.may_continue.set()
    poll_until(lambda: read_error(ANN))

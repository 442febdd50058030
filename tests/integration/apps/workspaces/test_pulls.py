"""Pulls from a registry that serves crafted images. Like Docker Hub, it wants a token and redirects blobs."""

import hashlib
import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from msgspec.structs import replace

from accord import config
from accord.apps.workspaces import pulls
from accord.apps.workspaces.builds import Build, Recipe
from accord.apps.workspaces.interface import WorkspaceCalls
from accord.apps.workspaces.model import Snapshot
from accord.apps.workspaces.services import list_snapshots
from accord.core.model.errors import Invalid, StorageFull
from accord.core.model.ids import UserName
from accord.core.model.user import User
from tests.support.site import open_site
from tests.support.waiting import poll_until

ANN = UserName("ann")
compress = vars(pulls)["zstd"].compress


class Handler(BaseHTTPRequestHandler):
    server: "Registry"

    def do_GET(self):
        self.server.paths.append(self.path)
        name = self.path.rpartition("/")[2]
        if name == "slow":
            self.server.may_continue.wait()
        if self.path.startswith("/token"):
            self.respond(200, b'{"token": "anonymous"}')
        elif self.headers["Authorization"] != "Bearer anonymous":
            self.respond(401, b"", "WWW-Authenticate", f'Bearer realm="{self.server.realm}"')
        elif "/blobs/" in self.path:
            self.respond(307, b"", "Location", f"{self.server.storage}/{name}")
        else:
            self.respond(200, self.server.files.get(name, b""))

    def respond(self, status, body, *header):
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        if header:
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(body)


class Registry(ThreadingHTTPServer):
    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.paths: list[str] = []
        self.files: dict[str, bytes] = {}
        self.realm = "/token"
        self.storage = "/storage"
        self.internal_url = f"http://localhost:{self.server_port}/internal"
        self.may_continue = threading.Event()

    def add(self, data, kind, **fields):
        digest = f"sha256:{hashlib.sha256(data).hexdigest()}"
        self.files[digest] = data
        return {
            "mediaType": f"application/vnd.oci.image.{kind}",
            "digest": digest,
            "size": len(data),
            **fields,
        }

    def publish(self, layer, kind="layer.v1.tar", **fields):
        platform = {"os": "linux", "architecture": "amd64"}
        manifest = {
            "schemaVersion": 2,
            "config": self.add(json.dumps(platform).encode(), "config.v1+json", **fields),
            "layers": [self.add(layer, kind, **fields)],
        }
        entries = [
            self.add(b"", "manifest.v1+json", platform=platform | {"architecture": "arm64"}),
            self.add(json.dumps(manifest).encode(), "manifest.v1+json", platform=platform),
        ]
        self.files["latest"] = json.dumps({"manifests": entries}).encode()


@pytest.fixture
def registry():
    with Registry() as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.may_continue.set()
        server.shutdown()


@pytest.fixture
def services(tmp_path, registry):
    environ = {"ACCORD_WORKSPACES_REGISTRIES": f"docker.io=127.0.0.1:{registry.server_port}"}
    with open_site(tmp_path) as site:
        site.judicator.set_quotas(User(name=UserName("poor"), storage=1 << 20))
        site.pass_time(60)
        poll_until(lambda: site.judicator.storage("poor").users[0].limit == 1 << 20)
        yield replace(site.app.extensions["accord"], settings=config.load(None, environ, {}))


def pull(services, user=ANN):
    reference = pulls.Reference("docker.io", "a/b", "latest")
    image = pulls.Pull(services, user, reference, lambda: None).run("a/b", "amd64")
    return services.judicator.read_blob(image.layers[0].digest, 0, 100)


def test_an_image_cannot_make_the_gateway_request_an_address(services, registry):
    registry.publish(b"layer", urls=[registry.internal_url])
    assert pull(services) == b"layer"
    for setting in ("storage", "realm"):
        for url in (registry.internal_url, "https://127.0.0.1:1", "file:///etc"):
            setattr(registry, setting, url)
            with pytest.raises(Invalid, match="neither a public HTTPS host"):
                pull(services)
    assert not any("internal" in path for path in registry.paths)


def test_a_layer_expands_only_within_a_ratio_and_the_quota(services, registry):
    registry.publish(compress(bytes(2 << 20)), "layer.v1.tar+zstd")
    assert pull(services) == bytes(100)
    with pytest.raises(StorageFull):
        pull(services, UserName("poor"))
    registry.publish(compress(bytes(30 << 20)), "layer.v1.tar+zstd", size=1 << 40)
    with pytest.raises(Invalid, match="expands too much"):
        pull(services)


def test_a_layer_must_have_its_digest(services, registry):
    registry.publish(b"layer")
    registry.files[registry.add(b"layer", "")["digest"]] = b"other"
    with pytest.raises(Invalid):
        pull(services)


def test_a_slow_pull_delays_no_other_user(services, registry):
    def start_build(user, image):
        snapshot = Snapshot(user=user, name="t", id="1")
        services.judicator.channel.call(WorkspaceCalls.put_snapshot, snapshot)
        Build(
            services, snapshot, Recipe(image=image, template="", steps=(), start_commands=()), ""
        ).start()

    start_build(ANN, "a/b:slow")
    poll_until(lambda: registry.paths)
    start_build("bob", "a/b:missing")
    poll_until(lambda: list_snapshots(services, UserName("bob"))[0].error)
    assert not list_snapshots(services, ANN)[0].error
    registry.may_continue.set()
    poll_until(lambda: list_snapshots(services, ANN)[0].error)

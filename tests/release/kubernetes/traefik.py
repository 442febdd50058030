"""A real Traefik outside the cluster, as its Ingress controller, with the arguments of the guide."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from accord.cli.admin.launcher import find_free_ports
from tests.release.kubernetes.installation import Installation
from tests.support.conda_programs import install_for_tests
from tests.support.helm import find_example
from tests.support.mongodb_server import launch_server

_INGRESS_CLASS = """
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: traefik}
spec: {controller: traefik.io/ingress-controller}
"""


@contextmanager
def run_traefik(installation: Installation) -> Iterator[str]:
    """Yield the URL at which Traefik serves an Ingress for the host ``localhost``."""
    program = install_for_tests("traefik-3", "traefik 3.*") / "traefik"
    (port,) = find_free_ports(1)
    installation.cluster.run("kubectl", "apply", "--filename=-", given=_INGRESS_CLASS)
    argv = [
        "/usr/bin/env",
        f"KUBECONFIG={installation.cluster.env['KUBECONFIG']}",
        str(program),
        f"--entryPoints.websecure.address=127.0.0.1:{port}",
        "--entryPoints.websecure.http.tls=true",
        "--global.checkNewVersion=false",
        "--accessLog.filters.statusCodes=400-599",
        *find_example("additionalArguments")["additionalArguments"],
    ]
    with launch_server(argv, installation.directory / "traefik.log") as process:
        try:
            yield f"https://localhost:{port}"
        finally:
            process.kill()

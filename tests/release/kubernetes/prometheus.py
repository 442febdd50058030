"""A real Prometheus outside the cluster, configured from the chart's objects as its operator would do it."""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import requests

from accord.cli.admin.launcher import find_free_ports
from tests.release.kubernetes.cluster import Cluster
from tests.release.kubernetes.installation import Installation
from tests.support.conda_programs import install_for_tests
from tests.support.mongodb_server import launch_server

_DEFINITION = """
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: PLURAL.monitoring.coreos.com}
spec:
  group: monitoring.coreos.com
  scope: Namespaced
  names: {kind: KIND, plural: PLURAL}
  versions:
    - name: v1
      served: true
      storage: true
      schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
"""


def define_operator_kinds(cluster: Cluster) -> None:
    """Let the cluster accept the chart's objects for the Prometheus Operator."""
    for kind in ("ServiceMonitor", "PrometheusRule"):
        definition = _DEFINITION.replace("KIND", kind).replace("PLURAL", f"{kind.lower()}s")
        cluster.run("kubectl", "apply", "--filename=-", given=definition)


class Prometheus:
    """The API of a running Prometheus."""

    def __init__(self, address: str) -> None:
        self._url = f"http://{address}/api/v1/query"

    def list_labels(self, query: str, label: str) -> list[str]:
        """Return this label of each series in a query's result, sorted. Empty while Prometheus starts."""
        try:
            response = requests.get(self._url, {"query": query}, timeout=60)
        except requests.ConnectionError:
            return []
        if response.status_code == 503:
            return []
        return sorted(series["metric"][label] for series in response.json()["data"]["result"])


@contextmanager
def run_prometheus(installation: Installation) -> Iterator[Prometheus]:
    """Watch the installation. Prometheus also scrapes itself, as a healthy gateway in another namespace."""
    program = install_for_tests("prometheus-2", "prometheus 2.*") / "prometheus"
    address = f"127.0.0.1:{find_free_ports(1)[0]}"
    directory = installation.directory

    neighbor = {"targets": [address], "labels": {"namespace": "other"}}
    jobs = [{"job_name": "accord-gateway", "static_configs": [neighbor]}]
    for monitor in _read(installation, "servicemonitors")["items"]:
        for endpoint in monitor["spec"]["endpoints"]:
            jobs.append({"job_name": str(len(jobs)), **_build_job(installation, monitor, endpoint)})

    config = {
        "global": {"scrape_interval": "5s", "evaluation_interval": "5s"},
        "rule_files": ["rules.json"],
        "scrape_configs": jobs,
    }
    rules = _read(installation, "prometheusrule/alerts")["spec"]
    (directory / "rules.json").write_text(json.dumps(rules))
    (directory / "prometheus.json").write_text(json.dumps(config))

    argv = [
        str(program),
        f"--config.file={directory}/prometheus.json",
        f"--storage.tsdb.path={directory}/series",
        f"--web.listen-address={address}",
    ]
    with launch_server(argv, directory / "prometheus.log") as process:
        try:
            yield Prometheus(address)
        finally:
            process.kill()


def _read(installation: Installation, name: str) -> Any:
    return json.loads(installation.kubectl("get", name, "--output=json"))


def _build_job(installation: Installation, monitor: Any, endpoint: Any) -> dict[str, Any]:
    """Return the scrape configuration for one endpoint of a ServiceMonitor."""
    required = {"endpoint_port_name": endpoint["port"]}
    for label, value in monitor["spec"]["selector"]["matchLabels"].items():
        required["service_label_" + re.sub(r"\W", "_", label)] = value
    steps = [
        {"action": "keep", "source_labels": [f"__meta_kubernetes_{name}"], "regex": value}
        for name, value in required.items()
    ]
    steps.append({"source_labels": ["__meta_kubernetes_namespace"], "target_label": "namespace"})
    for step in endpoint["relabelings"]:
        steps.append({"target_label": step["targetLabel"], "replacement": step["replacement"]})

    discovery = {
        "role": "endpoints",
        "kubeconfig_file": installation.cluster.env["KUBECONFIG"],
        "namespaces": {"names": [monitor["metadata"]["namespace"]]},
    }
    job = {
        "scrape_interval": endpoint["interval"],
        "params": endpoint.get("params", {}),
        "kubernetes_sd_configs": [discovery],
        "relabel_configs": steps,
    }

    if "authorization" in endpoint:
        source = endpoint["authorization"]["credentials"]
        token = _read(installation, f"secret/{source['name']}")["data"][source["key"]]
        job["authorization"] = {"credentials": base64.b64decode(token).decode().strip()}
    return job

"""Run executors as the pods of a Deployment, by changing its replica count.

On scale-down, Kubernetes deletes unready pods first, then those with the lowest deletion cost. So the pods
to remove are given a low cost first, and the count is not lowered while other pods are unready.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import urllib3
from kubernetes import client, config

from accord.apps.autoscale.settings import PoolSettings
from accord.core.model.errors import Invalid, Unavailable
from accord.core.model.ids import ExecutorName

DELETION_COST_ANNOTATION = "controller.kubernetes.io/pod-deletion-cost"
LOW_COST = "-1000"
DEFAULT_COST = "0"
TIMEOUT_SECONDS = (2.0, 5.0)
"""The connect timeout and the read timeout."""
_NAMESPACE_FILE = Path("/var/run/secrets/kubernetes.io/serviceaccount/namespace")


class KubernetesScaler:
    """Scales a Deployment. ``connect`` returns an API client and the default namespace."""

    def __init__(
        self, pool: PoolSettings, connect: Callable[[], tuple[client.ApiClient, str]] | None = None
    ) -> None:
        try:
            api, default_namespace = (connect or _connect)()
        except config.ConfigException as error:
            raise Invalid(
                f"Pool {pool.name} needs Kubernetes, and this is neither a pod nor is there a kubeconfig: "
                f"{error}.",
                field="configuration",
            ) from error
        namespace, _, name = (pool.target or pool.name).rpartition("/")
        self._api = api
        self._last_error = ""
        self._deployment_args = {
            "name": name,
            "namespace": namespace or default_namespace,
            "_request_timeout": TIMEOUT_SECONDS,
        }
        self._apps = client.AppsV1Api(api)
        self._core = client.CoreV1Api(api)

    def list_machines(self) -> list[ExecutorName]:
        """Return the pod names, plus an empty name for each replica that has no pod yet."""
        with self._translate_errors():
            replicas, pods = self._read_deployment()
        self._last_error = next(filter(None, map(_unschedulable_reason, pods)), "")
        remaining = _remaining_pods(pods, replicas)
        return [_pod_name(pod) for pod in remaining] + [ExecutorName("")] * (
            replicas - len(remaining)
        )

    def last_error(self) -> str:
        return self._last_error

    def _read_deployment(self) -> tuple[int, list[Any]]:
        """Return the desired replica count, and the pods that are neither terminating nor finished."""
        spec = self._apps.read_namespaced_deployment(**self._deployment_args).spec
        labels = spec.selector.match_labels or {}
        pod_list = self._core.list_namespaced_pod(
            self._deployment_args["namespace"],
            label_selector=",".join(f"{key}={value}" for key, value in sorted(labels.items())),
            _request_timeout=TIMEOUT_SECONDS,
        )
        terminal_phases = ("Succeeded", "Failed")
        pods = [
            pod
            for pod in pod_list.items
            if pod.metadata.deletion_timestamp is None and pod.status.phase not in terminal_phases
        ]
        return spec.replicas, sorted(pods, key=_pod_name)

    def grow(self, total: int) -> None:
        with self._translate_errors():
            scale = self._apps.read_namespaced_deployment_scale(**self._deployment_args)
            if (scale.spec.replicas or 0) >= total:
                return
            replicas, pods = self._read_deployment()
            if len(_remaining_pods(pods, replicas)) < len(pods):
                raise Unavailable("Removed pods are ending. A higher number now would keep them.")
            self._set_replicas(total, scale)

    def remove(self, names: Collection[ExecutorName]) -> None:
        """Give only these pods a low deletion cost, then lower the replica count to the number of other
        pods.

        This also drops replicas that are unschedulable or blocked by a quota; ``grow`` requests them
        again.
        """
        with self._translate_errors():
            scale = self._apps.read_namespaced_deployment_scale(**self._deployment_args)
            replicas, pods = self._read_deployment()
            chosen = [pod for pod in _remaining_pods(pods, replicas) if _pod_name(pod) in names]
            if not chosen:
                return
            # Kubernetes deletes unscheduled pods before all others.
            others = [pod for pod in pods if pod not in chosen and not _unschedulable_reason(pod)]
            if len(pods) > replicas or not all(map(_is_ready, others)):
                raise Unavailable(
                    "Pods of the Deployment are starting or ending. Kubernetes might stop one of "
                    "them instead of a drained one, so drained pods wait."
                )
            for pod in filter(_has_low_cost, others):
                # The pod's removal was interrupted, and it may be in use again.
                self._set_deletion_cost(pod, DEFAULT_COST)
            for pod in chosen:
                self._set_deletion_cost(pod, LOW_COST)
            self._set_replicas(len(others), scale)

    def _set_deletion_cost(self, pod: Any, cost: str) -> None:
        self._core.patch_namespaced_pod(
            _pod_name(pod),
            self._deployment_args["namespace"],
            {"metadata": {"annotations": {DELETION_COST_ANNOTATION: cost}}},
            _request_timeout=TIMEOUT_SECONDS,
        )

    def _set_replicas(self, replicas: int, scale: Any) -> None:
        """Set the replica count, provided that the Deployment is unchanged since ``scale`` was read."""
        version = {"resourceVersion": scale.metadata.resource_version}
        body = {"metadata": version, "spec": {"replicas": replicas}}
        self._apps.patch_namespaced_deployment_scale(body=body, **self._deployment_args)

    def close(self) -> None:
        """Close the API client. The pods keep running."""
        self._api.close()

    @contextmanager
    def _translate_errors(self) -> Iterator[None]:
        deployment = (
            f"Deployment {self._deployment_args['name']} in namespace "
            f"{self._deployment_args['namespace']}"
        )

        try:
            yield
        except client.ApiException as error:
            if error.status == 404:
                raise Invalid(
                    f"There is no {deployment}. Create it, or name another as target."
                ) from error
            if error.status in (401, 403):
                raise Invalid(
                    f"Kubernetes does not let the judicator scale {deployment}. Its service account must get "
                    "deployments, get and patch deployments/scale, and list and patch pods."
                ) from error
            raise Unavailable(
                f"Kubernetes refuses to scale {deployment}: {error.reason}."
            ) from error
        except urllib3.exceptions.HTTPError as error:
            raise Unavailable(f"Kubernetes does not respond: {type(error).__name__}.") from error


def _connect() -> tuple[client.ApiClient, str]:
    """Connect with the pod's service account, or else with the user's kubeconfig."""
    configuration = client.Configuration()
    if _NAMESPACE_FILE.exists():
        config.load_incluster_config(configuration)
        namespace = _NAMESPACE_FILE.read_text(encoding="utf-8").strip()
    else:
        config.load_kube_config(client_configuration=configuration)
        context = config.list_kube_config_contexts()[1]["context"]
        namespace = context.get("namespace") or "default"
    configuration.retries = False  # the next pass retries anyway
    return client.ApiClient(configuration), namespace


def _remaining_pods(pods: Sequence[Any], replicas: int) -> list[Any]:
    """Return the pods, except the low-cost ones that Kubernetes is about to delete."""
    doomed = list(filter(_has_low_cost, pods))[: max(0, len(pods) - replicas)]
    return [pod for pod in pods if pod not in doomed]


def _has_low_cost(pod: Any) -> bool:
    return (pod.metadata.annotations or {}).get(DELETION_COST_ANNOTATION) == LOW_COST


def _pod_name(pod: Any) -> ExecutorName:
    return ExecutorName(pod.metadata.name)


def _is_ready(pod: Any) -> bool:
    return any(c.type == "Ready" and c.status == "True" for c in pod.status.conditions or ())


def _unschedulable_reason(pod: Any) -> str:
    """Return why the pod cannot be scheduled, or an empty string."""
    return next(
        (
            f"Kubernetes has no room for pod {_pod_name(pod)}: {c.message or c.reason}"
            for c in pod.status.conditions or ()
            if c.type == "PodScheduled" and c.status == "False"
        ),
        "",
    )

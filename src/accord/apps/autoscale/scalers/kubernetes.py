"""Executors as the pods of a Deployment, of which only the number of pods is changed.

Kubernetes ends pods that are not ready, then those whose deletion costs least. So the ones that may go are
made cheap first, and the number stays while others are not ready.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import urllib3
from kubernetes import client, config

from accord.config import Pool
from accord.core.model.errors import Invalid, Unavailable
from accord.core.model.ids import ExecutorName

COST = "controller.kubernetes.io/pod-deletion-cost"
CHEAP, USUAL = "-1000", "0"
TIMEOUT = (2.0, 5.0)
"""Seconds to connect, and to wait for an answer."""
_NAMESPACE = Path("/var/run/secrets/kubernetes.io/serviceaccount/namespace")


class KubernetesScaler:
    """See the module's docstring. ``connect`` gives a client, and the namespace for a target without one."""

    def __init__(
        self, pool: Pool, connect: Callable[[], tuple[client.ApiClient, str]] | None = None
    ) -> None:
        try:
            api, own = (connect or _connect)()
        except config.ConfigException as error:
            raise Invalid(
                f"Pool {pool.name} needs Kubernetes, and this is neither a pod nor is there a kubeconfig: "
                f"{error}.",
                field="configuration",
            ) from error
        namespace, _, name = (pool.target or pool.name).rpartition("/")
        self._api = api
        self._trouble = ""
        self._where = {"name": name, "namespace": namespace or own, "_request_timeout": TIMEOUT}
        self._apps, self._core = client.AppsV1Api(api), client.CoreV1Api(api)

    def machines(self) -> list[ExecutorName]:
        """Its pods by name, and an empty one for each that is wanted and not there yet."""
        with self._answering():
            wanted, pods = self._look()
        self._trouble = next(filter(None, map(_lacks, pods)), "")
        staying = _staying(pods, wanted)
        return [_name(pod) for pod in staying] + [ExecutorName("")] * (wanted - len(staying))

    def trouble(self) -> str:
        return self._trouble

    def _look(self) -> tuple[int, list[Any]]:
        """Return how many pods the Deployment is to have, and those that are not ending."""
        wanted = self._apps.read_namespaced_deployment(**self._where).spec
        labels = wanted.selector.match_labels or {}
        found = self._core.list_namespaced_pod(
            self._where["namespace"],
            label_selector=",".join(f"{key}={value}" for key, value in sorted(labels.items())),
            _request_timeout=TIMEOUT,
        )
        over = ("Succeeded", "Failed")
        pods = [
            pod
            for pod in found.items
            if pod.metadata.deletion_timestamp is None and pod.status.phase not in over
        ]
        return wanted.replicas, sorted(pods, key=_name)

    def grow(self, total: int) -> None:
        with self._answering():
            scale = self._apps.read_namespaced_deployment_scale(**self._where)
            if (scale.spec.replicas or 0) >= total:
                return
            wanted, pods = self._look()
            if len(_staying(pods, wanted)) < len(pods):
                raise Unavailable("Removed pods are ending. A higher number now would keep them.")
            self._set(total, scale)

    def remove(self, names: Collection[ExecutorName]) -> None:
        """Make these cheap, and no others, then lower the number to what remains. Pods that are wanted and
        cannot be created, as with a quota, or that fit on no machine are given up with it: ``grow`` asks for
        them again.
        """
        with self._answering():
            scale = self._apps.read_namespaced_deployment_scale(**self._where)
            wanted, pods = self._look()
            chosen = [pod for pod in _staying(pods, wanted) if _name(pod) in names]
            if not chosen:
                return
            # Kubernetes ends those without a machine before all others
            others = [pod for pod in pods if pod not in chosen and not _lacks(pod)]
            if len(pods) > wanted or not all(map(_is_ready, others)):
                raise Unavailable(
                    "Pods of the Deployment are starting or ending. Kubernetes might stop one of "
                    "them instead of a drained one, so drained pods wait."
                )
            for pod in filter(_is_cheap, others):
                self._price(pod, USUAL)  # its removal was cut off, and it may work again
            for pod in chosen:
                self._price(pod, CHEAP)
            self._set(len(others), scale)

    def _price(self, pod: Any, cost: str) -> None:
        self._core.patch_namespaced_pod(
            _name(pod),
            self._where["namespace"],
            {"metadata": {"annotations": {COST: cost}}},
            _request_timeout=TIMEOUT,
        )

    def _set(self, replicas: int, seen: Any) -> None:
        """Set the number, if nobody changed the Deployment since it was seen."""
        version = {"resourceVersion": seen.metadata.resource_version}
        body = {"metadata": version, "spec": {"replicas": replicas}}
        self._apps.patch_namespaced_deployment_scale(body=body, **self._where)

    def close(self) -> None:
        """The pods go on."""
        self._api.close()

    @contextmanager
    def _answering(self) -> Iterator[None]:
        where = f"Deployment {self._where['name']} in namespace {self._where['namespace']}"
        try:
            yield
        except client.ApiException as error:
            if error.status == 404:
                raise Invalid(
                    f"There is no {where}. Create it, or name another as target."
                ) from error
            if error.status in (401, 403):
                raise Invalid(
                    f"Kubernetes does not let the judicator scale {where}. Its service account must get "
                    "deployments, get and patch deployments/scale, and list and patch pods."
                ) from error
            raise Unavailable(f"Kubernetes refuses to scale {where}: {error.reason}.") from error
        except urllib3.exceptions.HTTPError as error:
            raise Unavailable(f"Kubernetes does not answer: {type(error).__name__}.") from error


def _connect() -> tuple[client.ApiClient, str]:
    """As the pod that this is, else as the user's kubeconfig says."""
    chosen = client.Configuration()
    if _NAMESPACE.exists():
        config.load_incluster_config(chosen)
        namespace = _NAMESPACE.read_text(encoding="utf-8").strip()
    else:
        config.load_kube_config(client_configuration=chosen)
        context = config.list_kube_config_contexts()[1]["context"]
        namespace = context.get("namespace") or "default"
    chosen.retries = False  # it is asked again soon anyway
    return client.ApiClient(chosen), namespace


def _staying(pods: Sequence[Any], wanted: int) -> list[Any]:
    """Without those that were made cheap and that Kubernetes is about to end."""
    going = list(filter(_is_cheap, pods))[: max(0, len(pods) - wanted)]
    return [pod for pod in pods if pod not in going]


def _is_cheap(pod: Any) -> bool:
    return (pod.metadata.annotations or {}).get(COST) == CHEAP


def _name(pod: Any) -> ExecutorName:
    return ExecutorName(pod.metadata.name)


def _is_ready(pod: Any) -> bool:
    return any(c.type == "Ready" and c.status == "True" for c in pod.status.conditions or ())


def _lacks(pod: Any) -> str:
    """Return why Kubernetes has no machine for the pod; empty where it has one."""
    return next(
        (
            f"Kubernetes has no room for pod {_name(pod)}: {c.message or c.reason}"
            for c in pod.status.conditions or ()
            if c.type == "PodScheduled" and c.status == "False"
        ),
        "",
    )

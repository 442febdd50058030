"""The Kubernetes namespace in which this pod runs."""

from __future__ import annotations

import base64
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from http import HTTPStatus
from pathlib import Path
from typing import Any, TypedDict

import msgspec
import urllib3
from kubernetes import client, config

from accord.core.model.errors import Invalid, Unavailable

_VERSION_ANNOTATION = "accord/version"
_JUDICATOR_SELECTOR = "app.kubernetes.io/name=accord,app.kubernetes.io/component=judicator"
_NAMESPACE_FILE = Path("/var/run/secrets/kubernetes.io/serviceaccount/namespace")
_REQUEST_TIMEOUT_SECONDS = 30


class _RequestOptions(TypedDict):
    namespace: str
    _request_timeout: int


class Pod(msgspec.Struct, frozen=True):
    """A judicator's pod."""

    name: str
    uid: str
    version: str


class Namespace:
    """The chart's objects in one namespace."""

    def __init__(self, api: client.ApiClient, name: str) -> None:
        self._core = client.CoreV1Api(api)
        self._apps = client.AppsV1Api(api)
        self._options = _RequestOptions(namespace=name, _request_timeout=_REQUEST_TIMEOUT_SECONDS)

    def read_secret(self, name: str) -> dict[str, bytes] | None:
        """Return a Secret's files by name, or None if it does not exist."""
        secret = self._call_unless_gone(self._core.read_namespaced_secret, name)
        if secret is None:
            return None
        return {key: base64.b64decode(value) for key, value in (secret.data or {}).items()}

    def create_secret(self, name: str, files: Mapping[str, bytes]) -> None:
        """Create a Secret. If it exists, the request fails."""
        body: Any = {
            "metadata": {"name": name, "labels": {"app.kubernetes.io/name": "accord"}},
            "data": {key: base64.b64encode(value).decode() for key, value in files.items()},
        }
        self._core.create_namespaced_secret(body=body, **self._options)

    def has_volume_claim(self, name: str) -> bool:
        read = self._core.read_namespaced_persistent_volume_claim
        return self._call_unless_gone(read, name) is not None

    def read_desired_version(self) -> str:
        """Return the version with which the StatefulSet now creates judicators."""
        stateful_set = self._apps.read_namespaced_stateful_set("judicator", **self._options)
        return _version_of(stateful_set.spec.template)

    def list_judicators(self) -> list[Pod]:
        """Return the judicators' pods, including those that are still stopping."""
        pods = self._core.list_namespaced_pod(label_selector=_JUDICATOR_SELECTOR, **self._options)
        return [Pod(pod.metadata.name, pod.metadata.uid, _version_of(pod)) for pod in pods.items]

    def delete_pod(self, pod: Pod) -> None:
        """Begin to stop a pod. Does nothing if it is gone, even if its successor has the same name."""
        body: Any = {"preconditions": {"uid": pod.uid}}
        self._call_unless_gone(self._core.delete_namespaced_pod, pod.name, body=body)

    def _call_unless_gone(self, request: Callable[..., Any], name: str, **arguments: Any) -> Any:
        """Return the response to a request for an object, or None if that is missing or was replaced."""
        try:
            return request(name, **arguments, **self._options)
        except client.ApiException as error:
            if error.status in (HTTPStatus.NOT_FOUND, HTTPStatus.CONFLICT):
                return None
            raise


def _version_of(pod: Any) -> str:
    return str((pod.metadata.annotations or {}).get(_VERSION_ANNOTATION, ""))


@contextmanager
def open_namespace() -> Iterator[Namespace]:
    """Connect with the pod's service account.

    Raises Invalid outside a pod, and Unavailable if a request in the context fails.
    """
    configuration = client.Configuration()
    try:
        config.load_incluster_config(configuration)
    except config.ConfigException as error:
        raise Invalid("This command works only in a pod of the Helm chart.") from error
    try:
        with client.ApiClient(configuration) as api:
            yield Namespace(api, _NAMESPACE_FILE.read_text(encoding="utf-8").strip())
    except client.ApiException as error:
        raise Unavailable(f"Kubernetes refuses a request: {error.body or error.reason}") from error
    except urllib3.exceptions.HTTPError as error:
        raise Unavailable(f"Kubernetes does not respond: {error}.") from error

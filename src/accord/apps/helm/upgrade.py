"""Keeps judicators of two versions from running together: the newer one migrates the database.

Every judicator's pod runs this before its judicator starts. A rolling update replaces one pod, and that
pod then stops the others. The order therefore holds for any tool that changes the StatefulSet, with
or without Helm's hooks. If the new image cannot be pulled, the other judicators keep running.
"""

from __future__ import annotations

from accord.apps.helm.namespace import Namespace
from accord.cli.connection import print_progress
from accord.ports.clock import Clock

_POLL_INTERVAL_SECONDS = 1.0


def wait_for_other_versions(namespace: Namespace, version: str, clock: Clock) -> None:
    """Return once every judicator's pod has ``version``.

    The pods that are deleted are those that the StatefulSet would replace. So an old pod that restarts
    during an upgrade deletes itself, and not the new ones.
    """
    deleted = set()
    while True:
        pods = namespace.list_judicators()
        desired = namespace.read_desired_version()  # second, so that it is no older than any pod
        if all(pod.version == version for pod in pods):
            return
        for pod in pods:
            if pod.version != desired and pod not in deleted:
                print_progress(f"Stopping {pod.name}, which runs {pod.version} and not {desired}")
                namespace.delete_pod(pod)
                deleted.add(pod)
        clock.sleep(_POLL_INTERVAL_SECONDS)

apiVersion: v1
kind: Namespace
metadata:
  name: accord
  labels:
    # Required by the executors, which create namespaces for their sandboxes.
    pod-security.kubernetes.io/enforce: privileged

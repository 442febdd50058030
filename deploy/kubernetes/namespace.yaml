apiVersion: v1
kind: Namespace
metadata:
  name: accord
  labels:
    # for the executors, which make sandboxes by namespaces of their own
    pod-security.kubernetes.io/enforce: privileged

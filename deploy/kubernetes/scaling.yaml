# Lets judicators scale the executors when a pool is configured (docs/howto/administration/autoscaling.md).
# If pools use other Deployments, add their names.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: judicator
  namespace: accord
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: scaling
  namespace: accord
rules:
  - {apiGroups: [apps], resources: [deployments], resourceNames: [executor], verbs: [get]}
  - {apiGroups: [apps], resources: [deployments/scale], resourceNames: [executor], verbs: [get, patch]}
  - {apiGroups: [""], resources: [pods], verbs: [list, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: scaling
  namespace: accord
subjects:
  - {kind: ServiceAccount, name: judicator, namespace: accord}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: scaling}

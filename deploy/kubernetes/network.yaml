# Allowed traffic. Requires a network plugin that enforces these policies, such as Calico or Cilium.
#
# Only judicators may reach MongoDB and etcd. Gateways and executors may reach only the judicator port.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: judicator
  namespace: accord
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: accord, app.kubernetes.io/component: judicator}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: accord, app.kubernetes.io/component: judicator}
      ports:
        - {port: 2379}
        - {port: 2380}
        - {port: 7001}
        - {port: 27017}
    - from:
        - podSelector:
            matchExpressions:
              - {key: app.kubernetes.io/name, operator: In, values: [accord]}
              - {key: app.kubernetes.io/component, operator: In, values: [executor, gateway]}
      ports:
        - {port: 7001}
---
# Executors accept no connections, and connect only to judicators and DNS. If programs may use the
# network (policy.network_allowed, sandbox.network), add a rule here for their destinations.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: executor
  namespace: accord
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: accord, app.kubernetes.io/component: executor}
  policyTypes: [Ingress, Egress]
  egress:
    - to:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: accord, app.kubernetes.io/component: judicator}
      ports:
        - {port: 7001}
    - to:
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: kube-system}
      ports:
        - {port: 53, protocol: UDP}
        - {port: 53, protocol: TCP}
---
# The website is open to everyone; the debug service (7002) is reachable only by port forwarding.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: gateway
  namespace: accord
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: accord, app.kubernetes.io/component: gateway}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {port: 7000}

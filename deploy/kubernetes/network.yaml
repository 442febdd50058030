# Who may speak to whom. It takes a network that keeps such policies, as Calico and Cilium do.
#
# MongoDB and the ports of etcd's members are for judicators alone. Gateways find judicators by etcd's port for
# clients; executors reach nothing but the judicators' own.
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
    - from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: accord, app.kubernetes.io/component: gateway}
      ports:
        - {port: 2379}
---
# Nobody calls an executor, and it calls nobody but judicators and the name server. Programs that may use the
# network (policy.network_allowed, sandbox.network) want a rule of yours here for what they may reach.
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
# The site is for everyone; the debug service (7002) only for who forwards a port to it.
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

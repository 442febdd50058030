{{- /* Each pool's policy is in executors.yaml. */}}
{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "accord.metadata" (list . "judicator" "judicator") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "accord.selector" "judicator" | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # Only judicators may reach etcd and MongoDB.
    - from:
        - podSelector:
            matchLabels: {{- include "accord.selector" "judicator" | nindent 14 }}
      ports: [{port: 2379}, {port: 2380}, {port: 7001}, {port: 27017}]
    - from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: accord}
      ports: [{port: 7001}]
    {{- if .Values.serviceMonitor.enabled }}
    # Prometheus may be in any namespace. The metrics require a token.
    - {from: [{namespaceSelector: {}}], ports: [{port: 7011}]}
    {{- end }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "accord.metadata" (list . "gateway" "gateway") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "accord.selector" "gateway" | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # The website is open to everyone. The debug service is reachable only by port forwarding.
    - ports: [{port: 7000}]
{{- end }}

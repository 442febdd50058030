{{- if .Values.serviceMonitor.enabled }}
# Only for Prometheus to find the executors, also those that are cut off.
apiVersion: v1
kind: Service
metadata: {{- include "accord.metadata" (list . "executor" "executor") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "accord.labels" "executor" | nindent 4 }}
  ports:
    - {name: metrics, port: 7011}
{{- /* The jobs are named as in deploy/prometheus, because the alerts and the dashboard depend on that. */}}
{{- range $role := list "gateway" "judicator" "executor" }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "accord.metadata" (list $ $role $role) | nindent 2 }}
  {{- with $.Values.serviceMonitor.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels: {{- include "accord.labels" $role | nindent 6 }}
  endpoints:
    - port: {{ ternary "http" "metrics" (eq $role "gateway") }}
      interval: {{ $.Values.serviceMonitor.interval }}
      authorization:
        credentials: {name: api-tokens, key: prometheus.reader}
      relabelings: [{action: replace, targetLabel: job, replacement: accord-{{ $role }}}]
    {{- if eq $role "gateway" }}
    - port: http
      interval: 2s
      params: {only: [problems]}
      relabelings: [{action: replace, targetLabel: job, replacement: accord-problems}]
    {{- end }}
{{- end }}
{{- end }}

{{- if .Values.serviceMonitor.enabled }}
# Only for Prometheus to find the executors, also those that are cut off.
apiVersion: v1
kind: Service
metadata: {{- include "accord.metadata" (list . "executor" "executor") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "accord.selector" "executor" | nindent 4 }}
  ports:
    - {name: metrics, port: 7011}
{{- /* The jobs are named as in deploy/prometheus, because the alerts and the dashboard depend on that. */}}
{{- range $role := list "gateway" "judicator" "executor" }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {{- include "accord.metadata" (list $ $role $role $.Values.serviceMonitor.labels) | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "accord.selector" $role | nindent 6 }}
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
{{- /* Each selector gets this namespace. Otherwise every release would also fire the alerts of all others. */}}
{{- $alerts := .Files.Get "alerts.yml" | fromYaml }}
{{- $matcher := printf "namespace=%q" .Release.Namespace }}
{{- range $alerts.groups }}
  {{- range .rules }}
    {{- $query := replace "{" (printf "{%s, " $matcher) .expr }}
    {{- $bareMetric := `(accord_\w+)([^\w{]|$)` }}
    {{- $_ := set . "expr" (regexReplaceAll $bareMetric $query (printf "${1}{%s}${2}" $matcher)) }}
  {{- end }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{- include "accord.metadata" (list . "alerts" "monitoring" .Values.serviceMonitor.labels) | nindent 2 }}
spec: {{- toYaml $alerts | nindent 2 }}
{{- end }}

{{- $values := .Values.httpRoute }}
{{- if $values.enabled }}
{{- if not $values.parentRefs }}
{{- fail "An HTTPRoute needs httpRoute.parentRefs, which names your Gateway." }}
{{- end }}
{{- if and .Values.ingress.enabled (not (deepEqual (pick $values "host" "path") (pick .Values.ingress "host" "path"))) }}
{{- fail "Accord has one URL. Give ingress and httpRoute the same host and path, or enable only one of them." }}
{{- end }}
{{- /* A route's paths apply to all its hosts, so the workspaces need a route of their own. */}}
{{- $routes := dict "gateway" $values }}
{{- with dig "workspaces" "domain" "" (.Values.settings | default dict) }}
{{- $_ := set $routes "workspaces" (dict "host" (printf "*.%s" .) "path" "/") }}
{{- end }}
{{- range $name, $route := $routes }}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  {{- include "accord.metadata" (list $ $name "gateway") | nindent 2 }}
  {{- with $values.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  parentRefs: {{ toJson $values.parentRefs }}
  hostnames: [{{ quote $route.host }}]
  rules:
    - matches: [{path: {type: PathPrefix, value: {{ quote $route.path }}}}]
      backendRefs: [{name: gateway, port: 80}]
      {{- with $values.timeout }}
      timeouts: {request: {{ quote . }}}
      {{- end }}
{{- end }}
{{- end }}

{{- with .Values.ingress }}
{{- if .enabled }}
{{- $paths := dict .host .path }}
{{- with dig "workspaces" "domain" "" ($.Values.settings | default dict) }}
{{- $_ := set $paths (printf "*.%s" .) "/" }}
{{- end }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  {{- include "accord.metadata" (list $ "gateway" "gateway") | nindent 2 }}
  annotations: {{- .annotations | default dict | toYaml | nindent 4 }}
spec:
  {{- with .className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  {{- with .tlsSecretName }}
  tls:
    - {secretName: {{ quote . }}, hosts: {{ keys $paths | sortAlpha | toJson }}}
  {{- end }}
  rules:
    {{- range $host, $path := $paths }}
    - host: {{ quote $host }}
      http:
        paths:
          - path: {{ quote $path }}
            pathType: Prefix
            backend: {service: {name: gateway, port: {name: http}}}
    {{- end }}
{{- end }}
{{- end }}

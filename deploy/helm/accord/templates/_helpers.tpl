{{/*
Objects have short, fixed names, such as judicator-0. A namespace therefore holds one release.
*/}}

{{- define "accord.version" -}}
{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{/* The name of the objects that belong to no namespace. */}}
{{- define "accord.clusterName" -}}
accord-{{ .Release.Namespace }}
{{- end }}

{{/* Takes a component's name. */}}
{{- define "accord.labels" -}}
app.kubernetes.io/name: accord
app.kubernetes.io/component: {{ . }}
{{- end }}

{{/* Takes the root, an object's name and its component. */}}
{{- define "accord.metadata" -}}
name: {{ index . 1 }}
namespace: {{ (first .).Release.Namespace | quote }}
labels:
  {{- include "accord.labels" (last .) | nindent 2 }}
{{- end }}

{{/* The pools by name, with their defaults filled in, as JSON. */}}
{{- define "accord.pools" -}}
{{- $pools := dict }}
{{- range $name, $own := .Values.pools }}
  {{- if not (kindIs "invalid" $own) }}
    {{- $pool := mergeOverwrite (deepCopy $.Values.executors) (deepCopy $own) }}
    {{- if and $pool.autoscaling.enabled (hasKey $own "replicas") }}
      {{- fail (printf "pools.%s is autoscaled. Remove its replicas, and set autoscaling.minimum instead." $name) }}
    {{- end }}
    {{- if not (dig "resources" "limits" "memory" "" $pool) }}
      {{- fail (printf "pools.%s needs resources.limits.memory. Otherwise each pod offers its node's whole memory." $name) }}
    {{- end }}
    {{- $settings := mergeOverwrite (deepCopy ($.Values.settings | default dict)) ($pool.settings | default dict) }}
    {{- if dig "workspaces" "registries" false $settings }}
      {{- fail "Move workspaces.registries from settings to executors.registries.allowed." }}
    {{- end }}
    {{- if and $pool.registries.allowed $.Values.networkPolicy.enabled (not $pool.egress) }}
      {{- fail (printf "The network policy keeps pools.%s from its registries. Allow them in egress." $name) }}
    {{- end }}
    {{- if and $pool.storageClassName (not $pool.storage) }}
      {{- fail (printf "pools.%s has a storageClassName, but no volume. Set its size in storage." $name) }}
    {{- end }}
    {{- $_ := set $pools $name $pool }}
  {{- end }}
{{- end }}
{{- toJson $pools }}
{{- end }}

{{/* The URL of the Ingress. Empty without one. */}}
{{- define "accord.ingressUrl" -}}
{{- with .Values.ingress }}
{{- if .enabled -}}
http{{ if .tlsSecretName }}s{{ end }}://{{ required "An Ingress needs ingress.host." .host }}{{ trimSuffix "/" .path }}
{{- end }}
{{- end }}
{{- end }}

{{/* The fields that all pods have. Takes root, the role's values, and whether the pod outranks executors. */}}
{{- define "accord.pod" -}}
# Service links would set variables such as ACCORD_GATEWAY_PORT, which Accord takes for settings.
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- with .root.Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- if .values.priorityClassName }}
priorityClassName: {{ quote .values.priorityClassName }}
{{- else if and .hasPriority .root.Values.clusterResources }}
priorityClassName: {{ include "accord.clusterName" .root }}
{{- end }}
{{- range $field := list "runtimeClassName" "nodeSelector" "tolerations" "affinity" }}
{{- with get $.values $field }}
{{ $field }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{/*
Spreads a component's pods evenly over the nodes that may run them. One node is enough. The old pods of a Deployment
do not count, or a rollout would put all new ones on the node that had none.
*/}}
{{- define "accord.spread" -}}
topologySpreadConstraints:
  - topologyKey: kubernetes.io/hostname
    maxSkew: 1
    whenUnsatisfiable: DoNotSchedule
    nodeTaintsPolicy: Honor
    matchLabelKeys: [pod-template-hash]
    labelSelector:
      matchLabels: {{- include "accord.labels" . | nindent 8 }}
  - topologyKey: topology.kubernetes.io/zone
    maxSkew: 1
    whenUnsatisfiable: ScheduleAnyway
    matchLabelKeys: [pod-template-hash]
    labelSelector:
      matchLabels: {{- include "accord.labels" . | nindent 8 }}
{{- end }}

{{/* The image and the privileges of every container except an executor's. */}}
{{- define "accord.container" -}}
image: "{{ .Values.image.repository }}:{{ include "accord.version" . }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  capabilities: {drop: [ALL]}
{{- end }}

{{/* For containers that run one short command. A namespace with a quota requires it. */}}
{{- define "accord.commandResources" -}}
resources:
  requests: {cpu: 50m, memory: 128Mi}
  limits: {memory: 512Mi}
{{- end }}

{{- define "accord.secretVariables" -}}
{{- range $variable, $source := .Values.secrets }}
- name: {{ $variable }}
  valueFrom: {secretKeyRef: {{ toJson $source }}}
{{- end }}
{{- end }}

{{/* Accord restarts hung services itself, and a node that waits for others is not at fault: no livenessProbe. */}}
{{- define "accord.nodeProbe" -}}
readinessProbe:
  httpGet: {path: /, port: probe}
  periodSeconds: 5
  timeoutSeconds: 5
{{- end }}

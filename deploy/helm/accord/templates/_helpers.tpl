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

{{/* Takes a component's name. Kubernetes does not let an upgrade change a workload's selector. */}}
{{- define "accord.selector" -}}
app.kubernetes.io/name: accord
app.kubernetes.io/component: {{ . }}
{{- end }}

{{/* Takes the root, a component's name and the user's labels. */}}
{{- define "accord.labels" -}}
{{- $root := first . }}
{{- $selector := include "accord.selector" (index . 1) | fromYaml }}
{{- $given := last . | default dict }}
{{- range $name, $_ := $given }}
  {{- if or (hasKey $selector $name) (eq $name "accord/pool") }}
    {{- fail (printf "The chart selects by the label %s. Remove it from your values." $name) }}
  {{- end }}
{{- end }}
{{- $standard := dict
  "app.kubernetes.io/instance" $root.Release.Name
  "app.kubernetes.io/version" (include "accord.version" $root | splitList "@" | first | trunc 63 | trimAll "-_.")
  "app.kubernetes.io/managed-by" $root.Release.Service
  "helm.sh/chart" (printf "%s-%s" $root.Chart.Name $root.Chart.Version | replace "+" "_" | trunc 63 | trimAll "-_.") }}
{{- mergeOverwrite $standard $given $selector | toYaml }}
{{- end }}

{{/* Takes the root, an object's name, its component, and optionally the user's labels. */}}
{{- define "accord.metadata" -}}
name: {{ index . 1 }}
namespace: {{ (first .).Release.Namespace | quote }}
labels: {{- include "accord.labels" (list (first .) (index . 2) (slice . 3 | first)) | nindent 2 }}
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
    {{- if eq $pool.sandbox "bubblewrap" }}
      {{- $ids := $pool.podSecurityContext | default dict }}
      {{- if gt (max $ids.runAsUser $ids.runAsGroup $ids.fsGroup) 65535 }}
        {{- fail (printf "The pods of pools.%s have a user namespace, whose ids end at 65535. Choose lower ones, or set sandbox to landlock." $name) }}
      {{- end }}
      {{- if and $pool.uidRange (or (ne (int $ids.runAsUser) 10001) (ne (int $ids.runAsGroup) 10001)) }}
        {{- fail (printf "The image has a range of uids only for the user and group 10001. Run pools.%s with those, or set uidRange to false." $name) }}
      {{- end }}
    {{- end }}
    {{- $_ := set $pools $name $pool }}
  {{- end }}
{{- end }}
{{- toJson $pools }}
{{- end }}

{{/* The URL of the Ingress or the HTTPRoute. Empty without either. */}}
{{- define "accord.externalUrl" -}}
{{- $ingress := .Values.ingress }}
{{- $route := .Values.httpRoute }}
{{- if $ingress.enabled -}}
http{{ if $ingress.tlsSecretName }}s{{ end }}://{{ required "An Ingress needs ingress.host." $ingress.host }}{{ trimSuffix "/" $ingress.path }}
{{- else if $route.enabled -}}
https://{{ required "An HTTPRoute needs httpRoute.host." $route.host }}{{ trimSuffix "/" $route.path }}
{{- end }}
{{- end }}

{{/* The fields that all pods have. Takes root, the role's values, and whether the pod outranks executors. */}}
{{- define "accord.pod" -}}
# Service links would set variables such as ACCORD_GATEWAY_PORT, which Accord takes for settings.
enableServiceLinks: false
{{- $defaults := dict "runAsNonRoot" true "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") }}
securityContext: {{ mergeOverwrite $defaults (.values.podSecurityContext | default dict) | toJson }}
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
Spreads a component's pods evenly over the nodes that may run them. The old pods of a Deployment do not count, or a
rollout would put all new ones on the node that had none.

With fewer than three such nodes, as during a drain, a judicator waits rather than share one. Kubernetes would never
move it back, so that node would keep the majority.
*/}}
{{- define "accord.spread" -}}
topologySpreadConstraints:
  - topologyKey: kubernetes.io/hostname
    maxSkew: 1
    whenUnsatisfiable: DoNotSchedule
    {{- if eq . "judicator" }}
    minDomains: 3
    {{- end }}
    nodeTaintsPolicy: Honor
    matchLabelKeys: [pod-template-hash]
    labelSelector:
      matchLabels: {{- include "accord.selector" . | nindent 8 }}
  - topologyKey: topology.kubernetes.io/zone
    maxSkew: 1
    whenUnsatisfiable: ScheduleAnyway
    matchLabelKeys: [pod-template-hash]
    labelSelector:
      matchLabels: {{- include "accord.selector" . | nindent 8 }}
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

{{/* The environment variables that every role has. Takes the role's values. */}}
{{- define "accord.variables" -}}
- name: ACCORD_NODE_NAME
  valueFrom: {fieldRef: {fieldPath: metadata.name}}
# A uid that the image does not know would get / as its home.
- {name: HOME, value: /var/lib/accord}
{{- range .extraEnv }}
{{- if hasPrefix "ACCORD_" .name }}
  {{- fail (printf "Move %s from extraEnv to settings or secrets, where it is validated." .name) }}
{{- end }}
- {{ toJson . }}
{{- end }}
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

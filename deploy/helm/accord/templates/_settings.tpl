{{/*
Each workload's configuration file, as JSON. The user's settings are merged with those that the chart decides.
*/}}

{{/* Takes the user's settings as given, and the chart's as own. Refuses what would be overridden. */}}
{{- define "accord.mergeSettings" -}}
{{- range $table, $settings := .given }}
  {{- if has $table (list "data" "node" "etcd" "scaling") }}
    {{- fail (printf "The chart sets %s. Remove it from settings; values.yaml lists what you can set." $table) }}
  {{- end }}
  {{- if kindIs "map" $settings }}
    {{- range $name, $_ := $settings }}
      {{- $setting := printf "%s.%s" $table $name }}
      {{- if hasSuffix "_secret" $name }}
        {{- fail (printf "Executors could read %s. Move it from settings to secrets, as ACCORD_%s_%s." $setting (upper $table) (upper $name)) }}
      {{- end }}
      {{- $isFixed := has $setting (list "judicator.port" "mongodb.port" "gateway.port" "gateway.tls" "gateway.certificate") }}
      {{- if or $isFixed (hasKey (get $.own $table | default dict) $name) }}
        {{- fail (printf "The chart sets %s. Remove it from settings; values.yaml lists what you can set." $setting) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- mergeOverwrite (dict "log_to_stdout" true) (.defaults | default dict) (deepCopy .given) .own | toPrettyJson }}
{{- end }}

{{- define "accord.metricsSettings" -}}
metrics_host: 0.0.0.0
metrics_port: {{ ternary 7011 0 .Values.serviceMonitor.enabled }}
{{- end }}

{{- define "accord.judicatorOwnSettings" -}}
node: {role: judicator, authority: /srv/authority, probe_port: 7010}
etcd:
  discover: judicator
  # A new cluster starts only if this many judicators have no data. So added ones can only join.
  initial_size: {{ .Values.judicators.replicas }}
judicator:
  token_dir: /srv/api-tokens
  {{- include "accord.metricsSettings" . | nindent 2 }}
scaling:
  pools: [
    {{- range $name, $pool := include "accord.pools" . | fromJson }}
    {{- with $pool.autoscaling }}
    {{- if .enabled }}
    {name: {{ quote $name }}, scaler: kubernetes, target: executor-{{ $name }}, minimum: {{ int .minimum }},
     maximum: {{ int .maximum }}, cooldown: {{ int .cooldownSeconds }}, tasks_per_slot: {{ int .tasksPerSlot }}},
    {{- end }}
    {{- end }}
    {{- end }}
    ]
{{- end }}

{{/* What judicators and gateways get unless the user's settings say otherwise. */}}
{{- define "accord.defaultSettings" -}}
{{- $defaults := dict }}
{{- with include "accord.externalUrl" . }}
  {{- $_ := set $defaults "gateway" (dict "external_url" .) }}
{{- end }}
{{- range include "accord.pools" . | fromJson }}
  {{- if eq .sandbox "landlock" }}
    {{- $_ := set $defaults "judicator" (dict "min_isolation" "landlock") }}
  {{- end }}
  {{- if or (dig "sandbox" "allowed_hosts" false (.settings | default dict)) (dig "sandbox" "network" false (.settings | default dict)) }}
    {{- $_ := set $defaults "policy" (dict "network_allowed" true) }}
  {{- end }}
{{- end }}
{{- toJson $defaults }}
{{- end }}

{{- define "accord.judicatorSettings" -}}
{{- $own := include "accord.judicatorOwnSettings" . | fromYaml }}
{{- $defaults := include "accord.defaultSettings" . | fromJson }}
{{- include "accord.mergeSettings" (dict "given" (.Values.settings | default dict) "own" $own "defaults" $defaults) }}
{{- end }}

{{- define "accord.gatewayOwnSettings" -}}
node: {role: gateway, join: /srv/join/token, judicators: ["judicator:7001"]}
gateway:
  host: 0.0.0.0
  compat_apis: {{ .Values.compatApis | default list | toJson }}
  # A pod gets SIGTERM before the nodes have removed it from the Service.
  shutdown_delay: 10
  drain: {{ int .Values.gateways.drainSeconds }}
# Gateways copy the base images of autograders, without credentials.
workspaces:
  registries: {{ .Values.executors.registries.allowed | default list | toJson }}
{{- end }}

{{- define "accord.gatewaySettings" -}}
{{- $own := include "accord.gatewayOwnSettings" . | fromYaml }}
{{- $defaults := include "accord.defaultSettings" . | fromJson }}
{{- include "accord.mergeSettings" (dict "given" (.Values.settings | default dict) "own" $own "defaults" $defaults) }}
{{- end }}

{{/* These two take root and pool. */}}
{{- define "accord.executorOwnSettings" -}}
node: {role: executor, join: /srv/join/token, judicators: ["judicator:7001"], probe_port: 7010}
executor:
  slots: {{ int .pool.slots }}
  drain: {{ int .pool.drainSeconds }}
  {{- include "accord.metricsSettings" .root | nindent 2 }}
sandbox:
  backend: {{ ternary "landlock" "bwrap" (eq .pool.sandbox "landlock") }}
workspaces:
  registries: {{ .pool.registries.allowed | default list | toJson }}
  {{- if .pool.registries.pullSecret }}
  registry_credentials: /srv/pull-secret/config.json
  {{- end }}
{{- end }}

{{- define "accord.executorSettings" -}}
{{- $own := include "accord.executorOwnSettings" . | fromYaml }}
{{- $given := mergeOverwrite (deepCopy (.root.Values.settings | default dict)) (.pool.settings | default dict) }}
{{- $defaults := ternary (dict "judicator" (dict "min_isolation" "landlock")) dict (eq .pool.sandbox "landlock") }}
{{- if not .pool.storage }}
  {{- /* Caches that are sized by a node's disk would fill it until the kubelet evicts pods. */}}
  {{- $_ := set $defaults "executor" (dict "environment_bytes" "20G") }}
{{- end }}
{{- include "accord.mergeSettings" (dict "given" $given "own" $own "defaults" $defaults) }}
{{- end }}

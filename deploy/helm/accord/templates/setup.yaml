{{/*
The Job that validates the settings and creates the missing Secrets. Helm, Argo CD and Flux run it before they change
anything else. After helm template and kubectl apply, it runs beside the pods, which wait for their Secrets.
It does not run before a rollback: after a failure there, Helm refuses all upgrades of the release.
*/}}
{{- define "accord.setupHook" -}}
annotations:
  helm.sh/hook: pre-install,pre-upgrade
  helm.sh/hook-weight: {{ quote . }}
  helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end }}
{{- $pools := include "accord.pools" . | fromJson }}
{{- $files := dict "judicator.json" (include "accord.judicatorSettings" .) "gateway.json" (include "accord.gatewaySettings" .) }}
{{- range $name, $pool := $pools }}
{{- $_ := set $files (printf "executor-%s.json" $name) (include "accord.executorSettings" (dict "root" $ "pool" $pool)) }}
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "accord.metadata" (list . "setup" "setup") | nindent 2 }}
  {{- include "accord.setupHook" 0 | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "accord.metadata" (list . "setup" "setup") | nindent 2 }}
  {{- include "accord.setupHook" 0 | nindent 2 }}
rules:
  # If this volume exists, the cluster would shrink.
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    resourceNames: [data-judicator-{{ .Values.judicators.replicas }}]
    verbs: [get]
  # Kubernetes cannot limit creation to some names.
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get]
    resourceNames:
      - authority
      - api-tokens
      - join-gateway
      {{- range $name, $_ := $pools }}
      - join-executor-{{ $name }}
      {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "accord.metadata" (list . "setup" "setup") | nindent 2 }}
  {{- include "accord.setupHook" 1 | nindent 2 }}
subjects:
  - {kind: ServiceAccount, name: setup, namespace: {{ quote .Release.Namespace }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: setup}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "accord.metadata" (list . "setup" "setup") | nindent 2 }}
  {{- include "accord.setupHook" 0 | nindent 2 }}
data: {{- toYaml $files | nindent 2 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- /* A Job cannot be changed, so kubectl apply needs another name for other values. */}}
  {{- $name := list .Values .Chart.Version | toJson | sha256sum | trunc 8 | printf "setup-%s" }}
  {{- include "accord.metadata" (list . $name "setup") | nindent 2 }}
  {{- include "accord.setupHook" 2 | nindent 2 }}
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 1
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels: {{- include "accord.labels" (list . "setup" .Values.judicators.podLabels) | nindent 8 }}
      annotations: {{ .Values.judicators.podAnnotations | default dict | toJson }}
    spec:
      {{- /* It runs where judicators do, because it handles the authority. Their affinity may exclude every such node. */}}
      {{- include "accord.pod" (dict "root" . "values" (omit .Values.judicators "affinity")) | nindent 6 }}
      serviceAccountName: setup
      restartPolicy: Never
      containers:
        - name: setup
          {{- include "accord.container" . | nindent 10 }}
          {{- include "accord.commandResources" . | nindent 10 }}
          args:
            - admin
            - helm
            - setup
            - --judicators={{ .Values.judicators.replicas }}
            {{- range $name, $_ := $pools }}
            - --pool={{ $name }}
            {{- end }}
            {{- range $file, $_ := $files }}
            - --config=/etc/accord/{{ $file }}
            {{- end }}
          {{- with include "accord.secretVariables" . }}
          env: {{- . | nindent 12 }}
          {{- end }}
          volumeMounts:
            - {name: settings, mountPath: /etc/accord, readOnly: true}
            - {name: scratch, mountPath: /tmp}
      volumes:
        - {name: settings, configMap: {name: setup}}
        - {name: scratch, emptyDir: {medium: Memory}}

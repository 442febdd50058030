{{- range $poolName, $pool := include "accord.pools" . | fromJson }}
{{- $name := printf "executor-%s" $poolName }}
{{- $selector := printf "%s\naccord/pool: %q" (include "accord.selector" "executor") $poolName }}
{{- $settings := include "accord.executorSettings" (dict "root" $ "pool" $pool) }}
{{- $usesBubblewrap := eq $pool.sandbox "bubblewrap" }}
{{- $hasUidRange := and $usesBubblewrap (default false $pool.uidRange) }}
---
apiVersion: v1
kind: ConfigMap
metadata: {{- include "accord.metadata" (list $ $name "executor") | nindent 2 }}
data:
  settings.json: | {{- $settings | nindent 4 }}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "accord.metadata" (list $ $name "executor") | nindent 2 }}
spec:
  {{- /* An autoscaled pool has no number here, which an upgrade or a GitOps sync would restore. */}}
  {{- if not $pool.autoscaling.enabled }}
  replicas: {{ int $pool.replicas }}
  {{- end }}
  # Without a surge, a rollout needs no spare room, and the autoscaler sees no surplus pods.
  strategy:
    rollingUpdate: {maxSurge: 0, maxUnavailable: 25%}
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "accord.labels" (list $ "executor" $pool.podLabels) | nindent 8 }}
        accord/pool: {{ quote $poolName }}
      annotations:
        accord/settings: {{ sha256sum $settings | quote }}
        {{- with $pool.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      {{- include "accord.pod" (dict "root" $ "values" $pool) | nindent 6 }}
      automountServiceAccountToken: false
      {{- if $usesBubblewrap }}
      hostUsers: false
      {{- end }}
      terminationGracePeriodSeconds: {{ add $pool.drainSeconds 60 }}
      containers:
        - name: executor
          image: "{{ $pool.imageRepository | default $.Values.image.repository }}:{{ include "accord.version" $ }}"
          imagePullPolicy: {{ $.Values.image.pullPolicy }}
          args: [node, run, executor, --config=/etc/accord/settings.json]
          env:
            {{- include "accord.variables" $pool | nindent 12 }}
            {{- if $pool.registries.caConfigMap }}
            - {name: SSL_CERT_FILE, value: /srv/registry-ca/ca.crt}
            {{- end }}
          ports:
            - {name: probe, containerPort: 7010}
            - {name: metrics, containerPort: 7011}
          {{- include "accord.nodeProbe" $ | nindent 10 }}
          securityContext:
            # newuidmap and newgidmap get these capabilities, within the pod's user namespace. The executor does not.
            allowPrivilegeEscalation: {{ $hasUidRange }}
            capabilities:
              drop: [ALL]
              {{- if $hasUidRange }}
              add: [SETUID, SETGID]
              {{- end }}
            {{- if $usesBubblewrap }}
            # Bubblewrap creates namespaces and mounts /proc in them. Programs run under Accord's own seccomp filter.
            seccompProfile: {type: Unconfined}
            appArmorProfile: {type: Unconfined}
            procMount: Unmasked
            {{- end }}
          resources: {{ toJson $pool.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/accord}
            - {name: settings, mountPath: /etc/accord, readOnly: true}
            - {name: join, mountPath: /srv/join, readOnly: true}
            {{- if $pool.registries.pullSecret }}
            - {name: pull-secret, mountPath: /srv/pull-secret, readOnly: true}
            {{- end }}
            {{- if $pool.registries.caConfigMap }}
            - {name: registry-ca, mountPath: /srv/registry-ca, readOnly: true}
            {{- end }}
            {{- with $pool.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        {{- if $pool.storage }}
        - name: data
          ephemeral:
            volumeClaimTemplate:
              spec:
                accessModes: [ReadWriteOnce]
                resources: {requests: {storage: {{ quote $pool.storage }}}}
                {{- with $pool.storageClassName }}
                storageClassName: {{ quote . }}
                {{- end }}
        {{- else }}
        # Without a sizeLimit: the executor would still see the disk's free space, and be evicted for using it.
        - {name: data, emptyDir: {}}
        {{- end }}
        {{- with $pool.registries.pullSecret }}
        - name: pull-secret
          secret: {secretName: {{ quote . }}, defaultMode: 0440, items: [{key: .dockerconfigjson, path: config.json}]}
        {{- end }}
        {{- with $pool.registries.caConfigMap }}
        - {name: registry-ca, configMap: {name: {{ quote . }}, items: [{key: ca.crt, path: ca.crt}]}}
        {{- end }}
        - {name: settings, configMap: {name: {{ $name }}}}
        # Only this pool's token, so that an escape cannot join another pool.
        - {name: join, secret: {secretName: join-{{ $name }}, defaultMode: 0440}}
        {{- with $pool.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "accord.metadata" (list $ $name "executor") | nindent 2 }}
spec:
  maxUnavailable: 25%
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- $selector | nindent 6 }}
{{- if $.Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "accord.metadata" (list $ $name "executor") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- $selector | nindent 6 }}
  policyTypes: [Ingress, Egress]
  {{- if $.Values.serviceMonitor.enabled }}
  ingress:
    - {from: [{namespaceSelector: {}}], ports: [{port: 7011}]}
  {{- end }}
  egress:
    - to:
        - podSelector:
            matchLabels: {{- include "accord.selector" "judicator" | nindent 14 }}
      ports: [{port: 7001}]
    {{- range concat $.Values.networkPolicy.dns $pool.egress }}
    - {{ toJson . }}
    {{- end }}
{{- end }}
{{- end }}

{{- $values := .Values.judicators }}
{{- $settings := include "accord.judicatorSettings" . }}
{{- $version := include "accord.version" . }}
{{- if eq $version "latest" }}
{{- fail "image.tag must name one version. With latest, a restart could mix judicators of two versions." }}
{{- end }}
{{- /* These checks are skipped by helm template and by a rollback. The Job and the admission policy then refuse. */}}
{{- $surplus := printf "data-judicator-%d" (int $values.replicas) }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace "judicator" | dig "spec" "replicas" 0 }}
{{- if or (gt (int $running) (int $values.replicas)) (lookup "v1" "PersistentVolumeClaim" .Release.Namespace $surplus) }}
{{- fail (printf "judicators.replicas cannot shrink to %d: the cluster has more members, and would lose its majority. Set it to their number, or see \"Remove judicators\" in the guide." (int $values.replicas)) }}
{{- end }}
{{- $nodes := list }}
{{- range $number := until (int $running) }}
{{- $pod := lookup "v1" "Pod" $.Release.Namespace (printf "judicator-%d" $number) }}
{{- $nodes = append $nodes (dig "spec" "nodeName" "" $pod) }}
{{- end }}
{{- if and (ge (len $nodes) 3) (not (has "" $nodes)) (lt (len (uniq $nodes)) 3) }}
{{- fail "The judicators run on fewer than three nodes, and might not start again there. Provide three nodes, and delete pods that share one, one at a time, so that they move. Or restore a backup into a new installation with one judicator." }}
{{- end }}
{{- if and (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "data-judicator-0") (not (lookup "v1" "Secret" .Release.Namespace "authority")) }}
{{- fail "The volume data-judicator-0 exists, but its Secret authority does not. Restore that Secret, or delete the volumes to start without data." }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "accord.metadata" (list . "judicator" "judicator") | nindent 2 }}
data:
  settings.json: | {{- $settings | nindent 4 }}
---
apiVersion: v1
kind: Service
metadata: {{- include "accord.metadata" (list . "judicator" "judicator") | nindent 2 }}
spec:
  # One DNS name for all judicators, and one for each: judicator-0.judicator
  clusterIP: None
  # Judicators discover each other before they are ready.
  publishNotReadyAddresses: true
  selector: {{- include "accord.selector" "judicator" | nindent 4 }}
  ports:
    - {name: judicator, port: 7001}
    - {name: etcd, port: 2379}
    - {name: etcd-peers, port: 2380}
    - {name: mongodb, port: 27017}
    - {name: metrics, port: 7011}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "accord.metadata" (list . "judicator" "judicator") | nindent 2 }}
spec:
  serviceName: judicator
  replicas: {{ $values.replicas }}
  # A judicator is ready only with a majority, so none may wait for another to be ready.
  podManagementPolicy: Parallel
  # A rolling update continues only after the previous pod has recovered.
  minReadySeconds: 10
  updateStrategy:
    type: RollingUpdate
    # With a partition, every deleted pod returns with the new template. stop-other-versions relies on that.
    rollingUpdate: {partition: 0}
  selector:
    matchLabels: {{- include "accord.selector" "judicator" | nindent 6 }}
  template:
    metadata:
      labels: {{- include "accord.labels" (list . "judicator" $values.podLabels) | nindent 8 }}
      annotations:
        accord/version: {{ quote $version }}
        {{- /* Without the number of judicators: adding some must not restart the first. */}}
        accord/settings: {{ omit (fromJson $settings) "etcd" | toJson | sha256sum | quote }}
        {{- with $values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      {{- include "accord.pod" (dict "root" . "values" $values "hasPriority" true) | nindent 6 }}
      {{- include "accord.spread" "judicator" | nindent 6 }}
      serviceAccountName: judicator
      terminationGracePeriodSeconds: 120
      initContainers:
        - name: stop-other-versions
          {{- include "accord.container" . | nindent 10 }}
          {{- include "accord.commandResources" . | nindent 10 }}
          args: [admin, helm, stop-other-versions, {{ printf "--version=%s" $version | quote }}]
      containers:
        - name: judicator
          {{- include "accord.container" . | nindent 10 }}
          args: [node, run, judicator, --config=/etc/accord/settings.json]
          env:
            {{- include "accord.variables" $values | nindent 12 }}
            - {name: ACCORD_NODE_HOST, value: $(ACCORD_NODE_NAME).judicator}
            # With this variable, commands under kubectl exec wait until the judicator has started.
            - {name: ACCORD_NODE_AUTHORITY, value: /srv/authority}
            {{- include "accord.secretVariables" . | nindent 12 }}
          ports:
            - {name: judicator, containerPort: 7001}
            - {name: etcd, containerPort: 2379}
            - {name: etcd-peers, containerPort: 2380}
            - {name: mongodb, containerPort: 27017}
            - {name: probe, containerPort: 7010}
            - {name: metrics, containerPort: 7011}
          {{- include "accord.nodeProbe" . | nindent 10 }}
          resources: {{ toJson $values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/accord}
            - {name: settings, mountPath: /etc/accord, readOnly: true}
            - {name: authority, mountPath: /srv/authority, readOnly: true}
            - {name: api-tokens, mountPath: /srv/api-tokens, readOnly: true}
            {{- with $values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - {name: settings, configMap: {name: judicator}}
        - {name: authority, secret: {secretName: authority, defaultMode: 0440}}
        - {name: api-tokens, secret: {secretName: api-tokens, defaultMode: 0440}}
        {{- with $values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ quote $values.storage }}}}
        {{- with $values.storageClassName }}
        storageClassName: {{ quote . }}
        {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "accord.metadata" (list . "judicator" "judicator") | nindent 2 }}
spec:
  # A majority stays available. A single judicator does not block the drain of its node.
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "accord.selector" "judicator" | nindent 6 }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "accord.metadata" (list . "judicator" "judicator") | nindent 2 }}
  {{- with $values.serviceAccountAnnotations }}
  annotations: {{ toJson . }}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "accord.metadata" (list . "judicator" "judicator") | nindent 2 }}
rules:
  # To stop the judicators of other versions.
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [judicator], verbs: [get]}
  - {apiGroups: [""], resources: [pods], verbs: [list]}
  - apiGroups: [""]
    resources: [pods]
    resourceNames: [judicator-0, judicator-1, judicator-2, judicator-3, judicator-4]
    verbs: [delete]
  {{- $scaled := list }}
  {{- range $name, $pool := include "accord.pools" . | fromJson }}
  {{- if $pool.autoscaling.enabled }}
  {{- $scaled = append $scaled (printf "executor-%s" $name) }}
  {{- end }}
  {{- end }}
  {{- with $scaled }}
  # To scale pools, and to mark the idle pods that Kubernetes should remove.
  - {apiGroups: [apps], resources: [deployments], resourceNames: {{ toJson . }}, verbs: [get]}
  - {apiGroups: [apps], resources: [deployments/scale], resourceNames: {{ toJson . }}, verbs: [get, patch]}
  - {apiGroups: [""], resources: [pods], verbs: [patch]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- include "accord.metadata" (list . "judicator" "judicator") | nindent 2 }}
subjects:
  - {kind: ServiceAccount, name: judicator, namespace: {{ quote .Release.Namespace }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: judicator}

{{- $values := .Values.gateways }}
{{- $settings := include "accord.gatewaySettings" . }}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "accord.metadata" (list . "gateway" "gateway") | nindent 2 }}
data:
  settings.json: | {{- $settings | nindent 4 }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "accord.metadata" (list . "gateway" "gateway") | nindent 2 }}
  {{- with $values.service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ $values.service.type }}
  selector: {{- include "accord.selector" "gateway" | nindent 4 }}
  ports:
    - {name: http, port: 80, targetPort: http}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "accord.metadata" (list . "gateway" "gateway") | nindent 2 }}
spec:
  replicas: {{ int $values.replicas }}
  strategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector:
    matchLabels: {{- include "accord.selector" "gateway" | nindent 6 }}
  template:
    metadata:
      labels: {{- include "accord.labels" (list . "gateway" $values.podLabels) | nindent 8 }}
      annotations:
        accord/settings: {{ sha256sum $settings | quote }}
        {{- with $values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      {{- include "accord.pod" (dict "root" . "values" $values "hasPriority" true) | nindent 6 }}
      {{- include "accord.spread" "gateway" | nindent 6 }}
      automountServiceAccountToken: false
      # After SIGTERM, a gateway accepts connections for 10 more seconds, and then finishes its requests.
      terminationGracePeriodSeconds: {{ add $values.drainSeconds 60 }}
      containers:
        - name: gateway
          {{- include "accord.container" . | nindent 10 }}
          args: [node, run, gateway, --config=/etc/accord/settings.json]
          env:
            {{- include "accord.variables" $values | nindent 12 }}
          ports:
            - {name: http, containerPort: 7000}
          # A new gateway gets requests once it reaches a judicator, however long that takes.
          startupProbe:
            httpGet: {path: /api/v1/health, port: http}
            periodSeconds: 3
            timeoutSeconds: 10
            failureThreshold: 100000
          # From then on it stays in the Service while judicators restart. It holds a training job's requests
          # meanwhile, whereas a refused connection would count as a wrong program.
          readinessProbe:
            httpGet: {path: /api/v1/live, port: http}
            periodSeconds: 5
            timeoutSeconds: 10
          # Accord restarts a hung gateway itself, sooner than this.
          livenessProbe:
            httpGet: {path: /api/v1/live, port: http}
            periodSeconds: 30
            timeoutSeconds: 10
            failureThreshold: 6
          resources: {{ toJson $values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/accord}
            - {name: settings, mountPath: /etc/accord, readOnly: true}
            - {name: join, mountPath: /srv/join, readOnly: true}
            {{- with $values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - {name: data, emptyDir: {}}
        - {name: settings, configMap: {name: gateway}}
        - {name: join, secret: {secretName: join-gateway, defaultMode: 0440}}
        {{- with $values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "accord.metadata" (list . "gateway" "gateway") | nindent 2 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "accord.selector" "gateway" | nindent 6 }}

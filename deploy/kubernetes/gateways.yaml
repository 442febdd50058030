# The website and the API. For external users, put an Ingress with TLS in front of the service.
apiVersion: v1
kind: Service
metadata:
  name: gateway
  namespace: accord
spec:
  selector: {app.kubernetes.io/name: accord, app.kubernetes.io/component: gateway}
  ports:
    - {name: http, port: 80, targetPort: http}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: gateway
  namespace: accord
  labels: {app.kubernetes.io/name: accord, app.kubernetes.io/component: gateway}
spec:
  replicas: 2
  selector:
    matchLabels: {app.kubernetes.io/name: accord, app.kubernetes.io/component: gateway}
  template:
    metadata:
      labels: {app.kubernetes.io/name: accord, app.kubernetes.io/component: gateway}
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      # Longer than gateway.shutdown_delay and gateway.drain together.
      terminationGracePeriodSeconds: 660
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: gateway
          image: accord
          args: [node, run, gateway]
          env:
            - name: ACCORD_NODE_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: ACCORD_NODE_JOIN, value: /srv/tokens/gateway}
            - {name: ACCORD_NODE_JUDICATORS, value: "judicator:7001"}
            - {name: ACCORD_GATEWAY_HOST, value: 0.0.0.0}
            # A pod gets SIGTERM before the nodes have removed it from the service.
            - {name: ACCORD_GATEWAY_SHUTDOWN_DELAY, value: "10"}
          ports:
            - {name: http, containerPort: 7000}
          livenessProbe:
            httpGet: {path: /api/v1/live, port: http}
            # Accord restarts a hung gateway itself, sooner than this. A start may wait for the judicators.
            initialDelaySeconds: 600
            periodSeconds: 30
            timeoutSeconds: 10
            failureThreshold: 6
          # Not /api/v1/ready: users must still be able to read, cancel and purge while no task can run.
          readinessProbe:
            httpGet: {path: /api/v1/health, port: http}
            periodSeconds: 10
            timeoutSeconds: 10
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          resources:
            requests: {cpu: 200m, memory: 256Mi}
            limits: {memory: 1Gi}
          volumeMounts:
            - {name: data, mountPath: /var/lib/accord}
            - {name: tokens, mountPath: /srv/tokens, readOnly: true}
      volumes:
        - name: tokens
          secret: {secretName: tokens, defaultMode: 0440, items: [{key: gateway, path: gateway}]}
        - name: data
          emptyDir: {}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: gateway
  namespace: accord
spec:
  minAvailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: accord, app.kubernetes.io/component: gateway}

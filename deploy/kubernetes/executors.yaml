# Executors run untrusted code, in sandboxes that they make by namespaces.
#
# For that they need what the securityContext below has, and a user namespace of the pod (Kubernetes 1.33, Linux
# 6.3). Where that is not to be had, take away hostUsers, procMount and both profiles of type Unconfined: sandboxes
# are then made by Landlock (Linux 6.12), which judicators must accept: ACCORD_JUDICATOR_MIN_ISOLATION=landlock
apiVersion: apps/v1
kind: Deployment
metadata:
  name: executor
  namespace: accord
  labels: {app.kubernetes.io/name: accord, app.kubernetes.io/component: executor}
spec:
  replicas: 2
  selector:
    matchLabels: {app.kubernetes.io/name: accord, app.kubernetes.io/component: executor}
  template:
    metadata:
      labels: {app.kubernetes.io/name: accord, app.kubernetes.io/component: executor}
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      hostUsers: false
      # longer than executor.drain, for which programs may go on
      terminationGracePeriodSeconds: 120
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
      containers:
        - name: executor
          image: accord
          args: [node, executor]
          env:
            - name: ACCORD_NODE_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: ACCORD_NODE_JOIN, value: /srv/tokens/executor}
            - {name: ACCORD_NODE_JUDICATORS, value: "judicator:7001"}
            # as many as the processors below; without it, as many as the machine has
            - {name: ACCORD_EXECUTOR_SLOTS, value: "2"}
          readinessProbe:
            exec: {command: [accord, health]}
            periodSeconds: 30
            timeoutSeconds: 15
          securityContext:
            capabilities: {drop: [ALL]}
            seccompProfile: {type: Unconfined}
            appArmorProfile: {type: Unconfined}
            procMount: Unmasked
          resources:
            requests: {cpu: "2", memory: 2Gi}
            # each slot may take limits.memory and limits.disk of a task, which is memory too
            limits: {memory: 4Gi}
          volumeMounts:
            - {name: data, mountPath: /var/lib/accord}
            - {name: tokens, mountPath: /srv/tokens, readOnly: true}
      volumes:
        - name: tokens
          secret: {secretName: tokens, defaultMode: 0440, items: [{key: executor, path: executor}]}
        - name: data
          emptyDir: {sizeLimit: 10Gi}

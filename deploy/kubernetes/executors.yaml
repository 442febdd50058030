# Executors run untrusted code in namespace-based sandboxes.
#
# They need the securityContext below and a pod user namespace (Kubernetes 1.33, Linux 6.3).
# If that is unavailable, remove hostUsers, procMount and both Unconfined profiles. Sandboxes then
# use Landlock (Linux 6.1), which judicators must accept: ACCORD_JUDICATOR_MIN_ISOLATION=landlock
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
      # Longer than executor.drain, the time that running programs get to finish.
      terminationGracePeriodSeconds: 120
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
      containers:
        - name: executor
          image: accord
          args: [node, run, executor]
          env:
            - name: ACCORD_NODE_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: ACCORD_NODE_JOIN, value: /srv/tokens/executor}
            - {name: ACCORD_NODE_JUDICATORS, value: "judicator:7001"}
            # Match the CPUs below; the default is the machine's CPU count.
            - {name: ACCORD_EXECUTOR_SLOTS, value: "2"}
          readinessProbe:
            exec: {command: [accord, node, status, --local]}
            periodSeconds: 30
            timeoutSeconds: 15
          securityContext:
            capabilities: {drop: [ALL]}
            seccompProfile: {type: Unconfined}
            appArmorProfile: {type: Unconfined}
            procMount: Unmasked
          resources:
            requests: {cpu: "2", memory: 2Gi}
            # Each slot may use a task's limits.memory plus up to 256 MiB of files, which are held in memory.
            # A larger limits.disk uses the data volume below.
            limits: {memory: 4Gi}
          volumeMounts:
            - {name: data, mountPath: /var/lib/accord}
            - {name: tokens, mountPath: /srv/tokens, readOnly: true}
      volumes:
        - name: tokens
          secret: {secretName: tokens, defaultMode: 0440, items: [{key: executor, path: executor}]}
        - name: data
          emptyDir: {}  # without a sizeLimit, because the executor schedules by the disk's free space

# Three judicators, each with its own volume, etcd member and MongoDB member.
apiVersion: v1
kind: Service
metadata:
  name: judicator
  namespace: accord
spec:
  # One DNS name for all judicators, and one for each: judicator-0.judicator
  clusterIP: None
  # Judicators discover each other before they are ready.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: accord, app.kubernetes.io/component: judicator}
  ports:
    - {name: judicator, port: 7001}
    - {name: etcd, port: 2379}
    - {name: etcd-peers, port: 2380}
    - {name: mongodb, port: 27017}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: judicator
  namespace: accord
  labels: {app.kubernetes.io/name: accord, app.kubernetes.io/component: judicator}
spec:
  serviceName: judicator
  replicas: 3
  # They bootstrap the cluster together, so none may wait for another to be ready.
  podManagementPolicy: Parallel
  # A rolling update continues only after the previous pod has recovered.
  minReadySeconds: 10
  selector:
    matchLabels: {app.kubernetes.io/name: accord, app.kubernetes.io/component: judicator}
  template:
    metadata:
      labels: {app.kubernetes.io/name: accord, app.kubernetes.io/component: judicator}
    spec:
      # Service links would set variables such as ACCORD_GATEWAY_PORT, which clash with Accord's settings.
      enableServiceLinks: false
      # Permits scaling executor pools and nothing else (scaling.yaml).
      serviceAccountName: judicator
      terminationGracePeriodSeconds: 120
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        # Change permissions only once: MongoDB rejects a group-readable key file.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: accord, app.kubernetes.io/component: judicator}
      containers:
        - name: judicator
          image: accord
          args: [node, run, judicator]
          env:
            - name: ACCORD_NODE_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: ACCORD_NODE_HOST
              value: $(ACCORD_NODE_NAME).judicator
            - {name: ACCORD_ETCD_DISCOVER, value: judicator}
            - {name: ACCORD_ETCD_INITIAL_SIZE, value: "3"}
            - {name: ACCORD_NODE_AUTHORITY, value: /srv/authority}
          ports:
            - {name: judicator, containerPort: 7001}
            - {name: etcd, containerPort: 2379}
            - {name: etcd-peers, containerPort: 2380}
            - {name: mongodb, containerPort: 27017}
          # No livenessProbe: Accord restarts hung services itself, and a judicator without a majority is not at fault.
          readinessProbe:
            exec: {command: [accord, node, status, --local]}
            periodSeconds: 15
            timeoutSeconds: 15
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          resources:
            requests: {cpu: 500m, memory: 1Gi}
            limits: {memory: 4Gi}
          volumeMounts:
            - {name: data, mountPath: /var/lib/accord}
            - {name: authority, mountPath: /srv/authority, readOnly: true}
      volumes:
        # The certificate authority that authenticates nodes; created by accord cluster init.
        - name: authority
          secret: {secretName: authority, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 50Gi}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: judicator
  namespace: accord
spec:
  # A majority of the three must stay available.
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: accord, app.kubernetes.io/component: judicator}

# The guide is docs/howto/administration/kubernetes.md. The defaults fit one small node.

image:
  repository: accord
  # Empty means the chart's version. A change of the tag counts as a change of the version.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# Accord's settings for all roles, as in docs/reference/configuration.md. For example:
#   caps: {memory: 2G}
settings: {}

# Environment variables that judicators get from existing Secrets. For example:
#   ACCORD_OIDC_CLIENT_SECRET: {name: sign-in, key: client-secret}
secrets: {}

# The APIs of other systems that the gateways serve. Like Accord's own, they require a token.
compatApis: [sandboxfusion, piston, judge0, mcp, e2b]

judicators:
  # 1, 3 or 5. It can grow, but not shrink.
  replicas: 1
  # Kubernetes does not let an upgrade change these two.
  storage: 20Gi
  storageClassName: ""
  resources:
    requests: {cpu: 250m, memory: 512Mi}
    limits: {memory: 4Gi}
  # For a cloud's workload identity, with which judicators can reach an S3 bucket.
  serviceAccountAnnotations: {}
  # Every role has the following values. An empty priorityClassName means the chart's own class.
  priorityClassName: ""
  runtimeClassName: ""
  nodeSelector: {}
  tolerations: []
  affinity: {}
  podAnnotations: {}
  podLabels: {}
  # Choose the ids before you install. Set them to null if the cluster assigns them.
  podSecurityContext: {runAsUser: 10001, runAsGroup: 10001, fsGroup: 10001}
  # As a container's env, a pod's volumes and a container's volumeMounts. Accord's own settings go under settings.
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []

gateways:
  # With only one, requests fail while its node is drained. Two can share a node.
  replicas: 2
  # How long a stopping gateway may take to finish its requests.
  drainSeconds: 600
  service:
    type: ClusterIP
    annotations: {}
  resources:
    requests: {cpu: 100m, memory: 256Mi}
    limits: {memory: 1Gi}
  priorityClassName: ""
  runtimeClassName: ""
  nodeSelector: {}
  tolerations: []
  affinity: {}
  podAnnotations: {}
  podLabels: {}
  podSecurityContext: {runAsUser: 10001, runAsGroup: 10001, fsGroup: 10001}
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []

# The defaults of every pool.
executors:
  # The size of a pool that is not autoscaled.
  replicas: 1
  autoscaling:
    enabled: false
    minimum: 0
    maximum: 10
    cooldownSeconds: 60
    tasksPerSlot: 1
  # How many tasks a pod runs at a time.
  slots: 1
  # bubblewrap, or landlock for a namespace with the Pod Security level baseline or restricted.
  sandbox: bubblewrap
  # Gives bubblewrap's pods SETUID and SETGID, for the users in workspaces and autograders.
  uidRange: true
  # How long a stopping executor waits for its tasks and busy workspaces.
  drainSeconds: 300
  # Another repository with the same tags, such as one whose images have more compilers.
  imageRepository: ""
  # Settings that only these executors get.
  settings: {}
  # Where the images of workspaces come from.
  registries:
    # Such as docker.io, or docker.io=mirror.example:5000 for a mirror. Also allow them in egress.
    allowed: []
    # A Secret of the type kubernetes.io/dockerconfigjson. Every user of the pool can pull what it can read.
    pullSecret: ""
    # A ConfigMap whose key ca.crt has the certificate authority of a private registry.
    caConfigMap: ""
  # NetworkPolicy rules for the registries, and for the destinations in the setting sandbox.allowed_hosts.
  egress: []
  # The size of a volume for each pod's cached images and workspaces, such as 500Gi. It is deleted with its pod.
  # Empty means the node's disk, and 20 GiB as the default of the setting executor.environment_bytes.
  storage: ""
  storageClassName: ""
  resources:
    requests: {cpu: 500m, memory: 1Gi}
    limits: {memory: 2Gi}
  # Empty means the cluster's default, which must be below the 1000 of the chart's class.
  priorityClassName: ""
  runtimeClassName: ""
  nodeSelector: {}
  tolerations: []
  affinity: {}
  podAnnotations:
    # An eviction ends the workspaces that stay busy, so a node autoscaler must not evict executors.
    cluster-autoscaler.kubernetes.io/safe-to-evict: "false"
    karpenter.sh/do-not-disrupt: "true"
  podLabels: {}
  podSecurityContext: {runAsUser: 10001, runAsGroup: 10001, fsGroup: 10001}
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []

# The pools by name. Each can override any value of executors. To remove this one, set it to null.
pools:
  default: {}

ingress:
  enabled: false
  className: ""
  host: ""
  path: /
  # A Secret with the certificate. If it is set, the URL begins with https.
  tlsSecretName: ""
  # A request waits as long as its task is queued, responses are streamed, and uploads are large.
  # Traefik has no annotations for that. The guide has its settings.
  annotations:
    nginx.ingress.kubernetes.io/proxy-read-timeout: "86400"
    nginx.ingress.kubernetes.io/proxy-send-timeout: "86400"
    nginx.ingress.kubernetes.io/proxy-buffering: "off"
    nginx.ingress.kubernetes.io/proxy-body-size: 4g
    haproxy.org/timeout-server: 24h

# For the Gateway API, in place of an Ingress.
httpRoute:
  enabled: false
  # Such as [{name: public, namespace: traefik}].
  parentRefs: []
  # The URL is https://HOST/PATH. For another, set gateway.external_url under settings.
  host: ""
  path: /
  # A request waits as long as its task is queued. Make this empty if your controller refuses timeouts.
  timeout: 24h
  annotations: {}

# For the Prometheus Operator: a ServiceMonitor for each role, and a PrometheusRule with the alerts. All get the labels.
serviceMonitor:
  enabled: false
  labels: {}
  interval: 15s

networkPolicy:
  enabled: true
  # The rules by which executors reach the cluster's resolver. A list of your own replaces all of them.
  dns:
    - to:
        - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}
        # GKE's Cloud DNS and NodeLocal DNSCache are no pods, and have link-local addresses.
        - ipBlock: {cidr: 169.254.0.0/16}
        # The cache may also answer on the address of the service kube-dns, which is usually private.
        - ipBlock: {cidr: 10.0.0.0/8}
        - ipBlock: {cidr: 172.16.0.0/12}
        - ipBlock: {cidr: 192.168.0.0/16}
      ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]
    - to:
        - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: openshift-dns}}
      ports: [{port: 5353, protocol: UDP}, {port: 5353, protocol: TCP}]

# Creates objects outside the namespace: a PriorityClass, and admission policies. These refuse fewer
# judicators, and keep judicators from changing what a pod runs.
clusterResources: true

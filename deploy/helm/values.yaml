# docs/kubernetes.md explains the chart.

# The number of nodes. Change it here, not with `kubectl scale`. The replication factor is settings.replicas.
replicaCount: 3

image:
  repository: zephyrcache
  tag: ""  # Default: the chart's appVersion.
  digest: ""  # sha256:..., which replaces the tag. A newer chart then still runs this image.
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Default: NAMESPACE.NAME. It cannot change after the installation.
clusterName: ""

# Further settings of the nodes, from docs/settings.md: {value-max: 4MiB, redis-scripts: "off"}.
# join-lists-all must be off if the cluster has nodes outside this release. By default it is on, unless you set all of
# clusterName, etcd.endpoints and keyring.existingSecret.
settings: {}

# Limits the time in which a stopping node hands off or saves its data; what is left then is lost. By default, a node goes
# on for as long as it advances, and Kubernetes waits for ten minutes.
drainTimeoutSeconds: null

# A volume for each node, in which it keeps its data across restarts. Choose this before you install.
persistence:
  enabled: false
  size: 1Gi  # At least the memory limit.
  storageClass: ""  # Default: the cluster's default class.

# A node caches three quarters of the memory limit beyond 100 MiB.
resources:
  requests: {cpu: 250m, memory: 512Mi}
  limits: {memory: 512Mi}

# The timings of the nodes' probes. Each also takes initialDelaySeconds, and readiness takes successThreshold.
# A node has five minutes to open its port.
startupProbe: {periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 150}
# A silent node is restarted after two minutes. The others avoid it long before that, and it may only be slow.
livenessProbe: {periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 12}
# The Service sends no new connections to a node that fails this one.
readinessProbe: {periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 3}

# The Service for clients.
service:
  type: ClusterIP  # Or NodePort or LoadBalancer, which need TLS.
  allowPlaintext: false  # Accepts those types without TLS.
  annotations: {}  # A LoadBalancer also gets the path for Azure's health probe, unless you set it here.
  externalTrafficPolicy: ""  # With Local, most load balancers keep the clients' addresses.
  loadBalancerSourceRanges: []
  nodePort: null  # That of the HTTP port, or one for each name: {http: 30080, redis: 30379}. Default: Kubernetes chooses.

# What a key's replicas are spread over: zone (Kubernetes 1.35 or later), machine or none.
# An upgrade keeps it as it is installed, unless you set it. In a new installation: machine.
failureDomain: null

redis:
  enabled: true
  # An upgrade keeps the next two as they are installed, unless you set them.
  cluster: null  # Opens port 7379 for cluster clients. In a new installation: true.
  standalone: null  # Keeps cluster clients from starting at 6379, so that no scan there misses keys. In a new installation: true.
  sentinel: false  # Opens port 26379 for Sentinel clients.
  sentinelNames: []  # Their service names. Default: mymaster and the cluster's name.

keyring:
  existingSecret: ""  # With the key `keyring`.

tokens:
  # A secret is generated for each name. Set a name to null to revoke its token.
  roles:
    admin: admin
    app: write
    prometheus: monitor
  existingSecret: ""  # With the key `tokens`, and `prometheus` for the ServiceMonitor.

tls:
  enabled: true  # Turn it off only if something else, such as a service mesh, encrypts the clients' traffic.
  existingSecret: ""  # With the keys `tls.crt` and `tls.key`, and `ca.crt` for the ServiceMonitor.
  clusterDomain: cluster.local

etcd:
  # An existing etcd. Without endpoints, the chart runs its own, as one pod: flushes fail while that is replaced.
  endpoints: []
  caSecret: ""  # With the key `ca.crt`.
  certSecret: ""  # With the keys `tls.crt` and `tls.key`.
  userSecret: ""  # With the keys `username` and `password`.
  # The chart's own etcd.
  existingSecret: ""  # With the keys `ca.crt`, `tls.crt` and `tls.key`, which the nodes use too.
  # The image stays at 3.6, although the nodes also work with 3.7: another one would replace etcd amid an upgrade.
  image: gcr.io/etcd-development/etcd:v3.6.16  # This registry may be retired from 3.8 on.
  resources:
    requests: {cpu: 50m, memory: 128Mi}
    limits: {memory: 512Mi}
  readinessProbe: {periodSeconds: 2, timeoutSeconds: 2, failureThreshold: 3}
  podAnnotations: {}  # A new installation also has cluster-autoscaler.kubernetes.io/safe-to-evict: "true".

networkPolicy:
  enabled: true
  # Who may reach the HTTP and Redis ports. Default: the pods of this namespace.
  clients:
    - podSelector: {}
  # Who else may reach the HTTP port when the ServiceMonitor is on.
  scrapers:
    - namespaceSelector:
        matchLabels: {kubernetes.io/metadata.name: monitoring}

monitoring:
  enabled: false  # A ServiceMonitor for the Prometheus Operator.
  # The rules and dashboards cover all clusters, so only one release per Prometheus needs them.
  rules: true
  dashboards: true
  labels: {}  # Those by which your Prometheus selects monitors and rules.
  interval: 15s
  tlsConfig: {}  # Replaces the default, which expects the service's name in the certificate.

# These apply to the nodes only.
podAnnotations: {}
topologySpreadConstraints: []  # Default: over zones if possible. One without a labelSelector counts the nodes.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# These apply to the chart's etcd too, so a change replaces its pod, and to the pods of `helm test` and the upgrade's check.
commonLabels: {}  # For all objects and pods, except the volume claims.
podLabels: {}
priorityClassName: ""
serviceAccount:
  create: false
  name: ""  # Default: the StatefulSet's name with `create`, or else the namespace's default account.
  annotations: {}
# Only nodeAffinity reaches the other pods. Unless you set podAntiAffinity, the nodes prefer different machines.
affinity: {}
nodeSelector: {}
tolerations: []
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  seccompProfile: {type: RuntimeDefault}

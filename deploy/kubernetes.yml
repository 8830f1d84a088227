# A ZephyrCache cluster of three nodes, and one etcd, for evaluation: the pods of this namespace need no token. The
# chart in deploy/helm is locked. docs/kubernetes.md explains both.
#
#     kubectl apply -f deploy/kubernetes.yml
#
# The names of the pods are the ids of the nodes: zephyr-0, zephyr-1, zephyr-2.
---
# Clients use this name: http://zephyr:8080. It leads to nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: zephyr
  labels: {app: zephyr}
spec:
  selector: {app: zephyr}
  ports:
    - {name: http, port: 8080, targetPort: http}
---
# The nodes find each other by this name. It has no address of its own, and lists nodes that are not ready yet, because
# they become ready only when they have found each other. It must also list the pods of a machine that is cut off, or
# the others would take them for stopped.
apiVersion: v1
kind: Service
metadata:
  name: zephyr-nodes
  labels: {app: zephyr}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: zephyr}
  ports:
    - {name: gossip-udp, port: 7946, protocol: UDP}
    - {name: gossip-tcp, port: 7946, protocol: TCP}
    - {name: peer, port: 7846, protocol: TCP}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: zephyr
  labels: {app: zephyr}
spec:
  serviceName: zephyr-nodes
  # Scale here: `kubectl apply` undoes a `kubectl scale`.
  replicas: 3
  # With Parallel, an update would replace a ready pod while others are unready.
  podManagementPolicy: OrderedReady
  selector:
    matchLabels: {app: zephyr}
  template:
    metadata:
      labels: {app: zephyr}
    spec:
      # A node exits as soon as it has handed off its data, or when that has stalled for 30 s.
      terminationGracePeriodSeconds: 600
      # Else Kubernetes sets variables such as ZEPHYR_PORT for each service, and they look like settings of the node.
      enableServiceLinks: false
      automountServiceAccountToken: false
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: zephyr}
      securityContext:
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: node
          # Give each build its own tag, because machines keep the image that they have.
          image: zephyrcache:0.11.0
          imagePullPolicy: IfNotPresent
          ports:
            - {name: http, containerPort: 8080}
            - {name: peer, containerPort: 7846}
            - {name: gossip-udp, containerPort: 7946, protocol: UDP}
            - {name: gossip-tcp, containerPort: 7946, protocol: TCP}
          env:
            - {name: ZEPHYR_ETCD, value: "zephyr-etcd:2379"}
            - {name: ZEPHYR_JOIN, value: "dns:zephyr-nodes:7946"}
            # A pod that this name no longer lists has stopped. Turn this off if other nodes join the cluster.
            - {name: ZEPHYR_JOIN_LISTS_ALL, value: "on"}
            # The ports have no secrets, so only the NetworkPolicy below protects them.
            - {name: ZEPHYR_OPEN, value: "on"}
            - {name: ZEPHYR_LOG_FORMAT, value: json}
          # A node has five minutes to open its port.
          startupProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 150
          # Kubernetes restarts a node whose event loop has stopped for two minutes. The others avoid it long before
          # that, and it may only be slow. A node that waits for etcd is alive.
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 12
          # A node that is not ready gets no requests. An update waits until the new node holds its data.
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 3
          resources:
            # --memory follows from the limit: three quarters of what exceeds 100 MiB.
            requests: {cpu: 250m, memory: 512Mi}
            limits: {memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
---
# Only the pods of this namespace reach the HTTP port, and only the nodes the others. The network plugin must enforce it.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: zephyr
  labels: {app: zephyr}
spec:
  podSelector:
    matchLabels: {app: zephyr}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {app: zephyr}
    - from:
        - podSelector: {}
      ports:
        - port: 8080
---
# Whoever can write to etcd can flush the cache.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: zephyr-etcd
  labels: {app: zephyr-etcd}
spec:
  podSelector:
    matchLabels: {app: zephyr-etcd}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {app: zephyr}
      ports:
        - port: 2379
---
# Kubernetes may move pods for maintenance. It moves one node at a time, and waits until the cluster has healed.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: zephyr
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: zephyr}
---
# One etcd is enough to try the cluster. Use three members with disks, or an etcd that you have, for anything else.
apiVersion: v1
kind: Service
metadata:
  name: zephyr-etcd
  labels: {app: zephyr-etcd}
spec:
  selector: {app: zephyr-etcd}
  ports:
    - {name: client, port: 2379}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: zephyr-etcd
  labels: {app: zephyr-etcd}
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: zephyr-etcd}
  template:
    metadata:
      labels: {app: zephyr-etcd}
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: etcd
          # The image stays at 3.6, although the nodes also work with 3.7: another one would replace etcd amid an upgrade.
          image: gcr.io/etcd-development/etcd:v3.6.16
          command:
            - /usr/local/bin/etcd
            - --data-dir=/var/lib/etcd/data
            - --listen-client-urls=http://0.0.0.0:2379
            - --advertise-client-urls=http://zephyr-etcd:2379
            - --auto-compaction-retention=1h
          ports:
            - {name: client, containerPort: 2379}
          readinessProbe:
            tcpSocket: {port: client}
            periodSeconds: 2
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/etcd}
      volumes:
        # A new pod begins with an empty etcd. The nodes write the ring into it again.
        - name: data
          emptyDir: {}

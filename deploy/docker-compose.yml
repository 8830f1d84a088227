# A ZephyrCache cluster on one machine, with one etcd. --scale sets the number of nodes:
#
#     docker-compose -f deploy/docker-compose.yml up -d --scale node=10
#
# The file works with docker-compose 1.28 or later and with `docker compose`. It has no `version`, because neither
# needs it, and the latter warns about it. If no image registry can be reached, run deploy/build-local-images.sh first.
# It builds both images, and writes their names to deploy/.env.

services:
  etcd:
    # Use three etcds on three machines if the cluster must survive the loss of one. This one has plain HTTP and no
    # password, because its port is not published, and only the cluster uses this network.
    image: ${ETCD_IMAGE:-gcr.io/etcd-development/etcd:v3.6.16}
    command:
      - /usr/local/bin/etcd
      - --name=etcd
      - --data-dir=/var/lib/etcd/data
      - --listen-client-urls=http://0.0.0.0:2379
      - --advertise-client-urls=http://etcd:2379
      - --listen-peer-urls=http://127.0.0.1:2380
      - --initial-advertise-peer-urls=http://127.0.0.1:2380
      - --initial-cluster=etcd=http://127.0.0.1:2380
      - --auto-compaction-retention=1h
      - --log-level=warn
    environment:
      ETCDCTL_API: "3"
    volumes:
      - etcd:/var/lib/etcd
    # The image has no shell, so the check runs the binary directly.
    healthcheck:
      test: ["CMD", "/usr/local/bin/etcdctl", "--endpoints=http://127.0.0.1:2379", "endpoint", "health"]
      interval: 1s
      timeout: 3s
      retries: 30
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    restart: unless-stopped
    stop_grace_period: 5s

  node:
    image: ${ZEPHYRCACHE_IMAGE:-zephyrcache:latest}
    build:
      context: ..
      dockerfile: deploy/Dockerfile
      args:
        PYTHON_IMAGE: ${PYTHON_IMAGE:-python:3.13-slim}
    scale: 5
    # --scale needs a range of ports and no container_name. Each node takes a free port of the range.
    ports:
      - "${BIND:-127.0.0.1}:${PORTS:-8080-8179}:8080"
    environment:
      # The node's id is the host name, which is the container's id. It survives restarts. The node announces the
      # address from which it reaches etcd.
      ZEPHYR_ETCD: etcd:2379
      # The service's name resolves to the addresses of all its containers, so gossip finds them without etcd.
      ZEPHYR_JOIN: dns:node:7946
      ZEPHYR_MEMORY: ${MEMORY:-256MiB}
      ZEPHYR_DRAIN_TIMEOUT: 55s
      ZEPHYR_LOG_FORMAT: json
    depends_on:
      etcd:
        condition: service_healthy
    # The check asks for readiness, so that `up --wait` waits for a cluster that serves. Compose does not restart a node
    # that fails it.
    healthcheck:
      test: ["CMD", "/opt/zephyr/bin/zephyr", "health", "--ready"]
      interval: 5s
      timeout: 3s
      retries: 3
      start_period: 15s
    read_only: true
    tmpfs: [/tmp]
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    # Docker restarts a node with the same id, also after a reboot, unless it was killed or stopped by hand.
    restart: unless-stopped
    # This must exceed ZEPHYR_DRAIN_TIMEOUT, or Docker kills a node whose data the others still copy.
    stop_grace_period: 60s

volumes:
  etcd: {}

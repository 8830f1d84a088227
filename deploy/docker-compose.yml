# A ZephyrCache cluster on one machine, with one etcd and a proxy at localhost:8080. --scale sets the number of nodes:
#
#     docker-compose -f deploy/docker-compose.yml up -d --scale node=10
#
# After `up -d --build` has brought a new release, and once you will not go back, finish that upgrade:
#
#     docker-compose -f deploy/docker-compose.yml exec node zephyr upgrade finish
#
# The file works with docker-compose 1.28 or later and with `docker compose`. It has no `version`, because neither
# needs it, and the latter warns about it. If no image registry can be reached, run deploy/build-local-images.sh first.
# It builds all images, and writes their names to deploy/.env.

services:
  etcd:
    # Use three etcds on three machines if the cluster must survive the loss of one. This one has plain HTTP and no
    # password, because its port is not published, and only the cluster uses this network.
    # The image stays at 3.6, although the nodes also work with 3.7: another one would replace etcd amid an upgrade.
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
        PYTHON_IMAGE: ${PYTHON_IMAGE:-python:3.15-slim-trixie}
        ZEPHYRCACHE_COMPILED: ${ZEPHYRCACHE_COMPILED:-}
    scale: 5
    # --scale needs a range of ports and no container_name. Each node takes a free port of the range.
    ports:
      - "${BIND:-127.0.0.1}:${PORTS:-8081-8179}:8080"
    environment:
      # The node's id is the host name, which is the container's id. It survives restarts. The node announces the
      # address from which it reaches etcd.
      ZEPHYR_ETCD: etcd:2379
      # The service's name resolves to the addresses of all its containers, so gossip finds them without etcd.
      ZEPHYR_JOIN: dns:node:7946
      # Docker lists a paused container, but no killed one, so the cluster heals however many are killed. Turn this off
      # if nodes outside this service join the cluster.
      ZEPHYR_JOIN_LISTS_ALL: "on"
      ZEPHYR_MEMORY: ${MEMORY:-256MiB}
      # The nodes need no secrets while their ports are published only on loopback. Beyond that, they refuse to start
      # without locked.yml or OPEN=on.
      ZEPHYR_PUBLISHED_AT: ${BIND:-127.0.0.1}
      ZEPHYR_OPEN: ${OPEN:-off}
      ZEPHYR_LOG_FORMAT: ${ZEPHYRCACHE_LOG_FORMAT:-json}
    depends_on:
      etcd:
        condition: service_healthy
    # The check asks for readiness, so that `up` waits for a cluster that serves. Compose does not restart a node that
    # fails it.
    healthcheck:
      test: ["CMD", "zephyr-probe", "--ready"]
      interval: 5s
      timeout: 3s
      retries: 24  # Two minutes. On a busy machine, ready nodes miss checks while others start, and `up` would fail.
      start_period: 10m  # A new node may copy data for long. The period ends with its first success.
    read_only: true
    tmpfs: [/tmp]
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    # Docker restarts a node with the same id, also after a reboot, unless it was killed or stopped by hand.
    restart: unless-stopped
    # A node exits as soon as it has handed off or saved its data, or when that has stalled for 30 s.
    stop_grace_period: 10m

  # `up -d` returns when it has started the last container. This one does nothing but start last.
  ready:
    image: ${PROXY_IMAGE:-zephyrcache-proxy:latest}
    entrypoint: [sh, -c, "trap 'exit 0' TERM; sleep infinity & wait"]  # `up --wait` fails if a container exits.
    depends_on:
      node:
        condition: service_healthy
      proxy:
        condition: service_healthy
    network_mode: none
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    stop_signal: SIGTERM

  proxy:
    # The proxy is published only without PORTS, which may have no port to spare. Compose 1.x has no conditions, so
    # the path decides: it leads to proxy-port.yml without PORTS, and to proxies/proxy-port.yml with it.
    # Both take HAProxy's configuration from proxies/compose-proxy.yml.
    extends:
      file: proxies/${PORTS:-.}/../proxy-port.yml
      service: proxy
    image: ${PROXY_IMAGE:-zephyrcache-proxy:latest}
    build:
      context: proxies
      args:
        PROXY_IMAGE: ${PROXY_IMAGE:-}
        PYTHON_IMAGE: ${PYTHON_IMAGE:-}
    # Whether it listens at 8080, which is 1F90. Docker accepts connections before that, and resets them.
    healthcheck:
      test: ["CMD", "grep", "-q", ":1F90 00000000:0000 0A", "/proc/net/tcp"]
      interval: 5s
      timeout: 3s
      start_period: 1m
    user: "65532:65532"
    read_only: true
    tmpfs: [/tmp]
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    restart: unless-stopped
    stop_signal: SIGUSR1
    environment:
      REDIS_CONFIG: ""  # See redis.yml.

volumes:
  etcd: {}

# Compose 1.x warns that ports will clash, which you can ignore. If it fails with KeyError: 'ContainerConfig', run `down`.
# Podman refuses a range of ports, so set PORTS=0 there, and add proxy-port.yml. PROXY_IMAGE can be any image with a shell
# and HAProxy 2.6 or later with Lua.
